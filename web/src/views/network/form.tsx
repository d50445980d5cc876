// Starts a path test and shows its progress.

import { useEffect, useRef, useState } from "preact/hooks";
import { subscribe, useAction } from "../../api/endpoints";
import type { Stream } from "../../api/types";
import { table, tick } from "../../cluster/store";
import { Prose } from "../../components";
import { navigate } from "../../dom";
import type { Pair } from "./types";

type Progress = Extract<Stream["paths/run"], { progress: object }>["progress"];

export function TestForm({ pair: [a, b], onChange }: { pair: Pair; onChange(pair: Pair): void }) {
  const [quick, setQuick] = useState(true);
  const [cap, setCap] = useState("");
  const [progress, setProgress] = useState<Progress>();
  const { run, busy, error } = useAction();
  const controller = useRef<AbortController | null>(null);
  const cancel = () => controller.current?.abort();
  useEffect(() => cancel, []);

  async function test() {
    controller.current = new AbortController();
    const { signal } = controller.current;
    const request = { a, b, quick, cap_bits_per_second: cap ? Number(cap) * 1e6 : null };
    const onEvent = (event: Stream["paths/run"]) => {
      setProgress("progress" in event ? event.progress : undefined);
      if ("report" in event) navigate(`#/network/${event.report.id}`);
    };
    try {
      await subscribe("paths/run", request, onEvent, signal, { post: true });
    } catch (failure) {
      if (!signal.aborted) throw failure;
    } finally {
      setProgress(undefined);
    }
  }

  return (
    <form
      class="panel"
      onSubmit={(event) => {
        event.preventDefault();
        void run(test);
      }}
    >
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
            min="1"
            placeholder="none"
            value={cap}
            onInput={(e) => setCap(e.currentTarget.value)}
          />
        </label>
        <label>
          <input type="checkbox" checked={quick} onChange={() => setQuick(!quick)} /> Quick
        </label>
        <button id="path-run" disabled={busy}>
          Run test
        </button>
        {busy && (
          <button type="button" onClick={cancel}>
            Cancel
          </button>
        )}
      </div>
      <NodeNames />
      {progress && (
        <p role="status">
          <progress value={progress.done} max={progress.total} /> Testing {progress.step}…
        </p>
      )}
      {error && (
        <p class="severe" role="alert">
          <Prose text={error} />
        </p>
      )}
    </form>
  );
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
