// Applies the panel editor's changes. A field that the user did not change stays as it is.

import type { Panel } from "../../components/panels/types";

/** Returns `original` with `edits`, in which empty queries are left out and thresholds sorted. */
export function editedPanel(original: Panel, edits: Partial<Panel>): Panel {
  const panel = { ...original, ...edits };
  if (edits.queries) panel.queries = edits.queries.filter(({ expr }) => expr.trim());
  if (edits.thresholds) {
    const start = (from: number | null | undefined) => from ?? -Number.MAX_VALUE;
    panel.thresholds = edits.thresholds.toSorted((a, b) => start(a.from) - start(b.from));
  }
  for (const field of ["nodes", "min_interval"] as const)
    if (edits[field]) panel[field] = edits[field].trim();

  // An existing panel may be meant to have no title.
  if (isNew(original)) panel.title ||= panel.queries[0]?.expr ?? "";
  return panel;
}

export const NEW_PANEL: Panel = { title: "", queries: [{ expr: "" }] };

const isNew = (panel: Panel) => panel === NEW_PANEL;

/** A text needs no query, and nor does an imported panel that only says why it cannot be shown. */
export const lacksQuery = ({ text, unsupported, queries }: Panel) =>
  text == null && !unsupported?.length && !queries.some(({ expr }) => expr.trim());
