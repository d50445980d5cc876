// The filter of a list.

/** Returns whether each word of `filter` is in one of `texts`, ignoring case. */
export function matchesFilter(filter: string, texts: (string | null | undefined)[]): boolean {
  const all = texts.join("\n").toLowerCase();
  const words = filter.toLowerCase().split(/\s+/);
  return words.every((word) => all.includes(word));
}
