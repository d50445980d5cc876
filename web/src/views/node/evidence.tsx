// The measurements, programs and events behind a node's diagnosis.

import * as u from "../../units";
import type { Explanation } from "./diagnosis";
import { workloadLabel } from "./processes";

type ResourceReport = Explanation["resources"][number];
type ProgramUsage = ResourceReport["processes"][number];

export function Evidence({ explanation }: { explanation: Explanation }) {
  const { time, resources, events } = explanation;
  return (
    <details>
      <summary>Evidence at {u.localTime(time)}</summary>
      <div class="scroll" tabIndex={0} role="group" aria-label="Evidence">
        <table class="plain evidence">
          <thead>
            <tr>
              <th scope="col">Signal</th>
              <th scope="col" class="number">
                Value
              </th>
              {["Usual", "Threshold"].map((title) => (
                <th key={title} scope="col" class="number wide-only">
                  {title}
                </th>
              ))}
              <th scope="col" class="wide-only">
                Saturated
              </th>
              <th scope="col">Programs and users</th>
            </tr>
          </thead>
          {resources.map((report) => (
            <ResourceRows key={report.resource} report={report} />
          ))}
        </table>
      </div>
      <TimedList entries={events} />
    </details>
  );
}

export function TimedList({ entries }: { entries: { time: number; message: string }[] }) {
  return (
    <ul>
      {entries.map(({ time, message }) => (
        <li key={`${time} ${message}`}>
          <span class="dim">{u.localTime(time)}</span> {message}
        </li>
      ))}
    </ul>
  );
}

function ResourceRows({ report }: { report: ResourceReport }) {
  const { saturated, signals, mount } = report;
  const period =
    saturated &&
    (saturated.until
      ? u.period(saturated.since, saturated.until)
      : `since ${u.localTime(saturated.since)}`);
  return (
    <tbody>
      {signals.map(({ name, value, usual, threshold }, index) => (
        <tr key={name}>
          <th scope="row">
            {name} {index === 0 && mount && <code>{mount}</code>}
          </th>
          <td class={value >= threshold ? "number warn" : "number"}>{u.percent(value)}</td>
          <td class="number wide-only">{u.optional(usual, u.percent)}</td>
          <td class="number wide-only">{u.percent(threshold)}</td>
          {index === 0 && (
            <>
              <td class="wide-only" rowSpan={signals.length}>
                {period ?? u.DASH}
              </td>
              <td class="wrap" rowSpan={signals.length}>
                <Consumers report={report} />
              </td>
            </>
          )}
        </tr>
      ))}
    </tbody>
  );
}

/** Lists who used a resource, and who waited for it. */
function Consumers({ report }: { report: ResourceReport }) {
  const { saturated, processes, users, unit, workloads = [], waiting = [] } = report;
  const amount = (usage: number) =>
    unit === "count" ? `${usage.toFixed(2)} CPUs` : u.inUnit(usage, unit);
  const list = (title: string, entries: string[]) =>
    entries.length > 0 && (
      <div>
        <span class="dim">{title}:</span> {entries.join(", ")}
      </div>
    );
  const waiter = (program: ProgramUsage) => {
    const processes = `${u.number(program.usage)} ${program.usage === 1 ? "process" : "processes"}`;
    return `${nameOf(program)} (${[processes, ...ownersOf(program)].join(", ")})`;
  };

  return (
    <>
      {processes.slice(0, saturated ? undefined : 1).map((program) => (
        <div key={program.pids[0]} title={`PID ${program.pids.join(", ")}`}>
          {nameOf(program)} {amount(program.usage)}{" "}
          <span class="dim">{ownersOf(program).join(", ")}</span>
        </div>
      ))}
      {list(
        "By workload",
        workloads.map(({ workload, usage }) => `${workloadLabel(workload)} ${amount(usage)}`),
      )}
      {list("By user", saturated ? users.map(({ user, usage }) => `${user} ${amount(usage)}`) : [])}
      {list("Waiting", waiting.map(waiter))}
    </>
  );
}

const nameOf = ({ command, pids }: ProgramUsage) => command ?? `PID ${pids[0]}`;

const ownersOf = ({ user, workload }: ProgramUsage) =>
  [user, workloadLabel(workload)].filter(Boolean);
