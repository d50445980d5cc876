// The Nodes view: a sortable, filterable table.

import { useEffect, useRef } from "preact/hooks";
import { filter, filterError } from "../../cluster/live";
import { table, tick } from "../../cluster/store";
import { Empty } from "../../components";
import { ExpressionError } from "../../components/expression-error";
import { NoNodes } from "../../components/no-nodes";
import { ColumnPicker, Rows, sortNodes } from "../../components/node-table";
import { route, setQuery } from "../../dom";
import * as u from "../../units";

/** Delay between the last keystroke and applying the filter. */
const DEBOUNCE_MS = 300;

/** Returns whether `text` is a name search: a single word that is not a metric or keyword. */
function isName(text: string): boolean {
  if (!/^[\p{L}\p{N}\-_.]+$/u.test(text)) return false;
  const keywords = new Set(["me", "hidden", "listen_only", "true", "false"]);
  return (
    !keywords.has(text) &&
    table.metricIndex(text) === undefined &&
    !table.list().some((n) => text in n.view.facts)
  );
}

export function Table() {
  void tick.value;
  const text = route.value.query.get("where") ?? "";
  const name = isName(text.trim()) ? text.trim().toLowerCase() : "";
  useEffect(() => {
    const timer = setTimeout(() => void filter(name ? "" : text.trim()), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [text, name]);
  // Clear the filter when leaving this view.
  useEffect(() => () => void filter(""), []);

  const all = table.list();
  if (all.length === 0) return <NoNodes />;
  const shown = all.filter((n) => (name ? n.view.name.toLowerCase().includes(name) : n.matches));
  sortNodes(shown);
  const error = name || !filterError.value ? "" : filterError.value;
  return (
    <>
      <h1 class="hidden">Nodes</h1>
      <div class="table-tools">
        <Filter text={text} error={error} />
        <span class="dim count" role="status">
          {shown.length === all.length
            ? `${u.integer(all.length)} ${all.length === 1 ? "node" : "nodes"}`
            : `${u.integer(shown.length)} of ${u.integer(all.length)} nodes`}
        </span>
        <ColumnPicker nodes={all} />
      </div>
      {shown.length === 0 ? (
        <Empty title="No nodes match the filter">
          <button type="button" onClick={() => setQuery(new URLSearchParams())}>
            Show all {u.integer(all.length)}
          </button>
        </Empty>
      ) : (
        <Rows nodes={shown} allNodes={all} />
      )}
    </>
  );
}

function Filter({ text, error }: { text: string; error: string }) {
  const input = useRef<HTMLInputElement>(null);
  return (
    <div class="filter">
      <input
        ref={input}
        id="filter"
        type="search"
        spellcheck={false}
        autocomplete="off"
        autocapitalize="off"
        placeholder="Name or expression, e.g. cpu.busy < 50% && mem.available > 8GiB"
        aria-label="Filter nodes by name or expression"
        aria-invalid={error !== ""}
        aria-describedby={error ? "filter-error" : undefined}
        value={text}
        onInput={(e) => {
          const query = new URLSearchParams(route.value.query);
          if (e.currentTarget.value) query.set("where", e.currentTarget.value);
          else query.delete("where");
          setQuery(query);
        }}
        onKeyDown={(e) => {
          if (e.key === "Escape") input.current?.blur();
        }}
      />
      {error && <ExpressionError error={error} text={text} fieldId="filter" />}
    </div>
  );
}
