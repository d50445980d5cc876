// What the pages of jobs share.

import type { Get } from "../../api/types";
import * as u from "../../units";

export type Job = Get["jobs/report"];
export type JobState = Job["state"];

type JobRequest = NonNullable<Get["jobs"]["shares"]>[number]["held"];

const STATE_CLASSES: Record<JobState, string> = {
  waiting: "",
  running: "ok",
  unknown: "warn",
  finished: "dim",
  failed: "warn",
  cancelled: "dim",
  lost: "warn",
};

export const JOB_STATES = Object.keys(STATE_CLASSES);

/** Returns whether a job may still wait or run. */
export const isActive = (state: JobState) => ["waiting", "running", "unknown"].includes(state);

/** Formats a request as `peermon job` does: `1 GPU, 4 CPUs, 8.0 GiB`, or nothing. */
export const formatRequest = ({ gpus, gpu_share, cpus, memory }: JobRequest = {}) =>
  [
    gpus && u.count(gpus, "GPU"),
    gpu_share && `${u.bytes(gpu_share)} GPU share`,
    cpus && u.count(cpus, "CPU"),
    memory && u.bytes(memory),
  ]
    .filter(Boolean)
    .join(", ");

export const jobUrl = (id: string, user?: string) =>
  `#/jobs/${encodeURIComponent(id)}${user ? `?${new URLSearchParams({ user })}` : ""}`;

/** Formats how long a job has waited or run. Its silent node has not said. */
export const formatTime = (job: { state: JobState; start: number; end: number }): string =>
  job.state === "unknown" ? u.DASH : u.seconds(job.end - job.start);

export const StateText = ({ state }: { state: JobState }) => (
  <span class={STATE_CLASSES[state]}>{state}</span>
);
