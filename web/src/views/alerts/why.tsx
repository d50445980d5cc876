// The story of one rule's alerts, as `peermon alert why` tells it.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Prose, Status } from "../../components";
import { route, setQuery } from "../../dom";
import * as u from "../../units";

type Step = Get["alerts/why"]["steps"][number];

const STORY_REFRESH_MS = 10_000;
const RULES_REFRESH_MS = 60_000;
const KIND_CLASSES: Record<string, string> = { failed: "severe", dropped: "severe", muted: "warn" };

export function Why() {
  const { query } = route.value;
  const name = query.get("name") ?? "";
  const nodes = query.get("nodes") ?? "";
  const { data: rules } = useQuery("alerts/rules", {}, RULES_REFRESH_MS);
  const alerting = rules?.filter((rule) => !rule.record) ?? [];
  const names = new Set([name, ...alerting.map((rule) => rule.alert_name ?? rule.name)]);
  return (
    <section class="panel alert-story" aria-label="Why">
      <div class="panel-head">
        <h2>Why an alert was or was not sent</h2>
        <select
          aria-label="Alert"
          value={name}
          onChange={(event) => setQuery(new URLSearchParams({ name: event.currentTarget.value }))}
        >
          {[...names].map((one) => (
            <option key={one} value={one}>
              {one || "Choose an alert"}
            </option>
          ))}
        </select>
        {nodes && (
          <button type="button" onClick={() => setQuery(new URLSearchParams({ name }))}>
            Only {nodes}: show all nodes
          </button>
        )}
      </div>
      {name && <Story key={`${name} ${nodes}`} name={name} nodes={nodes} />}
    </section>
  );
}

function Story({ name, nodes }: { name: string; nodes: string }) {
  const request = nodes ? { name, nodes } : { name };
  const { data, ...status } = useQuery("alerts/why", request, STORY_REFRESH_MS);
  if (!data) return <Status {...status} />;
  return (
    <>
      {data.warnings.map((text) => (
        <p key={text} class="warn">
          {text}
        </p>
      ))}
      {data.summary.map((text) => (
        <p key={text}>
          <Prose text={text} />
        </p>
      ))}
      {data.steps.length === 0 ? (
        <p class="dim">It did not fire in the last day.</p>
      ) : (
        <ol aria-label="Events of the last day, newest first">
          {[...data.steps].reverse().map((step) => (
            <Row key={`${step.time} ${step.kind} ${step.by} ${step.text}`} step={step} />
          ))}
        </ol>
      )}
    </>
  );
}

function Row({ step: { time, kind, by, text, repeats } }: { step: Step }) {
  const last = repeats.at(-1);
  return (
    <li>
      <span class="dim">{u.localTime(time)}</span>
      <b class={KIND_CLASSES[kind]}>{kind}</b>
      <span>
        {text}{" "}
        <span class="dim">
          by {by}
          {last && `, ${repeats.length + 1} attempts until ${u.localTime(last)}`}
        </span>
      </span>
    </li>
  );
}
