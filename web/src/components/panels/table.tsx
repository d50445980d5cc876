// The table panel.

import { useState } from "preact/hooks";
import { collator } from "../../cluster/store";
import type { Labels } from "../../series";
import { cssColour, format, reduce, styleOf, thresholdColour } from "./lines";
import type { Column, Line, Table, ViewProps } from "./types";
import { Omitted } from "./values";

const ROWS_MAX = 200;

export function TableView(props: ViewProps) {
  const [chosenSort, setSort] = useState<Table["sort"]>();
  const [chosen, setChosen] = useState(0);
  const tables = props.frame.tables ?? [tableOf(props)];
  const table = tables[chosen] ?? tables[0]!;
  const { columns } = table;

  const rows = Array.from({ length: table.length }, (_, row) => row);
  const sort = chosenSort ?? table.sort;
  const sorted = columns.find(({ name }) => name === sort?.name);
  if (sort && sorted) {
    const orders = rows.map((row) => sorted.cell(row).order);
    rows.sort((a, b) => sort.sign * compare(orders[a]!, orders[b]!));
  }

  function sortBy({ name, isNumeric }: Column) {
    setSort({ name, sign: sort?.name === name ? -sort.sign : isNumeric ? -1 : 1 });
  }
  const direction = sort?.sign === 1 ? "ascending" : "descending";
  const align = (column: Column) => (column.isNumeric ? "number" : "");
  return (
    <>
      <div class="scroll" tabIndex={0}>
        <table class="plain">
          <thead hidden={table.hidesHeader}>
            <tr>
              {columns.map((column, index) => (
                <th
                  key={index}
                  scope="col"
                  class={align(column)}
                  aria-sort={column === sorted ? direction : undefined}
                >
                  <button type="button" onClick={() => sortBy(column)}>
                    {column.name}
                  </button>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(0, ROWS_MAX).map((row) => (
              <tr key={row}>
                {columns.map((column, index) => {
                  const { text, colour } = column.cell(row);
                  return (
                    <td key={index} class={align(column)}>
                      {colour && (
                        <i class="swatch" style={{ backgroundColor: cssColour(colour) }} />
                      )}{" "}
                      {text}
                    </td>
                  );
                })}
              </tr>
            ))}
          </tbody>
          {columns.some(({ footer }) => footer) && (
            <tfoot>
              <tr>
                {columns.map((column, index) => (
                  <td key={index} class={align(column)}>
                    {column.footer}
                  </td>
                ))}
              </tr>
            </tfoot>
          )}
        </table>
        <Omitted count={rows.length - ROWS_MAX} />
      </div>
      {tables.length > 1 && (
        <select
          class="chart-tables"
          aria-label="Table"
          value={tables.indexOf(table)}
          onChange={(event) => setChosen(Number(event.currentTarget.value))}
        >
          {tables.map(({ name }, index) => (
            <option key={index} value={index}>
              {index + 1} of {tables.length}: {name}
            </option>
          ))}
        </select>
      )}
    </>
  );
}

const compare = (a: string | number, b: string | number) =>
  typeof a === "number" && typeof b === "number" ? a - b : collator.compare(`${a}`, `${b}`);

/** The results of all queries that have the same labels. */
interface TableRow {
  labels: Labels;
  lines: (Line | undefined)[];
}

function tableOf(props: ViewProps): Table {
  const rows = join(props);
  return { name: "", length: rows.length, columns: columnsOf(props, rows) };
}

/** Joins the queries on the labels that all of them have. */
function join({ frame }: ViewProps): TableRow[] {
  const shared = Object.keys(frame.lines[0]!.labels).filter(
    (name) => name !== "__name__" && frame.lines.every(({ labels }) => name in labels),
  );
  const groups = new Map<string, TableRow[]>();
  for (const line of frame.lines) {
    const key = JSON.stringify(shared.map((name) => line.labels[name]));
    const group = groups.get(key) ?? [];
    groups.set(key, group);
    const free = group.find((row) => !row.lines[line.query]);
    const row = free ?? { labels: {}, lines: [] };
    if (!free) group.push(row);
    row.labels = { ...row.labels, ...line.labels };
    row.lines[line.query] = line;
  }
  return [...groups.values()].flat();
}

function columnsOf({ panel, frame }: ViewProps, rows: TableRow[]): Column[] {
  const names = new Set(rows.flatMap(({ labels }) => Object.keys(labels)));
  names.delete("__name__");
  const ordered = [...names].sort((a, b) => Number(b === "instance") - Number(a === "instance"));
  const ofLabels = ordered.flatMap((label): Column[] => {
    const { name, hidden } = styleOf(panel, label);
    const cell = (row: number) => {
      const text = rows[row]!.labels[label] ?? "";
      return { order: text, text };
    };
    return hidden ? [] : [{ name, isNumeric: false, cell }];
  });

  const ofQueries = panel.queries.flatMap(({ legend }, query): Column[] => {
    const first = frame.lines.find((line) => line.query === query);
    if (!first || first.hidden) return [];
    const cell = (row: number) => {
      const line = rows[row]!.lines[query];
      const value = line ? reduce(line.values, panel.reduce) : null;
      const text = format(value, line ?? first, panel);
      return { order: value ?? -Number.MAX_VALUE, text, colour: thresholdColour(panel, value) };
    };
    return [
      { name: legend && !legend.includes("{{") ? first.name : "Value", isNumeric: true, cell },
    ];
  });
  return [...ofLabels, ...ofQueries];
}
