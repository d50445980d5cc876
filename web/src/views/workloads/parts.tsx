// What the pages of workloads and jobs share.

import type { Get } from "../../api/types";
import { Bar } from "../../components";
import * as u from "../../units";

export type JobState = Get["jobs"]["jobs"][number]["state"];
type Amount = number | null | undefined;

type JobRequest = NonNullable<Get["jobs"]["shares"]>[number]["held"];

const STATE_CLASSES = {
  waiting: "",
  running: "ok",
  unknown: "warn",
  finished: "dim",
  failed: "warn",
  cancelled: "dim",
  lost: "warn",
};

export const JOB_STATES = Object.keys(STATE_CLASSES);

/** Formats a request as `peermon job` does: `1 GPU, 4 CPUs, 8.0 GiB`, or nothing. */
export const formatRequest = ({ gpus, cpus, memory }: JobRequest = {}) =>
  [gpus && u.count(gpus, "GPU"), cpus && u.count(cpus, "CPU"), memory && u.bytes(memory)]
    .filter(Boolean)
    .join(", ");

export const jobUrl = (id: string, user?: string) =>
  `#/jobs/${encodeURIComponent(id)}${user ? `?${new URLSearchParams({ user })}` : ""}`;

/** Formats how long a job has waited or run. Its silent node has not said. */
export const formatTime = (job: { state: JobState; start: number; end: number }): string =>
  job.state === "unknown" ? "–" : u.seconds(job.end - job.start);

/** Formats a number of CPUs as the daemon's advice does. */
export const formatCpus = (cpus: number) =>
  String(Number(cpus.toFixed(cpus < 0.1 ? 2 : cpus < 10 ? 1 : 0)));

export const StateText = ({ state }: { state: JobState }) => (
  <span class={STATE_CLASSES[state]}>{state}</span>
);

/** An amount, and a gauge of its share of the limit if there is one. */
export function Usage(props: { used: Amount; limit: Amount; format: (v: number) => string }) {
  const { used, limit, format } = props;
  if (used == null || !limit) return <>{u.optional(used, format)}</>;
  return (
    <div class="usage">
      <span>
        {format(used)} <span class="dim">of {format(limit)}</span>
      </span>
      <Bar level={Math.min(used / limit, 1)} label={`${u.percent(used / limit)} of the limit`} />
    </div>
  );
}
