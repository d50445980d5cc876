// What a user has changed in a form. A form sends nothing else.

/** Returns the `edits` that differ from the `stored` fields. */
export function changedFields<F extends object>(stored: F, edits: Partial<F>): Partial<F> {
  const isChanged = ([name, value]: [string, unknown]) =>
    JSON.stringify(value) !== JSON.stringify(stored[name as keyof F]);
  return Object.fromEntries(Object.entries(edits).filter(isChanged)) as Partial<F>;
}
