// Writes label matchers. Only the daemon parses them.

/** Quotes a text as Alertmanager's matchers do, which have fewer escapes than JSON. */
const quote = (text: string) => `"${text.replace(/[\\"]/g, "\\$&").replaceAll("\n", "\\n")}"`;

/** Returns a matcher for exactly this value. */
export const matcher = (name: string, value: string) =>
  `${/^[a-z_]\w*$/i.test(name) ? name : quote(name)}=${quote(value)}`;
