// Links to whoever accounts for a saturation.

import type { Culprit } from "../../api/schema";
import { jobUrl } from "../jobs/parts";

/** Links to the culprit's job, and to its node unless that is `here`. `urlOf` adds the time. */
export function CulpritLinks(props: {
  culprit: Culprit | null | undefined;
  here: string;
  urlOf: (node: string) => string;
}) {
  if (!props.culprit) return null;
  const { node, user, workload } = props.culprit;
  return (
    <>
      {node !== props.here && <a href={props.urlOf(node)}>Diagnose {node}</a>}
      {workload?.kind === "job" && (
        <a href={jobUrl(workload.id, workload.user ?? user ?? undefined)}>Job {workload.id}</a>
      )}
    </>
  );
}
