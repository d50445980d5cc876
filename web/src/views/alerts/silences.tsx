// Listing, creating and ending silences.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Prose, Status } from "../../components";
import * as u from "../../units";
import { type Labels, REFRESH_MS, type Silence } from "./api";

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
        {mayAdminister.value && (
          <button type="button" aria-pressed={adding} onClick={() => setAdding(!adding)}>
            New silence
          </button>
        )}
      </div>
      <Status {...status} />
      {adding && <SilenceForm onDone={() => setAdding(false)} />}
      {data?.length === 0 && <p class="dim">Nothing is silenced.</p>}
      <ul>
        {data?.map((silence) => (
          <li class="alert-row" key={silence.id}>
            <span class="alert-tag">{silence.active ? "active" : "scheduled"}</span>
            <div class="alert-text">
              <b>{describe(silence)}</b>
              <p class="dim">
                {describeTimes(silence)} · {silence.author}
                {silence.comment && ` · ${silence.comment}`}
              </p>
            </div>
            {mayAdminister.value && (
              <button type="button" onClick={() => end(silence.id)}>
                End
              </button>
            )}
          </li>
        ))}
      </ul>
      {error && (
        <p class="severe" role="alert">
          <Prose text={error} />
        </p>
      )}
    </section>
  );
}

/** Silences the alert with `labels`, or asks for a rule and nodes. */
export function SilenceForm({ labels, onDone }: { labels?: Labels; onDone: () => void }) {
  const { run, busy, error } = useAction();
  const [when, setWhen] = useState("now");
  const submit = async (form: HTMLFormElement) => {
    const data = new FormData(form);
    const { rule, nodes, matchers, duration, comment, start } = Object.fromEntries(data);
    const exact = Object.entries(labels ?? (rule ? { alertname: rule as string } : {}));
    const match = [
      ...exact.map(([name, value]) => `${quote(name)}=${quote(value)}`),
      matchers ?? "",
    ];
    await control("alerts/silences/create", {
      match,
      nodes: nodes || null,
      for: duration,
      start: unixSeconds(start),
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
          <label>
            Labels <input name="matchers" placeholder="team=storage, job!=test" />
          </label>
        </>
      )}
      <label>
        Starts
        <select value={when} onChange={(event) => setWhen(event.currentTarget.value)}>
          <option value="now">now</option>
          <option value="later">later</option>
        </select>
      </label>
      {when === "later" && (
        <label class="half">
          Date and time <input name="start" type="datetime-local" required />
        </label>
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
          <Prose text={error} />
        </p>
      )}
    </form>
  );
}

/** Converts the value of a date input, which is in the browser's time zone. */
function unixSeconds(value: FormDataEntryValue | undefined): number | null {
  return value ? new Date(value as string).getTime() / 1000 : null;
}

function describeTimes({ active, window_start, window_end }: Silence): string {
  return active
    ? `ends in ${u.seconds(Math.max(1, window_end - Date.now() / 1000))}`
    : `from ${u.localTime(window_start)} for ${u.seconds(window_end - window_start)}`;
}

function describe({ match, nodes }: Silence): string {
  const where = nodes.length > NAMES_MAX ? `${nodes.length} nodes` : nodes.join(", ");
  return `${match.join(", ") || "All alerts"}${where && ` on ${where}`}`;
}

/** Quotes a text as Alertmanager's matchers do, which have fewer escapes than JSON. */
const quote = (text: string) => `"${text.replace(/[\\"]/g, "\\$&").replaceAll("\n", "\\n")}"`;
