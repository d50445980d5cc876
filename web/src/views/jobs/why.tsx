// What slowed or killed a job, like `peermon why JOB`.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Prose, Unanswered } from "../../components";
import * as u from "../../units";
import { CulpritLinks } from "../node/culprit";
import { momentUrl, periodUrl, withinOutage } from "../node/moment";
import { isActive, type Job } from "./parts";

type Cause = Get["jobs/why"]["causes"][number];

/** The answer reads the history of all the job's nodes, and changes slowly. */
const REFRESH_MS = 60_000;

export function JobWhy({ job, user }: { job: Job; user: string | null }) {
  const interval = isActive(job.state) ? REFRESH_MS : undefined;
  const { data, error, loading } = useQuery("jobs/why", { id: job.id, user }, interval);
  // Two nodes can have a cause with the same text.
  const unlisted = [...(data?.causes ?? [])];
  const takeCause = (text: string) => {
    const index = unlisted.findIndex((cause) => cause.text === text);
    return index < 0 ? undefined : unlisted.splice(index, 1)[0];
  };

  return (
    <section class="panel why job-why" aria-label="Diagnosis">
      <h2>Diagnosis</h2>
      {loading && <p class="dim">Examining this job…</p>}
      {error && (
        <p class="warn">
          Cannot examine this job: <Prose text={error} />
        </p>
      )}
      <ul>
        {data?.summary.map((text, index) => (
          <Paragraph key={index} text={text} cause={takeCause(text)} />
        ))}
      </ul>
      {data?.gap && (
        <p class="warn">
          The history is whole only since {u.localTime(data.gap.until)}, so this may be incomplete.
        </p>
      )}
      <Unanswered nodes={data?.unanswered} />
    </section>
  );
}

function Paragraph({ text, cause }: { text: string; cause: Cause | undefined }) {
  return (
    <li class={cause && cause.kind !== "job_itself" ? "job-cause" : ""}>
      <p>
        <Prose text={text} />
      </p>
      {cause && (
        <p class="why-links">
          <span class="dim">{u.period(cause.since, cause.until)}</span>
          <a href={causeUrl(cause, cause.node)}>Diagnose {cause.node}</a>
          <CulpritLinks
            culprit={cause.culprit}
            here={cause.node}
            urlOf={(node) => causeUrl(cause, node)}
          />
        </p>
      )}
    </li>
  );
}

/** Returns the diagnosis of `node` for the time of a cause. */
function causeUrl({ kind, since, until }: Cause, node: string): string {
  if (kind === "crash") return momentUrl(node, withinOutage(since));
  if (kind === "out_of_memory" || since === until) return momentUrl(node, until);
  return periodUrl(node, since, until);
}
