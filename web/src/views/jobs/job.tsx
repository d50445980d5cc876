// One job: why it waits or how it ended, its output file, advice, and usage against the request.

import type { ComponentChildren } from "preact";
import { query, useQuery } from "../../api/endpoints";
import { Command, Prose, Status, shellQuote, Unanswered } from "../../components";
import { nodeUrl } from "../../dom";
import * as u from "../../units";
import { compareUrl } from "../compare";
import { formatCpus, Usage } from "../workloads/parts";
import { Cancel } from "./cancel";
import { formatRequest, formatTime, type Job, jobUrl, StateText } from "./parts";
import { Gpus, GpuTimeline, Nodes, Timeline } from "./usage";
import { JobWhy } from "./why";

const POLL_INTERVAL_MS = 10_000;
const DIFFERENCES_MAX = 8;
/** The output files that are shown before the user asks for all. */
const FILES_MAX = 4;

export function JobPage({ id, user }: { id: string; user: string | null }) {
  const { data: job, ...status } = useQuery("jobs/report", { id, user }, POLL_INTERVAL_MS);
  const read = () => query("jobs/report", { id, user });
  return (
    <>
      <section class="panel" aria-label="Job">
        <h1 class="job-head">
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
        {job?.launch && <Cancel job={job} read={read} onDone={status.reload} />}
        <Command text={`peermon job ${shellQuote(id)}`} description="for this report" />
      </section>
      {job && hasRun(job) && <JobWhy key={job.state} job={job} user={user} />}
      {job && <Nodes job={job} />}
      {!!job?.gpu_usage?.length && <Gpus job={job} />}
      {!!job?.nodes.length && (
        <div class="panel-grid">
          <Timeline job={job} of="cpus" />
          <Timeline job={job} of="memory" />
          {!!job.gpu_usage?.length && <GpuTimeline job={job} />}
        </div>
      )}
    </>
  );
}

const isUnplaced = ({ launch, nodes }: Job) =>
  !!launch && !launch.nodes && !launch.parts?.length && !nodes.length;

const hasRun = (job: Job) => job.state !== "waiting" && !isUnplaced(job);

function Summary({ job }: { job: Job }) {
  return (
    <>
      {job.state !== "waiting" && (
        <p class="job-advice">
          <Prose text={job.advice} />
        </p>
      )}
      {job.differences?.slice(0, DIFFERENCES_MAX).map(({ summary }) => (
        <p class="warn">
          {summary} <a href={compareUrl({ job: job.id })}>Evidence</a>
        </p>
      ))}
      <dl class="job-facts">
        {Object.entries(facts(job))
          .filter(([, value]) => value != null && value !== "")
          .map(([name, value]) => (
            <div key={name}>
              <dt class="dim">{name}</dt>
              <dd>{value}</dd>
            </div>
          ))}
      </dl>
      {job.waiting && <Reason waiting={job.waiting} />}
      <Setbacks job={job} />
      <OutputFiles job={job} />
      {job.others.map(({ user, start }) => (
        <p class="dim">
          Another job with this ID, of <a href={jobUrl(job.id, user)}>{user}</a>, started at{" "}
          {u.localTime(start)}.
        </p>
      ))}
    </>
  );
}

function facts(job: Job): Record<string, ComponentChildren> {
  const { launch, waiting } = job;
  const outcome = job.state === launch?.state ? launch.outcome?.text : null;
  const isPlaced = !isUnplaced(job);
  const waited = launch && isPlaced ? launch.start! - launch.submitted! : 0;
  return {
    User: job.user && <a href={`#/jobs?${new URLSearchParams({ user: job.user })}`}>{job.user}</a>,
    State: <StateText state={job.state} />,
    "Place in the queue": waiting && <a href="#/jobs?state=waiting">{waiting.place}</a>,
    Outcome: outcome && outcome !== job.state ? <Prose text={outcome} /> : null,
    Status: waiting ? null : launch?.note,
    Nodes: launch?.nodes,
    Request: waiting?.needs || formatRequest(launch?.request),
    "Memory limit": memoryLimit(launch),
    [isPlaced ? "Start" : "Submitted"]: u.localTime(job.start),
    Waited: !isPlaced ? formatTime(job) : waited >= 1 ? u.seconds(waited) : null,
    Time: isPlaced ? formatTime(job) : null,
    "Time limit": launch?.terms?.time_limit ? u.seconds(launch.terms.time_limit) : null,
    "Room at the latest": waiting?.free_by ? u.localTime(waiting.free_by) : null,
    "Mean CPUs":
      job.cpus == null ? null : <Usage used={job.cpus} limit={job.cpu_limit} format={formatCpus} />,
    "Peak memory":
      job.memory_peak == null ? null : (
        <Usage used={job.memory_peak} limit={job.memory_limit} format={u.bytes} />
      ),
    GPUs: launch?.request?.gpu_share ? null : job.gpus,
    "OOM kills": job.oom_kills,
    Imbalance: job.imbalance == null ? null : u.percent(job.imbalance),
  };
}

/** Says whether the memory that a job of `peermon run` has asked for is also its limit. */
function memoryLimit(launch: Job["launch"]): string | null {
  const memory = launch?.request?.memory;
  if (!memory) return null;
  return launch.terms?.enforces_memory ? `killed above ${u.bytes(memory)}` : "not enforced";
}

function Reason({ waiting }: { waiting: NonNullable<Job["waiting"]> }) {
  const obstacles = waiting.obstacles ?? [];
  return (
    <section class="job-part" aria-label="Why it waits">
      <h2>Why it waits</h2>
      {waiting.is_blocked ? (
        <p class="warn">Too few nodes can take it now, and the end of other jobs will not help.</p>
      ) : (
        <p>
          Other jobs hold what it needs, or have their turn first.
          {obstacles.length > 0 && " These nodes would not take it even after those:"}
        </p>
      )}
      <NodeReasons reasons={obstacles.map(({ name, reason }) => [name, reason])} />
    </section>
  );
}

/** The nodes on which the job was tried, unless they are still among its obstacles. */
function Setbacks({ job }: { job: Job }) {
  const isObstacle = (node?: string) => job.waiting?.obstacles?.some(({ name }) => name === node);
  const setbacks = job.launch?.setbacks?.filter(({ node }) => !isObstacle(node)) ?? [];
  if (!setbacks.length) return null;
  return (
    <section class="job-part" aria-label="Failed starts">
      <h2>Failed starts</h2>
      <NodeReasons reasons={setbacks.map(({ node, reason }) => [node!, reason!])} />
    </section>
  );
}

function NodeReasons({ reasons }: { reasons: [node: string, reason: string][] }) {
  return (
    <ul>
      {reasons.map(([node, reason]) => (
        <li key={node}>
          <a href={nodeUrl(node)}>{node}</a>: <Prose text={reason} />
        </li>
      ))}
    </ul>
  );
}

function OutputFiles({ job }: { job: Job }) {
  const files = (job.launch?.parts ?? [])
    .filter(({ output }) => output)
    .map(({ node, output }) => (
      <p key={node}>
        <code>{output}</code> <span class="dim">on {node}</span>
      </p>
    ));
  if (!files.length) return null;
  return (
    <section class="job-part" aria-label="Output">
      <h2>Output</h2>
      {files.slice(0, FILES_MAX)}
      {files.length > FILES_MAX && (
        <details>
          <summary>{u.count(files.length - FILES_MAX, "more file")}</summary>
          {files.slice(FILES_MAX)}
        </details>
      )}
      <Command text={`peermon job logs -f ${shellQuote(job.id)}`} description="that prints it" />
    </section>
  );
}
