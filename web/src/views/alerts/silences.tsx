// Listing, creating and ending silences.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import * as u from "../../units";
import { type Labels, REFRESH_MS, type Silence } from "./api";
import { Status } from "../../components";

const NAMES_MAX = 4;

export function Silences() {
  const { data, reload, ...status } = useQuery("alerts/silences", {}, REFRESH_MS);
  const [adding, setAdding] = useState(false);
  const { run, error } = useAction();
  const end = (name: string) =>
    run(() => control("alerts/remove", { kind: "silence", name }).then(reload));
  return (
    <section class="panel" aria-label="Silences">
      <div class="panel-head">
        <h2>Silences</h2>
        <button type="button" aria-pressed={adding} onClick={() => setAdding(!adding)}>
          New silence
        </button>
      </div>
      <Status {...status} />
      {adding && <SilenceForm onDone={() => setAdding(false)} />}
      {data?.length === 0 && <p class="dim">Nothing is silenced.</p>}
      <ul>
        {data?.map((silence) => (
          <li class="alert-row" key={silence.id}>
            <div class="alert-text">
              <b>{describe(silence)}</b>
              <p class="dim">
                ends in {u.seconds(Math.max(1, silence.until - Date.now() / 1000))} ·{" "}
                {silence.author}
                {silence.comment && ` · ${silence.comment}`}
              </p>
            </div>
            <button type="button" onClick={() => end(silence.id)}>
              End
            </button>
          </li>
        ))}
      </ul>
      {error && (
        <p class="severe" role="alert">
          {error}
        </p>
      )}
    </section>
  );
}

/** Silences the alert with `labels`, or asks for a rule and nodes. */
export function SilenceForm({ labels, onDone }: { labels?: Labels; onDone: () => void }) {
  const { run, busy, error } = useAction();
  const submit = async (form: HTMLFormElement) => {
    const { rule, nodes, duration, comment } = Object.fromEntries(new FormData(form));
    const match = labels ?? (rule ? { alertname: rule } : {});
    await control("alerts/silences/create", {
      match,
      nodes: nodes || null,
      for: duration,
      comment,
    });
    onDone();
  };
  return (
    <form
      class="alert-form"
      onSubmit={(event) => {
        event.preventDefault();
        void run(() => submit(event.currentTarget));
      }}
    >
      {!labels && (
        <>
          <label>
            Rule <input name="rule" placeholder="any" />
          </label>
          <label>
            Nodes <input name="nodes" placeholder="all, or n[1-8]" />
          </label>
        </>
      )}
      <label>
        Duration <input name="duration" defaultValue="2h" required />
      </label>
      <label>
        Comment <input name="comment" />
      </label>
      <button type="submit" disabled={busy}>
        Create silence
      </button>
      {error && (
        <p class="severe whole" role="alert">
          {error}
        </p>
      )}
    </form>
  );
}

function describe({ match, nodes }: Silence): string {
  const { alertname, node, ...others } = match;
  const where = node ?? (nodes.length > NAMES_MAX ? `${nodes.length} nodes` : nodes.join(", "));
  const labels = Object.entries(others).map(([name, value]) => `${name}=${value}`);
  return [`${alertname ?? "All rules"} on ${where || "all nodes"}`, ...labels].join(", ");
}
