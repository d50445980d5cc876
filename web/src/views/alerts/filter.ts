// Filters alerts by label matchers, as Alertmanager does, and by words.

type Labels = Record<string, string>;

/** A matcher such as `team=~"a|b"`, or else a word. */
const TERM = /([a-z_]\w*)\s*(=~|!~|!=|=)\s*("(?:[^"\\]|\\.)*"|[^\s,}]*)|[^\s,{}]+/gi;

export const matcher = (name: string, value: string) => `${name}=${JSON.stringify(value)}`;

/**
 * Returns a test for an alert's labels and message. All terms must match. A missing label is empty,
 * and a regular expression must match the whole value.
 *
 * @throws If a regular expression is invalid.
 */
export function parseFilter(text: string): (labels: Labels, message: string) => boolean {
  const tests = [...text.matchAll(TERM)].map(([word, name, operator, written]) => {
    if (!name || !operator)
      return (labels: Labels, message: string) =>
        [message, ...Object.values(labels)].join(" ").toLowerCase().includes(word.toLowerCase());

    const value = unquote(written ?? "");
    const pattern = operator.includes("~") ? new RegExp(`^(?:${value})$`) : null;
    return (labels: Labels) => {
      const actual = Object.hasOwn(labels, name) ? labels[name]! : "";
      return (pattern ? pattern.test(actual) : actual === value) !== operator.startsWith("!");
    };
  });
  return (labels, message) => tests.every((test) => test(labels, message));
}

function unquote(text: string): string {
  if (!text.startsWith('"')) return text;
  try {
    return JSON.parse(text);
  } catch {
    // It is still being typed, or has an escape of a regular expression such as \d.
    return text.replace(/^"|"$/g, "");
  }
}
