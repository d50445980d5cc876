// What is wrong with a node, in one line for each problem. A line opens to show the details.

import { useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Alert, Get } from "../../api/types";
import { firing, runbookUrl } from "../../cluster/alerts";
import { LEVELS, type Problem, problemsOf } from "../../cluster/problems";
import { type Node, tick } from "../../cluster/store";
import { Prose, Status } from "../../components";
import { troubleClass } from "../../thresholds";
import * as u from "../../units";
import { matcher } from "../alerts/filter";

const POLL_INTERVAL_MS = 3_000;
/** More lines than this would push the charts off the first screen. */
const LISTED_FIRST = 4;

type Fault = Get["faults"]["faults"][number];
type Line = Problem & { fault?: Fault };

const EFFECTS: Record<Fault["effect"], string> = {
  record: "No effect on placement",
  device: "The device is not offered",
  degraded: "The node is degraded",
  avoid: "The node is avoided",
};

export function NodeProblems({ node }: { node: Node }) {
  void tick.value;
  const nodes = node.view.name;
  const { data, reload } = useQuery(node.up ? "faults" : null, { nodes }, POLL_INTERVAL_MS);
  const [showsAll, setShowsAll] = useState(false);
  const lines = withFaults(problemsOf(node), data?.faults ?? []);
  const { error } = firing.value;
  return (
    <section class="panel health" aria-label="Health">
      {lines.length === 0 && (
        <p class={node.up ? "ok" : "dim"}>
          {node.up ? "✓ No problems" : "The node is off, or its daemon was stopped."}
        </p>
      )}
      <ul>
        {lines.slice(0, showsAll ? undefined : LISTED_FIRST).map((line, index) => (
          <li key={line.alert?.id ?? line.fault?.id ?? `${line.kind} ${index}`}>
            <ProblemLine line={line} node={node} onChange={reload} />
          </li>
        ))}
      </ul>
      {lines.length > LISTED_FIRST && (
        <button type="button" class="link" onClick={() => setShowsAll(!showsAll)}>
          {showsAll ? "Show fewer" : `Show ${lines.length - LISTED_FIRST} more`}
        </button>
      )}
      {error && <p class="warn">Cannot load alerts, so problems may be missing.</p>}
    </section>
  );
}

/** Replaces the problems that only repeat a hardware fault with that fault. */
function withFaults(problems: Problem[], faults: Fault[]): Line[] {
  const repeats = ({ message, kind }: Problem, fault: Fault) =>
    message.includes(fault.reason) ||
    kind === "hardware probe failing" ||
    (kind === "GPU failed" && fault.component === "gpu");
  const ofFaults = faults.map(
    (fault): Line => ({
      kind: fault.kind,
      tag: fault.component,
      message: fault.reason,
      level: fault.acknowledged_by ? "info" : fault.effect === "record" ? "warning" : "critical",
      seconds: daemonTime() - fault.since,
      alert: problems.find((problem) => problem.alert && repeats(problem, fault))?.alert,
      fault,
    }),
  );
  const others = problems.filter((problem) => !faults.some((fault) => repeats(problem, fault)));
  return [...ofFaults, ...others].sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
}

function ProblemLine({ line, node, onChange }: { line: Line; node: Node; onChange: () => void }) {
  const { alert, fault, level, message } = line;
  const seconds = line.seconds ?? (alert && daemonTime() - alert.since);
  const heading = (
    <>
      <span class={`alert-tag ${level}`}>{level}</span>
      <span class={`problem-text ${troubleClass(level)}`}>
        <Prose text={message} />
        {!!seconds && <span class="dim"> for {u.seconds(Math.max(1, seconds))}</span>}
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
