// Starts a path test and shows its progress.

import { useState } from "preact/hooks";
import { table, tick } from "../../cluster/store";
import { Prose } from "../../components";
import { route } from "../../dom";
import { runTest, test } from "./running";
import type { Pair } from "./types";

export function TestForm({ pair: [a, b], onChange }: { pair: Pair; onChange(pair: Pair): void }) {
  const [quick, setQuick] = useState(true);
  const [cap, setCap] = useState("");
  const running = test.value?.state === "running" ? test.value : undefined;

  const submit = (event: Event) => {
    event.preventDefault();
    const cap_bits_per_second = cap ? Number(cap) * 1e6 : null;
    void runTest({ a: a.trim(), b: b.trim(), quick, cap_bits_per_second });
  };

  return (
    <form class="panel" onSubmit={submit}>
      <h2>Why is this path slow?</h2>
      <div class="path-fields">
        <label>
          From{" "}
          <input
            required
            list="path-nodes"
            placeholder="node"
            value={a}
            onInput={(e) => onChange([e.currentTarget.value, b])}
          />
        </label>
        <label>
          To{" "}
          <input
            required
            list="path-nodes"
            placeholder="node"
            value={b}
            onInput={(e) => onChange([a, e.currentTarget.value])}
          />
        </label>
        <label>
          Limit in Mbit/s{" "}
          <input
            type="number"
            min="0"
            step="any"
            placeholder="none"
            value={cap}
            onInput={(e) => setCap(e.currentTarget.value)}
          />
        </label>
        <label>
          <input type="checkbox" checked={quick} onChange={() => setQuick(!quick)} /> Quick
        </label>
        <button id="path-run" disabled={!!running}>
          Run test
        </button>
        {running && (
          <button type="button" onClick={running.cancel}>
            Cancel
          </button>
        )}
      </div>
      <NodeNames />
      <TestStatus />
    </form>
  );
}

function TestStatus() {
  const current = test.value;
  switch (current?.state) {
    case "running":
      return (
        <p role="status">
          <progress value={current.progress?.done ?? 0} max={current.progress?.total ?? 1} />{" "}
          Testing {current.progress?.step ?? current.path}…
        </p>
      );
    case "finished":
      return route.value.param === current.id ? null : (
        <p role="status">
          The <a href={`#/network/${current.id}`}>test from {current.path}</a> has finished.
        </p>
      );
    case "cancelled":
      return <p role="status">The test from {current.path} was cancelled.</p>;
    case "failed":
      return (
        <p class="severe" role="alert">
          The test from {current.path} has no result: <Prose text={current.error} />
        </p>
      );
    default:
      return null;
  }
}

function NodeNames() {
  void tick.value;
  return (
    <datalist id="path-nodes">
      {[...table.nodes.values()].map(({ view }) => (
        <option key={view.id} value={view.name} />
      ))}
    </datalist>
  );
}
