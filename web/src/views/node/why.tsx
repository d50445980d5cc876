// The panel that explains why a node is slow or has stopped, like `peermon why`.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { table } from "../../cluster/store";
import { Prose } from "../../components";
import { LARGE_CLUSTER, type Range, setParameters } from "../../components/history/api";
import type { Examined } from "../../components/panels/markers";
import { route } from "../../dom";
import * as u from "../../units";
import { compareUrl } from "../compare";
import { workloadLabel } from "./processes";

type ResourceReport = Explanation["resources"][number];
type Explanation = Get["why"];

const REFRESH_MS = 10_000;

/** A longer range takes long to search, and its worst moment seldom changes. */
const REFRESHED_SECONDS_MAX = 3600;

/** What the diagnosis shares with the charts below it. */
export const EXAMINED: Examined = {
  time: signal(null),
  choose: (time) => setParameters({ at: Math.round(time) }),
};

/** Returns the moment that the user has clicked, if any. */
export const chosenMoment = () => Number(route.value.query.get("at")) || null;

/** Examines the chosen moment, or else the worst one of `range`. */
export function Why({ name, range }: { name: string; range: Range }) {
  const at = chosenMoment();
  const isLive = !at && "last" in range && range.last <= REFRESHED_SECONDS_MAX;
  // The search for events reaches every node, so a large cluster is asked only on request.
  const large = table.nodes.size > LARGE_CLUSTER;
  const [requested, setRequested] = useState(false);
  const { data, error, loading, reload } = useQuery(
    large && !requested ? null : "why",
    at ? { node: name, at } : { node: name, ...range },
    isLive && !large ? REFRESH_MS : undefined,
  );
  const found = data && (data.outage || data.resources.some((report) => report.saturated));
  const time = data && (data.outage || (!data.is_now && (at || found))) ? data.time : null;
  useEffect(() => {
    EXAMINED.time.value = time;
    return () => {
      EXAMINED.time.value = null;
    };
  }, [time]);
  const explain = () => (requested ? reload() : setRequested(true));

  return (
    <section class="panel why" aria-label="Diagnosis">
      <div class="panel-head">
        <h2>
          Diagnosis{time && ` for ${u.localTime(time)}`}
          {!time && data?.is_now && found && " for now"}
        </h2>
        {at ? (
          <button type="button" onClick={() => setParameters({ at: null })}>
            Find the worst moment
          </button>
        ) : (
          <span class="dim">
            {time && "This is the worst moment in view. "}Click a chart to examine another time.
          </span>
        )}
        {large && (
          <button type="button" onClick={explain}>
            Examine this node
          </button>
        )}
      </div>
      {loading && <p class="dim">Examining this node…</p>}
      {error && (
        <p class="warn">
          Cannot examine this node: <Prose text={error} />
        </p>
      )}
      {data?.summary.map((line, index) => (
        <p key={index} class={found && index === 0 ? "warn" : ""}>
          <Prose text={line} />
        </p>
      ))}
      {data?.gap && (
        <p class="warn">
          The history is whole only since {u.localTime(data.gap.until)}, so this may be incomplete.
        </p>
      )}
      {!!data?.differences?.length && (
        <p>
          <a href={compareUrl({ node: name })}>Compare with similar nodes</a>
        </p>
      )}
      {data && <KernelWarnings explanation={data} />}
      {data && data.resources.length > 0 && <Evidence explanation={data} />}
    </section>
  );
}

function KernelWarnings({ explanation }: { explanation: Explanation }) {
  const { kernel_warnings: warnings, outage } = explanation;
  if (!warnings?.length) return null;
  return (
    <details open={!!outage}>
      <summary>Kernel warnings</summary>
      <ul>
        {warnings.map(({ time, message }) => (
          <li key={`${time} ${message}`}>
            <span class="dim">{u.localTime(time)}</span> {message}
          </li>
        ))}
      </ul>
    </details>
  );
}

function Evidence({ explanation }: { explanation: Explanation }) {
  const { time, resources, events } = explanation;
  return (
    <details>
      <summary>Evidence at {u.localTime(time)}</summary>
      <div class="scroll" tabIndex={0} role="group" aria-label="Evidence">
        <table class="plain">
          <thead>
            <tr>
              <th scope="col">Signal</th>
              {["Value", "Usual", "Threshold"].map((title) => (
                <th key={title} scope="col" class="number">
                  {title}
                </th>
              ))}
              <th scope="col">Saturated</th>
              <th scope="col">Programs and users</th>
            </tr>
          </thead>
          <tbody>
            {resources.map((report) => (
              <ResourceRows key={report.resource} report={report} />
            ))}
          </tbody>
        </table>
      </div>
      <ul>
        {events.map((event) => (
          <li key={`${event.time} ${event.message}`}>
            <span class="dim">{u.localTime(event.time)}</span> {event.message}
          </li>
        ))}
      </ul>
    </details>
  );
}

function ResourceRows({ report }: { report: ResourceReport }) {
  const { saturated, signals, processes, users, unit } = report;
  const amount = (usage: number) =>
    unit === "count" ? `${usage.toFixed(2)} CPUs` : u.inUnit(usage, unit);
  const period =
    saturated &&
    (saturated.until
      ? `${u.localTime(saturated.since)} to ${u.localTime(saturated.until)}`
      : `since ${u.localTime(saturated.since)}`);

  return (
    <>
      {signals.map(({ name, value, usual, threshold }, index) => (
        <tr key={name}>
          <th scope="row">{name}</th>
          <td class={value >= threshold ? "number warn" : "number"}>{u.percent(value)}</td>
          <td class="number">{u.optional(usual, u.percent)}</td>
          <td class="number">{u.percent(threshold)}</td>
          {index === 0 && <td rowSpan={signals.length}>{period ?? u.DASH}</td>}
          {index === 0 && (
            <td rowSpan={signals.length}>
              {processes.slice(0, saturated ? undefined : 1).map((program) => (
                <div key={program.pids[0]} title={`PID ${program.pids.join(", ")}`}>
                  {program.command ?? `PID ${program.pids[0]}`} {amount(program.usage)}{" "}
                  <span class="dim">
                    {[program.user, workloadLabel(program.workload)].filter(Boolean).join(", ")}
                  </span>
                </div>
              ))}
              {saturated && users.length > 0 && (
                <div class="dim">
                  By user: {users.map(({ user, usage }) => `${user} ${amount(usage)}`).join(", ")}
                </div>
              )}
            </td>
          )}
        </tr>
      ))}
    </>
  );
}
