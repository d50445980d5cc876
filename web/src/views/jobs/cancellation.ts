// Cancels a job, and finds out what has become of it.

import type { Post } from "../../api/types";
import { isActive, type Job } from "./parts";

export interface Steps {
  /** Asks the daemons to cancel the job, whether it waits or runs. */
  cancel(): Promise<Post["jobs/cancel"]>;
  read(): Promise<Job>;
  pause(): Promise<void>;
}

export interface Result {
  /** Whether the job may still wait or run. */
  isDoubtful: boolean;
  text: string;
}

/** With a pause of a second, this covers the 10 s that processes have after SIGTERM. */
const ATTEMPTS_MAX = 16;

/**
 * Cancels the job that the user saw as `seen`. A job can be between two daemons when they are asked,
 * so they are asked until it has ended.
 */
export async function cancelJob(seen: Job, steps: Steps): Promise<Result> {
  for (let attempt = 1; ; attempt++) {
    const answer = await steps.cancel();
    if (answer.cancelled.includes(seen.id))
      return {
        isDoubtful: false,
        text: "The job was cancelled while it waited. It will not start.",
      };

    const job = await steps.read();
    const silent = Object.keys(answer.unanswered ?? {});
    // Only the daemon at which a job waited can say that its cancellation is saved.
    const isUnconfirmed = job.state === "cancelled" && !hasNodes(job) && silent.length > 0;
    if (!isActive(job.state) && !isUnconfirmed)
      return { isDoubtful: false, text: describeEnd(seen, job) };

    if (attempt === ATTEMPTS_MAX) {
      const reason =
        job.launch?.note ||
        (silent.length ? `no answer from ${silent.join(", ")}` : "no node has confirmed its end");
      return { isDoubtful: true, text: `The job may still wait or run: ${reason}.` };
    }
    await steps.pause();
  }
}

const hasNodes = ({ launch }: Job) => !!launch?.nodes || !!launch?.parts?.length;

function describeEnd(seen: Job, job: Job): string {
  if (job.state !== "cancelled") {
    const outcome = job.launch?.outcome?.text;
    return `The job ended before it could be cancelled: ${job.state}${outcome ? `, ${outcome}` : ""}.`;
  }
  if (!hasNodes(job)) return "The job was cancelled before it started.";
  return seen.state === "waiting"
    ? "The job had started in the meantime. It was cancelled, and its processes have ended."
    : "The job was cancelled, and its processes have ended.";
}
