// The rule editor, which replays the rule over history as the user types.

import { useEffect, useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { Prose } from "../../components";
import { QueryInput } from "../../components/query-input";
import * as u from "../../units";
import { chartUrl, type Preview, type Rule, SEVERITIES, type Severity } from "./api";

const TYPING_PAUSE_MS = 600;
const TIMELINES_MAX = 20;
const PERIODS = ["10m", "1h", "6h", "1d", "7d"];

export const NEW_RULE: Rule = {
  name: "",
  source: "custom",
  when: "",
  for: 0,
  clear: null,
  severity: "warning",
  message: null,
  advice: "",
  enabled: true,
};

/** Formats seconds without rounding, so that saving a rule does not change them. */
export const exactDuration = (seconds: number) =>
  seconds > 0 && seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;

export function Editor(props: {
  rule: Rule;
  taken: string[];
  onClose: (warnings?: string[]) => void;
}) {
  const [draft, setDraft] = useState({ ...props.rule, for: exactDuration(props.rule.for ?? 0) });
  const [last, setLast] = useState("1h");
  const { run, busy, error } = useAction();

  const condition = { when: draft.when, for: draft.for || "0s", clear: draft.clear || null };
  const [settled, setSettled] = useState(condition);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(condition), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [draft.when, draft.for, draft.clear]);
  const preview = useQuery(settled.when ? "alerts/preview" : null, { ...settled, last });

  const save = async () => {
    const { name, source: _, error: __, unmatched: ___, notes: ____, ...fields } = draft;
    if (props.taken.includes(name)) throw new Error(`${name} exists; choose another name.`);
    const rule = { ...fields, ...condition, message: draft.message || null, enabled: true };
    const change = await control("alerts/apply", { rules: { [name]: rule } });
    props.onClose(change.warnings);
  };

  const input = (field: "name" | "for" | "message" | "advice", hint: string) => (
    <input
      value={draft[field] ?? ""}
      placeholder={hint}
      spellcheck={false}
      required={field === "name"}
      readOnly={field === "name" && props.rule !== NEW_RULE}
      onInput={({ currentTarget: { value } }) => setDraft((old) => ({ ...old, [field]: value }))}
    />
  );
  const query = (field: "when" | "clear", label: string, hint: string) => (
    <label class="half">
      {label}
      <QueryInput
        label={label}
        value={draft[field] ?? ""}
        placeholder={hint}
        onInput={(text) => setDraft((old) => ({ ...old, [field]: text }))}
      />
    </label>
  );

  return (
    <form
      class="alert-form alert-editor"
      aria-label="Rule editor"
      onSubmit={(event) => {
        event.preventDefault();
        void run(save);
      }}
    >
      <label>Name {input("name", "low-memory")}</label>
      <label>
        Severity
        <select
          value={draft.severity}
          onChange={(event) =>
            setDraft({ ...draft, severity: event.currentTarget.value as Severity })
          }
        >
          {SEVERITIES.map((severity) => (
            <option key={severity}>{severity}</option>
          ))}
        </select>
      </label>
      <label>Must hold for {input("for", "5m")}</label>
      {query("when", "Fire when", "avg_over_time(mem.available[5m]) < 1GiB")}
      {query("clear", "Clear when (optional)", "")}
      <label class="half">
        Message (optional; can use {"{{ $labels.instance }} and {{ $valueWithUnit }}"}){" "}
        {input("message", "")}
      </label>
      <label class="half">What to check (optional) {input("advice", "")}</label>

      <div class="whole alert-buttons" role="group" aria-label="Preview period">
        <h3>Preview over the last</h3>
        {PERIODS.map((period) => (
          <button
            key={period}
            type="button"
            aria-pressed={period === last}
            onClick={() => setLast(period)}
          >
            {period}
          </button>
        ))}
      </div>
      <div class="whole" role="status">
        {preview.error && <pre class="severe">{preview.error.replace(/^rule test[,:] /, "")}</pre>}
        {preview.data && <Timelines preview={preview.data} />}
        {!preview.error && !preview.data && (
          <p class="dim">
            {draft.when
              ? "Replaying history…"
              : "Enter a PromQL query to see when it would have fired."}
          </p>
        )}
      </div>
      {error && (
        <pre class="severe whole" role="alert">
          <Prose text={error} />
        </pre>
      )}
      <div class="whole alert-buttons">
        <button type="submit" disabled={busy}>
          Save rule
        </button>
        <button type="button" onClick={() => props.onClose()}>
          Cancel
        </button>
      </div>
    </form>
  );
}

/** Draws one bar per node, with the periods in which the rule would have been firing. */
function Timelines({ preview: { from, to, episodes, warnings } }: { preview: Preview }) {
  const firstByNode = new Map([...episodes].reverse().map(({ alert }) => [alert.node, alert]));
  const rows = [...firstByNode.values()].sort((a, b) => a.node.localeCompare(b.node));
  const share = (seconds: number) => `${(100 * seconds) / (to - from)}%`;
  const times = episodes.length === 1 ? "once" : `${episodes.length} times`;
  return (
    <>
      <p>
        The rule would {episodes.length ? `have fired ${times}` : "not have fired"} since{" "}
        {u.localTime(from)}.
      </p>
      {rows.slice(0, TIMELINES_MAX).map((first) => (
        <div class="alert-timeline" key={first.node}>
          <a href={chartUrl(first)}>{first.node || "cluster"}</a>
          <div>
            {episodes
              .filter(({ alert }) => alert.node === first.node)
              .map(({ fired, resolved, alert }) => (
                <i
                  key={`${alert.id} ${fired}`}
                  title={`${u.localTime(fired)}: ${alert.message}`}
                  style={{
                    right: share(to - (resolved ?? to)),
                    width: share((resolved ?? to) - fired),
                  }}
                />
              ))}
          </div>
        </div>
      ))}
      {rows.length > TIMELINES_MAX && <p class="dim">{rows.length - TIMELINES_MAX} more nodes</p>}
      {warnings.map((warning) => (
        <p class="warn" key={warning}>
          Note: <Prose text={warning} />
        </p>
      ))}
    </>
  );
}
