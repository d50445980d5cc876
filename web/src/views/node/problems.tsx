// What is wrong with a node, in one line for each problem. A line opens to show the details.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Alert, Get } from "../../api/types";
import { firing, runbookUrl } from "../../cluster/alerts";
import type { Problem } from "../../cluster/problems";
import type { Node } from "../../cluster/store";
import { Prose, Status } from "../../components";
import { nodeUrl } from "../../dom";
import { troubleClass } from "../../thresholds";
import * as u from "../../units";
import { matcher } from "../alerts/filter";

const POLL_INTERVAL_MS = 3_000;
/** More lines than this would push the charts off the first screen. */
const LISTED_FIRST = 4;

type Fault = Get["faults"]["faults"][number];

const EFFECTS: Record<Fault["effect"], string> = {
  record: "No effect on placement",
  device: "The device is not offered",
  degraded: "The node is degraded",
  avoid: "The node is avoided",
};

/** What to do about a node that does not report. An alert may be late, silenced or disabled. */
const NEXT_STEPS = new Map([
  ["down", "Check its power, network and daemon."],
  ["stale", "Check the network link to its zone. The node may still be running."],
]);

export function NodeProblems({ node }: { node: Node }) {
  const params = { node: node.view.id };
  const { data, reload, ...status } = useQuery("problems", params, POLL_INTERVAL_MS);
  const [showsAll, setShowsAll] = useState(false);
  const lines = data?.problems ?? [];
  return (
    <section class="panel health" aria-label="Health">
      <Status {...status} />
      {data && lines.length === 0 && (
        <p class={node.up ? "ok" : "dim"}>
          {node.up ? "✓ No problems" : "The node is off, or its daemon was stopped."}
        </p>
      )}
      <ul>
        {lines.slice(0, showsAll ? undefined : LISTED_FIRST).map((line, index) => (
          <li key={line.fault?.id ?? line.alert?.id ?? `${line.kind} ${index}`}>
            <ProblemLine line={line} node={node} onChange={reload} />
            {NEXT_STEPS.has(line.kind) && (
              <p class="next-step">
                {NEXT_STEPS.get(line.kind)}{" "}
                <a href={`${nodeUrl(node.view.id)}?tab=processes`}>See what it ran last</a>
              </p>
            )}
          </li>
        ))}
      </ul>
      {lines.length > LISTED_FIRST && (
        <button type="button" class="link" onClick={() => setShowsAll(!showsAll)}>
          {showsAll ? "Show fewer" : `Show ${lines.length - LISTED_FIRST} more`}
        </button>
      )}
      {data?.warnings.map((warning) => (
        <p key={warning} class="dim">
          Note: <Prose text={warning} />.
        </p>
      ))}
    </section>
  );
}

function ProblemLine(props: { line: Problem; node: Node; onChange: () => void }) {
  const { line, node, onChange } = props;
  const { fault, severity, message, seconds } = line;
  const alert = firing.value.alerts?.find(({ id }) => id === line.alert?.id);
  const heading = (
    <>
      <span class={`alert-tag ${severity}`}>{severity}</span>
      <span class={`problem-text ${troubleClass(severity)}`}>
        <Prose text={message} />
        {!!seconds && <span class="dim"> for {u.seconds(Math.max(1, seconds))}</span>}
        {line.alert?.suppressed && <span class="dim"> ({line.alert.suppressed})</span>}
      </span>
    </>
  );
  if (!alert && !fault) return <p class="problem">{heading}</p>;
  return (
    <details>
      <summary class="problem">{heading}</summary>
      {fault && <FaultDetails fault={fault} node={node} onChange={onChange} />}
      {alert && <AlertDetails alert={alert} hasAdvice={!fault} />}
    </details>
  );
}

function FaultDetails(props: { fault: Fault; node: Node; onChange: () => void }) {
  const { device, evidence, next_step, acknowledged_by, effect, clears } = props.fault;
  const { run, busy, error } = useAction();
  const acknowledge = () =>
    run(() =>
      control("faults/acknowledge", { node: props.node.view.id, device }).then(props.onChange),
    );
  return (
    <div>
      {evidence && <p>Evidence: {evidence}</p>}
      <p>
        <Prose text={next_step} />
      </p>
      <p class="dim">
        {acknowledged_by ? `Acknowledged by ${acknowledged_by}` : EFFECTS[effect]}. It clears{" "}
        {clears}.{" "}
        {!acknowledged_by && mayAdminister.value && (
          <button type="button" disabled={busy} onClick={acknowledge}>
            Acknowledge {device}
          </button>
        )}
      </p>
      <Status loading={false} error={error} />
    </div>
  );
}

function AlertDetails({ alert, hasAdvice }: { alert: Alert; hasAdvice: boolean }) {
  const filter = matcher("alertname", alert.name);
  const runbook = runbookUrl(alert);
  const [process] = alert.evidence.processes;
  return (
    <div>
      {hasAdvice && alert.advice && (
        <p>
          <Prose text={alert.advice} />
        </p>
      )}
      <p class="dim">
        <a href={`#/alerts?${new URLSearchParams({ filter })}`}>Alert {alert.name}</a>
        {runbook && (
          <>
            {" · "}
            <a href={runbook} target="_blank" rel="noreferrer">
              Runbook
            </a>
          </>
        )}
        {process && ` · top process: ${process}`}
      </p>
    </div>
  );
}
