// One job: advice, usage against the request, timelines and nodes.

import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Get } from "../../api/types";
import { Command, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, secondary } from "../../components/data-table";
import { PanelBox } from "../../components/panels";
import type { Line } from "../../components/panels/types";
import { nodeUrl } from "../../dom";
import * as u from "../../units";
import { compareUrl } from "../compare";
import { formatCpus, formatRequest, formatTime, jobUrl, StateText, Usage } from "./parts";

type Job = Get["jobs/report"];

const POLL_INTERVAL_MS = 10_000;
const DIFFERENCES_MAX = 8;
const CHARTS = {
  cpus: { title: "CPUs in use", unit: "count", limit: "cpu_limit" },
  memory: { title: "Memory", unit: "bytes", limit: "memory_limit" },
} as const;

export function JobPage({ id, user }: { id: string; user: string | null }) {
  const { data: job, ...status } = useQuery("jobs/report", { id, user }, POLL_INTERVAL_MS);
  return (
    <>
      <section class="panel" aria-label="Job">
        <h1>
          <a href="#/jobs">Jobs</a> / {id} <span class="dim">{job?.name}</span>
        </h1>
        <Status {...status} />
        <Unanswered nodes={job?.unanswered} />
        {job?.warnings.map((warning) => (
          <p class="warn">
            <Prose text={warning} />
          </p>
        ))}
        {job && <Summary job={job} />}
        {job?.launch && <Cancel job={job} onDone={status.reload} />}
        <Command text={`peermon job ${shellQuote(id)}`} description="for this report" />
      </section>
      {!!job?.nodes.length && (
        <>
          <div class="panel-grid">
            <Timeline job={job} of="cpus" />
            <Timeline job={job} of="memory" />
          </div>
          {!!job.gpu_usage?.length && <Gpus job={job} />}
          <Nodes job={job} />
        </>
      )}
    </>
  );
}

/** Only an admin can cancel here, because the browser does not know the user's account. */
function Cancel({ job, onDone }: { job: Job; onDone: () => void }) {
  const { busy, error, run } = useAction();
  const [isAsked, setAsked] = useState(false);
  if (!["waiting", "running", "unknown"].includes(job.state)) return null;
  const cancel = async () => {
    if (!confirm(`Cancel job ${job.id} of ${job.user}?`)) return;
    if (!(await run(() => control("jobs/cancel", { ids: [job.id], running: true })))) return;
    setAsked(true);
    onDone();
  };
  return (
    <>
      {mayAdminister.value && (
        <p>
          <button type="button" disabled={busy} onClick={cancel}>
            Cancel job
          </button>
        </p>
      )}
      {isAsked && (
        <p class="warn">
          The job is not cancelled until its state says so. If that takes over 15 s, try again.
        </p>
      )}
      <Status loading={false} error={error} />
      <Command text={`peermon job cancel ${job.id}`} description="that cancels this job" />
    </>
  );
}

/** What stops the job, and what became of it on each node. */
function Reasons({ job }: { job: Job }) {
  const { launch, waiting } = job;
  const obstacles = waiting?.obstacles ?? [];
  const parts = (launch?.node_count ?? 0) > 1 ? (launch?.parts ?? []) : [];
  const setbacks = (launch?.setbacks ?? []).filter(
    ({ node }) => !obstacles.some(({ name }) => name === node),
  );
  const rows = [
    ...obstacles.map(({ name, reason }) => [name, reason]),
    ...parts.map(({ node, state, outcome }) => [node, outcome?.text ?? state]),
    ...setbacks.map(({ node, reason }) => [node, `not started: ${reason}`]),
  ];
  if (!rows.length) return null;
  return (
    <ul class="job-reasons" aria-label="Status on each node">
      {rows.map(([node = "", text]) => (
        <li>
          <a href={nodeUrl(node)}>{node}</a>: {text}
        </li>
      ))}
    </ul>
  );
}

function Summary({ job }: { job: Job }) {
  const { launch } = job;
  const facts: Record<string, ComponentChildren> = {
    User: job.user,
    State: <StateText state={job.state} />,
    Outcome: job.state === launch?.state ? launch.outcome?.text : null,
    Status: job.waiting?.detail ?? launch?.note,
    Nodes: launch?.nodes,
    Request: formatRequest(launch?.request),
    Start: u.localTime(job.start),
    Time: formatTime(job),
    "Mean CPUs": <Usage used={job.cpus} limit={job.cpu_limit} format={formatCpus} />,
    "Peak memory": <Usage used={job.memory_peak} limit={job.memory_limit} format={u.bytes} />,
    GPUs: job.gpus,
    "OOM kills": job.oom_kills,
    Imbalance: job.imbalance == null ? null : u.percent(job.imbalance),
    "Failed on": launch?.failed
      ? `${launch.failed} of ${u.count(launch.node_count ?? 0, "node")}`
      : null,
  };
  return (
    <>
      <p class="job-advice">
        <Prose text={job.advice} />
      </p>
      {job.differences?.slice(0, DIFFERENCES_MAX).map(({ summary }) => (
        <p class="warn">
          {summary} <a href={compareUrl({ job: job.id })}>Evidence</a>
        </p>
      ))}
      <dl>
        {Object.entries(facts)
          .filter(([, value]) => value != null && value !== "")
          .map(([name, value]) => (
            <div key={name}>
              <dt class="dim">{name}</dt>
              <dd>{value}</dd>
            </div>
          ))}
      </dl>
      <Reasons job={job} />
      {job.others.map(({ user, start }) => (
        <p class="dim">
          Another job with this ID, of <a href={jobUrl(job.id, user)}>{user}</a>, started at{" "}
          {u.localTime(start)}.
        </p>
      ))}
    </>
  );
}

/** Stacks the usage of the nodes below the request of the whole job. */
function Timeline({ job, of }: { job: Job; of: keyof typeof CHARTS }) {
  const { title, unit, limit } = CHARTS[of];
  const frame = useMemo(() => {
    const times = job.timeline[of].map((_, index) => job.start + (index + 1) * job.timeline.step);
    const common = { labels: {}, query: 0, unit };
    const lines: Line[] = job.nodes.map(({ node, timeline }) => ({
      ...common,
      name: node,
      values: timeline[of],
    }));
    if (job[limit] != null) {
      const values = times.map(() => job[limit]);
      lines.push({ ...common, name: "requested", values, dashed: true, unstacked: true });
    }
    return { times, lines };
  }, [job]);
  return (
    <PanelBox panel={{ title, stacked: true, queries: [] }} loaded={{ frame, warnings: [] }} />
  );
}

function Nodes({ job }: { job: Job }) {
  return (
    <section class="panel" aria-label="Nodes">
      <h2>Nodes</h2>
      <DataTable
        columns={[
          "Node",
          "State",
          "Mean CPUs",
          "Peak memory",
          secondary("Read"),
          secondary("Written"),
          numeric("OOM kills"),
        ]}
        rows={job.nodes.map((node) => [
          <a href={nodeUrl(node.node)}>{node.node}</a>,
          <StateText state={node.state} />,
          <Usage used={node.cpus} limit={node.cpu_limit} format={formatCpus} />,
          <Usage used={node.memory_peak} limit={node.memory_limit} format={u.bytes} />,
          u.optional(node.read, u.bytes),
          u.optional(node.written, u.bytes),
          <span class={node.oom_kills ? "warn" : ""}>{u.optional(node.oom_kills, u.integer)}</span>,
        ])}
      />
    </section>
  );
}

function Gpus({ job }: { job: Job }) {
  return (
    <section class="panel job-gpus" aria-label="GPUs">
      <h2>GPUs</h2>
      <DataTable
        columns={["GPU", numeric("Mean utilisation"), "Peak memory", "Shared with others"]}
        rows={job.gpu_usage?.map((gpu) => [
          <>
            <a href={nodeUrl(gpu.node)}>{gpu.node}</a> GPU {gpu.index}
          </>,
          u.optional(gpu.busy, u.percent),
          <Usage used={gpu.memory_peak} limit={gpu.memory_total} format={u.bytes} />,
          gpu.shared ? "yes" : "no",
        ])}
      />
    </section>
  );
}
