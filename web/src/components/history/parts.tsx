// The components that the explorer and the node view share.

import { useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { useQuery } from "../../api/endpoints";
import { table } from "../../cluster/store";
import { route } from "../../dom";
import * as u from "../../units";
import { Prose, Status } from "..";
import {
  currentRange,
  type History,
  type Range,
  type StoredEvent,
  setParameters,
  setRange,
} from "./api";
import "./history.css";

const SUGGESTIONS_MAX = 500;
const PRESETS: [string, number][] = [
  ["2 min", 120],
  ["10 min", 600],
  ["1 h", 3600],
  ["6 h", 21_600],
  ["1 d", 86_400],
  ["7 d", 604_800],
  ["30 d", 2_592_000],
];

/** Chooses the range in the URL. Without one, charts show the part of `range` that has data. */
export function RangePicker({ range }: { range: Range }) {
  const isAuto = !currentRange();
  const last = "last" in range ? range.last : null;
  const custom = "from" in range ? range : null;
  const freeze = () => {
    const to = Math.ceil(daemonTime());
    setRange(custom ?? { from: to - (last ?? 600), to });
  };
  const choice = (name: string, pressed: boolean, onClick: () => void) => (
    <button key={name} type="button" aria-pressed={pressed} onClick={onClick}>
      {name}
    </button>
  );

  return (
    <div class="range-picker" role="group" aria-label="Time range">
      {choice("Auto", isAuto, () => setRange(null))}
      {PRESETS.map(([name, seconds]) =>
        choice(name, !isAuto && seconds === last, () => setRange({ last: seconds })),
      )}
      {choice("Custom", !!custom, freeze)}
      {custom && <CustomRange key={`${custom.from} ${custom.to}`} range={custom} />}
    </div>
  );
}

function CustomRange({ range }: { range: { from: number; to: number } }) {
  const text = (time: number) => u.localTime(time).replace(" ", "T");
  const [draft, setDraft] = useState({ from: text(range.from), to: text(range.to) });
  const [from, to] = [Date.parse(draft.from) / 1000, Date.parse(draft.to) / 1000];
  const submit = (event: Event) => {
    event.preventDefault();
    setRange({ from, to });
  };
  return (
    <form onSubmit={submit}>
      {(["from", "to"] as const).map((name) => (
        <input
          key={name}
          type="datetime-local"
          step={1}
          aria-label={name}
          aria-invalid={!(from < to)}
          value={draft[name]}
          onInput={(event) => setDraft({ ...draft, [name]: event.currentTarget.value })}
        />
      ))}
      <button type="submit" disabled={!(from < to)}>
        Apply
      </button>
    </form>
  );
}

/** Explains a failed, pending, empty or incomplete result. */
export function Notices({ data, error }: { data: History | undefined; error: string | undefined }) {
  if (error?.includes("\n")) return <Message class="severe" text={`Error: ${error}`} />;
  if (error || !data) return <Status loading error={error} />;
  return (
    <>
      {!data.series.length && <p class="dim history-notice">No samples match in this period.</p>}
      {data.warnings.map((text) => (
        <Message key={text} class="warn" text={text} />
      ))}
      {data.infos.map((text) => (
        <Message key={text} class={data.series.length ? "dim" : "warn"} text={text} />
      ))}
    </>
  );
}

/** A message with several lines has a caret under the query, so it keeps its columns. */
function Message(props: { class: string; text: string }) {
  const Tag = props.text.includes("\n") ? "pre" : "p";
  return (
    <Tag class={`${props.class} history-notice`}>
      <Prose text={props.text} />
    </Tag>
  );
}

/** Chooses the `nodes` of the URL, on Enter or on leaving the field. */
export function NodesField() {
  const value = route.value.query.get("nodes") ?? "";
  const targets = useQuery("targets").data?.targets.map(({ name }) => name) ?? [];
  const nodes = table.list().map(({ view }) => view.name);
  return (
    <label>
      Nodes{" "}
      <input
        key={value}
        class="code"
        list="node-names"
        size={22}
        placeholder="all, n[1-8] or a group"
        spellcheck={false}
        defaultValue={value}
        onChange={(event) => setParameters({ nodes: event.currentTarget.value.trim() })}
      />
      <datalist id="node-names">
        {[...new Set([...targets, ...nodes])].slice(0, SUGGESTIONS_MAX).map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </label>
  );
}

export function EventList({ events }: { events: StoredEvent[] }) {
  return (
    <section class="panel event-list" aria-label="Events">
      <h2>Events</h2>
      {!events.length && <p class="dim">No events in this period.</p>}
      <ul tabIndex={0}>
        {[...events].reverse().map(({ time, kind, node, message }) => (
          <li key={`${time} ${node} ${message}`} title={kind}>
            <span class="dim">{u.localTime(time)}</span> <Prose text={message} />
            {!message.includes(node) && ` (${node})`}
          </li>
        ))}
      </ul>
    </section>
  );
}
