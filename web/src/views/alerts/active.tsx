// The current alerts, in groups, with a filter for their labels.

import { useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Alert } from "../../api/types";
import { diagnosisUrl, firing, needsAttention, runbookUrl, webUrl } from "../../cluster/alerts";
import { LEVELS } from "../../cluster/problems";
import { collator } from "../../cluster/store";
import { Prose, Status, Unanswered } from "../../components";
import { route, setQuery } from "../../dom";
import * as u from "../../units";
import { chartUrl, type Labels, REFRESH_MS, type Rule, storyUrl } from "./api";
import { matcher } from "./filter";
import { type Outcome, OutcomeNote, useSettled } from "./form";
import { describeSeverity, identifyingLabels } from "./rule-state";
import { SilenceForm } from "./silences";

const TYPING_PAUSE_MS = 250;
const GROUPS_MAX = 100;
const PAGE_ROWS = 20;
/** With more alerts than this, groups of several start closed, so that all groups are in view. */
const OPEN_MAX = 6;
/** The nodes that the heading of a group names. */
const NODES_MAX = 5;
/** The daemon shortens a long query in a message, so only this much is compared. */
const QUERY_START_LENGTH = 40;
/** These are shown in another place than the list of annotations. */
const HEADING_ANNOTATIONS = ["runbook_url", "runbook"];

function setParameter(name: string, value: string) {
  const query = new URLSearchParams(route.value.query);
  if (value) query.set(name, value);
  else query.delete(name);
  setQuery(query);
}

const currentFilter = () => route.value.query.get("filter") ?? "";
const labelsOf = ({ name, severity, labels }: Alert): Labels => ({
  alertname: name,
  severity,
  ...labels,
});

export function Active() {
  const filter = useSettled(currentFilter(), TYPING_PAUSE_MS);
  const { data, ...status } = useQuery("alerts/search", { filter }, REFRESH_MS);
  const alerts = data?.alerts ?? [];
  const rules = useQuery("alerts/rules", {}, 5 * REFRESH_MS).data ?? [];
  const groupBy = route.value.query.get("group") ?? "alertname";
  const groups = group(alerts, groupBy);
  const names = new Set([
    groupBy,
    "alertname",
    ...alerts.flatMap((one) => Object.keys(labelsOf(one))),
  ]);

  return (
    <section class="panel" aria-label="Current alerts">
      <div class="panel-head">
        <input
          id="filter"
          type="search"
          aria-label="Filter alerts"
          aria-invalid={!!filter && !data && !!status.error}
          placeholder='Filter, such as severity=critical instance=~"gpu.*"'
          value={currentFilter()}
          onInput={(event) => setParameter("filter", event.currentTarget.value)}
        />
        <label>
          Group by{" "}
          <select
            value={groupBy}
            onChange={(event) => setParameter("group", event.currentTarget.value)}
          >
            {[...names].sort().map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        </label>
        {data && <p class="dim">{describeCounts(alerts, data.omitted)}</p>}
      </div>
      <Status {...status} />
      <Unanswered nodes={data?.unreachable} />
      {data && alerts.length === 0 && (
        <p class="dim">{data.omitted ? "No alert matches the filter." : "No alerts."}</p>
      )}
      {groups.slice(0, GROUPS_MAX).map(([value, members]) => (
        <Group
          key={`${groupBy} ${value}`}
          title={groupBy === "alertname" ? value : value ? `${groupBy}=${value}` : `no ${groupBy}`}
          alerts={members}
          rules={rules}
          startsOpen={alerts.length <= OPEN_MAX || groups.length === 1 || members.length === 1}
        />
      ))}
      {groups.length > GROUPS_MAX && (
        <p class="dim">
          Filter the alerts to see {u.count(groups.length - GROUPS_MAX, "more group")}.
        </p>
      )}
    </section>
  );
}

const urgency = (alert: Alert) =>
  needsAttention(alert) ? LEVELS.indexOf(alert.severity) : LEVELS.length;

/** Groups alerts by the value of a label. Groups and their alerts start with the most urgent. */
function group(alerts: Alert[], label: string): [string, Alert[]][] {
  const groups = new Map<string, Alert[]>();
  const order = (a: Alert, b: Alert) =>
    urgency(a) - urgency(b) || collator.compare(a.name, b.name) || collator.compare(a.node, b.node);
  for (const alert of [...alerts].sort(order)) {
    const labels = labelsOf(alert);
    const value = Object.hasOwn(labels, label) ? labels[label]! : "";
    if (!groups.get(value)?.push(alert)) groups.set(value, [alert]);
  }
  return [...groups];
}

function describeCounts(alerts: Alert[], omitted: number): string {
  const pending = alerts.filter(({ state }) => state === "pending").length;
  const active = alerts.filter(needsAttention).length;
  const counts = {
    firing: active,
    pending,
    muted: alerts.length - active - pending,
    "filtered out": omitted,
  };
  const known = Object.entries(counts).filter(([, count]) => count > 0);
  return known.map(([state, count]) => `${u.integer(count)} ${state}`).join(", ");
}

function Group(props: { title: string; alerts: Alert[]; rules: Rule[]; startsOpen: boolean }) {
  const { alerts } = props;
  const [toggled, setToggled] = useState<boolean>();
  const [limit, setLimit] = useState(PAGE_ROWS);
  const open = toggled ?? props.startsOpen;
  const nodes = [...new Set(alerts.flatMap(({ node }) => node || []))];
  const omitted = nodes.length - NODES_MAX;
  return (
    <div class="alert-group">
      <h2>
        <button type="button" aria-expanded={open} onClick={() => setToggled(!open)}>
          <span aria-hidden="true">{open ? "▾" : "▸"}</span>
          <StateTag alert={alerts[0]!} />
          {props.title}
          <span class="dim">
            {u.count(alerts.length, "alert")}
            {!open && nodes.length > 0 && ` on ${nodes.slice(0, NODES_MAX).join(", ")}`}
            {!open && omitted > 0 && ` and ${u.integer(omitted)} more`}
          </span>
        </button>
      </h2>
      {open && (
        <ul>
          {alerts.slice(0, limit).map((alert) => (
            <Row key={alert.id} alert={alert} rules={props.rules} />
          ))}
        </ul>
      )}
      {open && alerts.length > limit && (
        <button type="button" class="more-rows" onClick={() => setLimit(limit + 5 * PAGE_ROWS)}>
          Show more
        </button>
      )}
    </div>
  );
}

function StateTag({ alert }: { alert: Alert }) {
  if (needsAttention(alert))
    return <span class={`alert-tag ${alert.severity}`}>{alert.severity}</span>;
  return <span class="alert-tag">{alert.suppressed ? "muted" : "pending"}</span>;
}

/** Returns a headline for an alert whose rule has no message, so that it only repeats the query. */
function substituteHeadline(alert: Alert, rules: Rule[]): string | undefined {
  const isQuery = rules.some(
    (rule) =>
      rule.when &&
      (rule.alert_name ?? rule.name) === alert.name &&
      alert.message.startsWith(rule.when.trim().split("\n")[0]!.slice(0, QUERY_START_LENGTH)),
  );
  if (!isQuery) return undefined;
  const value = alert.value == null ? "" : `: ${u.inUnit(alert.value, alert.unit ?? "none")}`;
  return `${alert.name}${alert.node && ` on ${alert.node}`}${value}`;
}

function Row({ alert, rules }: { alert: Alert; rules: Rule[] }) {
  const headline = substituteHeadline(alert, rules);
  const [silencing, setSilencing] = useState(false);
  const [outcome, setOutcome] = useState<Outcome>();
  const onSilenced = (outcome: Outcome) => {
    setSilencing(false);
    setOutcome(outcome);
  };
  const diagnosis = diagnosisUrl(alert);
  const runbook = runbookUrl(alert);
  const age = u.seconds(Math.max(1, daemonTime() - alert.since));
  // An imported rule's message may leave the node to the labels.
  const node = !(headline ?? alert.message).includes(alert.node) && alert.node;
  const facts = [
    node,
    describeSeverity(alert),
    alert.name,
    alert.state,
    `began ${age} ago`,
    alert.suppressed,
  ];
  return (
    <li class="alert-row">
      <div class="alert-text">
        <b>{headline ?? alert.message}</b>
        <p>
          <Prose text={alert.advice} />
        </p>
        <details>
          <summary>{facts.filter(Boolean).join(" · ")} · labels and details</summary>
          {headline && <p class="code dim">{alert.message}</p>}
          <Annotations alert={alert} />
          <LabelButtons alert={alert} />
          <Evidence alert={alert} />
        </details>
        {silencing && (
          <SilenceForm
            labels={identifyingLabels(alert, rules, firing.value.alerts ?? [])}
            onDone={onSilenced}
          />
        )}
        {outcome && <OutcomeNote outcome={outcome} />}
      </div>
      <div class="alert-buttons">
        {runbook && (
          <a href={runbook} target="_blank" rel="noreferrer">
            Runbook
          </a>
        )}
        {diagnosis && <a href={diagnosis}>Diagnose</a>}
        <a href={chartUrl(alert)}>Chart</a>
        <a href={storyUrl(alert)}>Why</a>
        {mayAdminister.value && (
          <button type="button" aria-pressed={silencing} onClick={() => setSilencing(!silencing)}>
            Silence
          </button>
        )}
      </div>
    </li>
  );
}

/** Shows the annotations that do not repeat the advice or the message. */
function Annotations({ alert }: { alert: Alert }) {
  const isShown = (name: string, text: string) =>
    [alert.message, alert.advice].includes(text) ||
    (HEADING_ANNOTATIONS.includes(name) && webUrl(text) === runbookUrl(alert) && !!webUrl(text));
  const others = Object.entries(alert.annotations).filter(([name, text]) => !isShown(name, text));
  return (
    <>
      {others.map(([name, text]) => (
        <p key={name}>
          <span class="dim">{name}:</span>{" "}
          {webUrl(text) ? (
            <a href={webUrl(text)} target="_blank" rel="noreferrer">
              {text}
            </a>
          ) : (
            <Prose text={text} />
          )}
        </p>
      ))}
    </>
  );
}

function LabelButtons({ alert }: { alert: Alert }) {
  const narrow = (term: string) => {
    if (!currentFilter().includes(term))
      setParameter("filter", `${currentFilter()} ${term}`.trim());
  };
  const shown = Object.entries(alert.labels).filter(
    ([name, value]) => name !== "alertname" && !(name === "severity" && value === alert.severity),
  );
  return (
    <p class="alert-labels">
      {shown.map(([name, value]) => (
        <button
          key={name}
          type="button"
          title={`Show only alerts with ${name}=${value}`}
          onClick={() => narrow(matcher(name, value))}
        >
          {name}={value}
        </button>
      ))}
    </p>
  );
}

function Evidence({ alert }: { alert: Alert }) {
  const { trend, processes } = alert.evidence;
  const format = (value: number) => u.optional(value, (v) => u.inUnit(v, alert.unit ?? "none"));
  return (
    <>
      {trend.length > 0 && (
        <p>
          <span class="dim">trend:</span> {trend.map(format).join(" → ")}
        </p>
      )}
      {processes.map((process) => (
        <p class="code" key={process}>
          {process}
        </p>
      ))}
    </>
  );
}
