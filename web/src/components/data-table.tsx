// The table that panels use for their data.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import * as u from "../units";

/** A heading, optionally with the CSS class of its cells. */
export type Column = string | { title: string; class: string };

export const numeric = (title: string) => ({ title, class: "number" });
/** A numeric column that is hidden on narrow screens. */
export const secondary = (title: string) => ({ title, class: "number wide-only" });
/** A text column that is hidden on narrow screens. */
export const wideOnly = (title: string) => ({ title, class: "wide-only" });
/** A column of long text. Other columns keep each cell on one line. */
export const wrapped = (title: string) => ({ title, class: "wrap" });

/** More rows than this would make a page slow. */
const PAGE_ROWS = 200;

interface Props {
  columns: Column[];
  rows: ComponentChildren[][] | undefined;
  /** The number of rows that are shown before the user asks for more. */
  initialRows?: number;
}

/** Scrolls if it does not fit, and is absent without rows. The first cell names its row. */
export function DataTable({ columns, rows, initialRows = PAGE_ROWS }: Props) {
  const [shown, setShown] = useState(initialRows);
  if (!rows?.length) return null;
  return (
    <>
      <Table columns={columns} rows={rows.slice(0, shown)} />
      {rows.length > shown && (
        <p class="dim more-rows">
          Showing {u.integer(shown)} of {u.integer(rows.length)}.{" "}
          <button type="button" onClick={() => setShown(shown + PAGE_ROWS)}>
            Show more
          </button>
        </p>
      )}
    </>
  );
}

function Table(props: { columns: Column[]; rows: ComponentChildren[][] }) {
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
