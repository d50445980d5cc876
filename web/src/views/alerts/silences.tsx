// Listing, creating and ending silences.

import { useState } from "preact/hooks";
import { control, query, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Status } from "../../components";
import * as u from "../../units";
import { type Labels, REFRESH_MS, type Silence } from "./api";
import { matcher } from "./filter";
import { FormError, type Outcome, OutcomeNote } from "./form";

const NAMES_MAX = 4;

export function Silences() {
  const { data, reload, ...status } = useQuery("alerts/silences", {}, REFRESH_MS);
  const [adding, setAdding] = useState(false);
  const { run, error } = useAction();
  const [outcome, setOutcome] = useState<Outcome>();
  const report = (outcome: Outcome) => {
    setOutcome(outcome);
    reload();
  };
  const end = async (silence: Silence) => {
    await control("alerts/remove", { kind: "silence", name: silence.id });
    report({ text: `Ended the silence ${silence.id}.` });
  };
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
      <OutcomeNote outcome={outcome} />
      {adding && (
        <SilenceForm
          onDone={(outcome) => {
            setAdding(false);
            report(outcome);
          }}
        />
      )}
      {data?.length === 0 && <p class="dim">Nothing is silenced.</p>}
      <ul>
        {data?.map((silence) => (
          <li class="alert-row" key={silence.id}>
            <span class="alert-tag">{silence.active ? "active" : "scheduled"}</span>
            <div class="alert-text">
              <b>{describe(silence)}</b>
              <p class="dim">
                <code>{silence.id}</code> · {describeTimes(silence)} · {silence.author}
                {silence.comment && ` · ${silence.comment}`}
              </p>
            </div>
            {mayAdminister.value && (
              <button type="button" onClick={() => run(() => end(silence))}>
                End
              </button>
            )}
          </li>
        ))}
      </ul>
      <FormError error={error} />
    </section>
  );
}

/** Silences the alert with `labels`, or asks for a rule and nodes. */
export function SilenceForm(props: { labels?: Labels; onDone: (outcome: Outcome) => void }) {
  const { labels, onDone } = props;
  const { run, busy, error } = useAction();
  const [when, setWhen] = useState("now");
  const given = labels && Object.entries(labels).map((pair) => matcher(...pair));
  const submit = async (form: HTMLFormElement) => {
    const data = new FormData(form);
    const field = (name: string) => ((data.get(name) as string | null) ?? "").trim();
    const nodes = field("nodes") || null;
    const { match, warnings } = given
      ? { match: given, warnings: [] }
      : await query("alerts/matchers", {
          rule: field("rule") || null,
          match: field("matchers"),
          nodes,
        });
    const silence = await control("alerts/silences/create", {
      match,
      nodes,
      for: field("duration"),
      start: unixSeconds(field("start")),
      comment: field("comment"),
    });
    const until = u.localTime(silence.window_end);
    onDone({ text: `Created the silence ${silence.id}, which ends at ${until}.`, warnings });
  };
  return (
    <form
      class="alert-form"
      onSubmit={(event) => {
        event.preventDefault();
        void run(() => submit(event.currentTarget));
      }}
    >
      {given ? (
        <p class="whole silence-matchers">
          Silences the alerts that match <code>{given.join(", ")}</code>
        </p>
      ) : (
        <>
          <label>
            Rule <input name="rule" placeholder="any, or disk-*" />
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
      <FormError error={error} />
    </form>
  );
}

/** Converts the value of a date input, which is in the browser's time zone. */
function unixSeconds(value: string): number | null {
  return value ? new Date(value).getTime() / 1000 : null;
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
