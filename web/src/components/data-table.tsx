// The table that panels use for their data.

import type { ComponentChildren } from "preact";

/** A heading, optionally with the CSS class of its cells. */
export type Column = string | { title: string; class: string };

export const numeric = (title: string) => ({ title, class: "number" });
/** A numeric column that is hidden on narrow screens. */
export const secondary = (title: string) => ({ title, class: "number wide-only" });
/** A text column that is hidden on narrow screens. */
export const wideOnly = (title: string) => ({ title, class: "wide-only" });
/** A column of long text. Other columns keep each cell on one line. */
export const wrapped = (title: string) => ({ title, class: "wrap" });

/** Scrolls if it does not fit, and is absent without rows. The first cell names its row. */
export function DataTable(props: { columns: Column[]; rows: ComponentChildren[][] | undefined }) {
  if (!props.rows?.length) return null;
  const columns = props.columns.map((c) => (typeof c === "string" ? { title: c, class: "" } : c));
  return (
    <div class="scroll" tabIndex={0}>
      <table class="plain">
        <thead>
          <tr>
            {columns.map((column) => (
              <th scope="col" class={column.class}>
                {column.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {props.rows.map(([name, ...cells]) => (
            <tr>
              <th scope="row" class={columns[0]!.class}>
                {name}
              </th>
              {cells.map((cell, index) => (
                <td class={columns[index + 1]!.class}>{cell}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
