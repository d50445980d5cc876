// How the pages of workloads and jobs show usage.

import { Bar } from "../../components";
import * as u from "../../units";

/** Usage above this multiple of a limit is more than an error of measurement. */
const EXCESS = 1.05;

type Amount = number | null | undefined;

/** Formats a number of CPUs as the daemon's advice does. */
export const formatCpus = (cpus: number) =>
  String(Number(cpus.toFixed(cpus < 0.1 ? 2 : cpus < 10 ? 1 : 0)));

/** An amount, and a gauge of its share of the limit if there is one. */
export function Usage(props: { used: Amount; limit: Amount; format: (v: number) => string }) {
  const { used, limit, format } = props;
  if (used == null || !limit) return <>{u.optional(used, format)}</>;
  return (
    <div class="usage">
      <span>
        {format(used)} <span class="dim">of {format(limit)}</span>
      </span>
      <Bar
        level={Math.min(used / limit, 1)}
        label={`${u.percent(used / limit)} of the limit`}
        trouble={used > limit * EXCESS ? "warning" : null}
      />
    </div>
  );
}
