// The sortable node table. Only the visible rows are rendered.

import { signal } from "@preact/signals";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { COLUMNS, type Column, columnTrouble, column as findColumn } from "../cluster/columns";
import { isBest, troubleOf } from "../cluster/problems";
import { byName, collator, type Node, table, tick } from "../cluster/store";
import { navigate, nodeUrl, persisted } from "../dom";
import { Age, Spark, StateMark } from ".";

const ROW_HEIGHT = 34;
const SPARK_WIDTH = 74;
/** Extra rows rendered above and below the viewport, to avoid gaps while scrolling. */
const OVERSCAN_ROWS = 8;

const sortOrder = persisted<{ by: string; descending: boolean }>("table.sort", {
  by: "name",
  descending: false,
});
/** The columns that the user selected, or null for the defaults. */
const customColumns = persisted<string[] | null>("table.columns", null);

/** Sorts nodes in place by the saved sort order. */
export function sortNodes(nodes: Node[]): Node[] {
  return nodes.sort(
    compare(findColumn(sortOrder.value.by) ?? COLUMNS[0]!, sortOrder.value.descending),
  );
}

/** Names of the visible columns. */
const visible = signal<string[]>([]);

function compare(by: Column, descending: boolean) {
  const direction = descending ? -1 : 1;
  return (a: Node, b: Node): number => {
    const [x, y] = [by.value(a), by.value(b)];
    // Missing values come last in either direction.
    if (x === null || y === null) return Number(x === null) - Number(y === null) || byName(a, b);
    const order =
      typeof x === "number" && typeof y === "number"
        ? x - y
        : collator.compare(String(x), String(y));
    return order * direction || byName(a, b);
  };
}

const hasData = (c: Column, nodes: Node[]) => nodes.some((n) => c.value(n) !== null);
/** Narrower tables omit sparklines. */
const SPARKS_MIN_WIDTH = 640;
/** Narrow tables also truncate names, and their columns are only as wide as typical values. */
const NARROW_FACTOR = 0.8;
const widthOf = (c: Column, tableWidth: number) =>
  tableWidth < SPARKS_MIN_WIDTH
    ? c.width * NARROW_FACTOR + 8
    : c.width + (c.trace ? SPARK_WIDTH : 0) + 20;

/** Returns the user's columns, or else the default columns that have data and fit. */
function columnsFor(nodes: Node[], tableWidth: number): Column[] {
  if (customColumns.value)
    return COLUMNS.filter((c) => c.name === "name" || customColumns.value!.includes(c.name));
  const defaults = COLUMNS.filter((c) => c.isDefault && hasData(c, nodes));
  const fitting = new Set<Column>();
  let used = 0;
  for (const c of [...defaults].sort((a, b) => b.priority - a.priority)) {
    used += widthOf(c, tableWidth);
    if (used > tableWidth && fitting.size > 1) break;
    fitting.add(c);
  }
  return COLUMNS.filter((c) => fitting.has(c));
}

export function ColumnPicker({ nodes }: { nodes: Node[] }) {
  const enabled = visible.value;
  const details = useRef<HTMLDetailsElement>(null);
  useEffect(() => {
    const close = (e: Event) => {
      if (details.current?.open && !details.current.contains(e.target as globalThis.Node))
        details.current.open = false;
    };
    addEventListener("pointerdown", close);
    return () => removeEventListener("pointerdown", close);
  }, []);
  return (
    <details
      class="columns"
      ref={details}
      onKeyDown={(e) => {
        if (e.key === "Escape" && details.current) details.current.open = false;
      }}
    >
      <summary>Columns</summary>
      <div class="columns-list">
        {COLUMNS.filter((c) => c.name !== "name").map((c) => (
          <label key={c.name} title={c.help} class={hasData(c, nodes) ? "" : "dim"}>
            <input
              type="checkbox"
              checked={enabled.includes(c.name)}
              onChange={(e) => {
                customColumns.value = e.currentTarget.checked
                  ? [...enabled, c.name]
                  : enabled.filter((n) => n !== c.name);
              }}
            />{" "}
            {c.title}
          </label>
        ))}
        <button type="button" onClick={() => (customColumns.value = null)}>
          Reset to defaults
        </button>
      </div>
    </details>
  );
}

/** Scroll position and selection, restored when the user returns from a node. */
const savedPosition = { top: 0, selectedId: "" };

/** The node table. With `expanded` it grows to fit all rows instead of scrolling. */
export function Rows({
  nodes,
  allNodes,
  expanded = false,
}: {
  nodes: Node[];
  allNodes: Node[];
  expanded?: boolean;
}) {
  const container = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: 600, width: 1000 });
  const [selectedId, setSelectedId] = useState(expanded ? "" : savedPosition.selectedId);
  useEffect(() => {
    const element = container.current!;
    if (!expanded) element.scrollTop = savedPosition.top;
    const measure = () => {
      if (!expanded) savedPosition.top = element.scrollTop;
      setView({ top: element.scrollTop, height: element.clientHeight, width: element.clientWidth });
    };
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    element.addEventListener("scroll", measure, { passive: true });
    return () => {
      observer.disconnect();
      element.removeEventListener("scroll", measure);
    };
  }, []);

  // Choosing columns scans every node, so do not repeat it for each batch.
  const columns = useMemo(
    () => columnsFor(allNodes, view.width),
    [allNodes.length, view.width, customColumns.value, table.metrics],
  );
  useEffect(() => {
    visible.value = columns.map((c) => c.name);
  }, [columns]);

  const first = Math.max(
    0,
    Math.min(nodes.length, Math.floor(view.top / ROW_HEIGHT)) - OVERSCAN_ROWS,
  );
  const last = Math.min(
    nodes.length,
    Math.ceil((view.top + view.height) / ROW_HEIGHT) + OVERSCAN_ROWS,
  );
  const index = nodes.findIndex((n) => n.view.id === selectedId);

  const move = (to: number) => {
    const i = Math.max(0, Math.min(nodes.length - 1, to));
    setSelectedId(nodes[i]!.view.id);
    if (!expanded) savedPosition.selectedId = nodes[i]!.view.id;
    const element = container.current!;
    const top = i * ROW_HEIGHT;
    // Allow one row for the sticky heading.
    if (top < element.scrollTop) element.scrollTop = top;
    if (top + 2 * ROW_HEIGHT > element.scrollTop + element.clientHeight)
      element.scrollTop = top + 2 * ROW_HEIGHT - element.clientHeight;
  };

  const onKeyDown = (e: KeyboardEvent) => {
    if (e.target !== container.current) return;
    const page = Math.max(1, Math.floor(view.height / ROW_HEIGHT) - 2);
    const steps: Record<string, number> = {
      ArrowDown: 1,
      j: 1,
      ArrowUp: -1,
      k: -1,
      PageDown: page,
      PageUp: -page,
      Home: -nodes.length,
      End: nodes.length,
    };
    if (e.key === "Enter" && index >= 0) navigate(nodeUrl(selectedId));
    else if (steps[e.key] !== undefined)
      move(index < 0 && Math.abs(steps[e.key]!) === 1 ? 0 : index + steps[e.key]!);
    else return;
    e.preventDefault();
  };

  const sort = (c: Column) => {
    // Numbers start in descending order and text in ascending order.
    const isNumeric = nodes.some((n) => typeof c.value(n) === "number");
    sortOrder.value =
      sortOrder.value.by === c.name
        ? { by: c.name, descending: !sortOrder.value.descending }
        : { by: c.name, descending: isNumeric };
  };

  const onHeadingClick = (e: MouseEvent, c: Column) => {
    sort(c);
    // After a mouse click, return focus to the rows. Keyboard users keep it on the heading.
    if (e.detail > 0) container.current?.focus();
  };

  return (
    <div
      class={expanded ? "rows expanded" : "rows"}
      ref={container}
      tabIndex={0}
      role="group"
      aria-label="Nodes. Arrow keys move, Enter opens a node."
      aria-activedescendant={index >= first && index < last ? `row-${selectedId}` : undefined}
      onKeyDown={onKeyDown}
    >
      <table aria-rowcount={nodes.length + 1}>
        <thead>
          <tr>
            {columns.map((c) => {
              const sortedHere = sortOrder.value.by === c.name;
              return (
                <th
                  key={c.name}
                  scope="col"
                  class={numeric(c) ? "number" : ""}
                  aria-sort={
                    sortedHere
                      ? sortOrder.value.descending
                        ? "descending"
                        : "ascending"
                      : undefined
                  }
                >
                  <button type="button" onClick={(e) => onHeadingClick(e, c)} title={c.help}>
                    {c.title}
                    <span aria-hidden="true">
                      {sortedHere ? (sortOrder.value.descending ? " ▼" : " ▲") : ""}
                    </span>
                  </button>
                </th>
              );
            })}
          </tr>
        </thead>
        <tbody>
          {first > 0 && (
            <tr aria-hidden="true" class="space">
              <td colSpan={columns.length} style={{ height: `${first * ROW_HEIGHT}px` }} />
            </tr>
          )}
          {nodes.slice(first, last).map((n, i) => (
            <Row
              key={n.view.id}
              node={n}
              index={first + i}
              columns={columns}
              selected={n.view.id === selectedId}
              star={isBest(n)}
              sparks={view.width >= SPARKS_MIN_WIDTH}
            />
          ))}
          {last < nodes.length && (
            <tr aria-hidden="true" class="space">
              <td
                colSpan={columns.length}
                style={{ height: `${(nodes.length - last) * ROW_HEIGHT}px` }}
              />
            </tr>
          )}
        </tbody>
      </table>
    </div>
  );
}

interface RowProps {
  node: Node;
  /** Position in the full table. */
  index: number;
  columns: Column[];
  selected: boolean;
  star: boolean;
  sparks: boolean;
}

/** A table row. As a separate component, it is not re-rendered by scrolling. */
function Row({ node, index, columns, selected, star, sparks }: RowProps) {
  void tick.value;
  const { id } = node.view;
  const withAge = !node.up && node.age() !== null && !columns.some((c) => c.name === "age");
  return (
    <tr
      id={`row-${id}`}
      aria-rowindex={index + 2}
      class={`${node.up ? "" : "offline"} ${selected ? "selected" : ""} ${index % 2 ? "odd" : ""}`}
      onClick={(e) => void ((e.target as Element).closest("a") || navigate(nodeUrl(id)))}
    >
      {columns.map((c) => (
        <Cell key={c.name} node={node} column={c} star={star} sparks={sparks} withAge={withAge} />
      ))}
    </tr>
  );
}

/** The symbol of a node's state. It is green only if the node needs no attention. */
export function NodeMark({ node }: { node: Node }) {
  const trouble = node.view.state === "alive" && troubleOf(node);
  if (!trouble) return <StateMark state={node.view.state} showLabel={false} />;
  return (
    <span
      class={`state ${trouble === "critical" ? "severe" : "warn"}`}
      role="img"
      aria-label={trouble}
      title={trouble}
    >
      ▲
    </span>
  );
}

const TEXT_COLUMNS = new Set(["name", "state", "zone", "version", "address", "source", "id"]);
const numeric = (c: Column) => !TEXT_COLUMNS.has(c.name);
/** Returns whether a column's value holds only at the time of its measurement. */
const isMeasured = (c: Column) => numeric(c) && !c.clock && c.name !== "cpus";

function Cell({
  node,
  column,
  star,
  sparks,
  withAge,
}: {
  node: Node;
  column: Column;
  star: boolean;
  sparks: boolean;
  /** Whether the age of the values follows the node's name. */
  withAge: boolean;
}) {
  if (column.name === "name")
    return (
      <th scope="row">
        <span class="star" title={star ? "One of the best nodes" : undefined}>
          {star ? (
            <>
              <span aria-hidden="true">★</span>
              <span class="hidden">one of the best nodes: </span>
            </>
          ) : null}
        </span>
        <NodeMark node={node} /> <a href={nodeUrl(node.view.id)}>{node.view.name}</a>
        {withAge && (
          <small class="row-age">
            <Age node={node} /> old
          </small>
        )}
      </th>
    );
  if (column.name === "state" && node.view.state === "alive" && node.view.drained)
    return <td title={node.view.drained}>drained</td>;
  if (column.name === "state") {
    const { state } = node.view;
    return <td class={state === "alive" ? "" : `state-${state}`}>{state}</td>;
  }
  if (column.name === "age")
    return (
      <td class="number">
        <Age node={node} />
      </td>
    );
  if (!node.up && isMeasured(column) && column.value(node) !== null)
    return (
      <td class="number" title="The last known value, which is not current">
        <s>{column.text(node)}</s>
      </td>
    );
  const heat = columnTrouble(column, node) ?? "";
  return (
    <td class={`${numeric(column) ? "number" : ""} ${heat}`}>
      {sparks && column.trace && node.up && (
        <Spark levelAt={(i) => node.levelAt(column.trace!, i)} />
      )}
      <span style={sparks && column.trace ? { minWidth: `${column.width - 12}px` } : {}}>
        {column.text(node)}
      </span>
    </td>
  );
}
