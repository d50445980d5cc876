// Components of the Targets view.

import type { ComponentChildren } from "preact";
import { STATE_SYMBOLS } from "../../components";

/** A table whose first column names each row. It is absent if there are no rows. */
export function DataTable(props: {
  headings: string[];
  numeric: string[];
  rows: ComponentChildren[][] | undefined;
}) {
  if (!props.rows?.length) return null;
  const classes = props.headings.map((title) => (props.numeric.includes(title) ? "number" : ""));
  return (
    <div class="scroll" tabIndex={0}>
      <table class="plain">
        <thead>
          <tr>
            {props.headings.map((title, column) => (
              <th key={title} scope="col" class={classes[column]}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {props.rows.map(([name, ...cells], row) => (
            <tr key={row}>
              <th scope="row">{name}</th>
              {cells.map((cell, column) => (
                <td key={column} class={classes[column + 1]}>
                  {cell}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** With `expected`, being down is not shown as a fault, as for a port without a cable. */
export function UpMark({ up, expected = false }: { up: boolean; expected?: boolean }) {
  const state = up ? "alive" : expected ? "left" : "down";
  return (
    <span class={`state state-${state}`}>
      <span aria-hidden="true">{STATE_SYMBOLS[state]}</span> {up ? "up" : "down"}
    </span>
  );
}

export function Unanswered(props: {
  error: string | undefined;
  nodes: Record<string, string> | undefined;
}) {
  const nodes = Object.keys(props.nodes ?? {});
  return (
    <>
      {props.error && <p class="field-error">{props.error}</p>}
      {nodes.length > 0 && <p class="warn">No answer from {nodes.join(", ")}.</p>}
    </>
  );
}
