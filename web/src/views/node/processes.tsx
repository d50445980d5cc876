// The processes panel: resource usage by process, user and GPU.

import type { ComponentChildren } from "preact";
import type { ProcessesResponse } from "../../api/types";
import { DataTable, numeric, secondary, wideOnly } from "../../components/data-table";
import * as u from "../../units";

/** Formats CPU usage as top(1) does, where 100 % is one CPU. */
const formatCpu = (v: number) => `${(v * 100).toFixed(v < 0.1 ? 1 : 0)} %`;

/** Returns the details that have no column of their own. */
function processTooltip(p: ProcessesResponse["processes"][number]): string {
  const threads = p.threads ? u.count(p.threads, "thread") : "";
  const since =
    typeof p.running_seconds === "number" ? `running for ${u.seconds(p.running_seconds)}` : "";
  return [p.state, threads, since, p.parent && `parent ${p.parent}`].filter(Boolean).join(", ");
}

/** Describes a process's workload as `peermon ps` does, such as `job 4711` or `container web`. */
export function workloadLabel(
  workload: ProcessesResponse["processes"][number]["workload"],
): string {
  if (!workload) return "";
  const id = /^[0-9a-f-]{32,}$/.test(workload.id) ? workload.id.slice(0, 12) : workload.id;
  return `${workload.kind} ${workload.kind === "job" ? id : (workload.name ?? id)}`;
}

export function Processes({
  response,
  title = "Processes and users",
  children,
}: {
  response: ProcessesResponse;
  title?: string;
  /** Controls beside the title. */
  children?: ComponentChildren;
}) {
  return (
    <section class="panel processes" aria-label={title}>
      <div class="panel-head">
        <h2>{title}</h2>
        <span class="dim">
          top consumers among {u.integer(response.tracked)} processes; 100 % = one CPU
        </span>
        {children}
      </div>
      <div class="columns-2">
        <DataTable
          columns={[
            "Process",
            "User",
            wideOnly("Workload"),
            numeric("CPU"),
            numeric("Memory"),
            secondary("Elapsed"),
            secondary("Reads"),
            secondary("Writes"),
          ]}
          rows={response.processes.map((p) => [
            <span title={processTooltip(p)}>
              {p.command ?? "hidden"} <span class="dim">{p.pid}</span>
            </span>,
            p.user ?? "hidden",
            workloadLabel(p.workload),
            u.optional(p.cpus, formatCpu),
            u.bytes(p.mem),
            u.optional(p.running_seconds, u.seconds),
            u.optional(p.read, u.rate),
            u.optional(p.written, u.rate),
          ])}
        />
        <div>
          <DataTable
            columns={["User", ...["Processes", "CPU", "Memory"].map(numeric)]}
            rows={response.users.map((usage) => [
              usage.user,
              u.integer(usage.processes),
              formatCpu(usage.cpus),
              u.bytes(usage.mem),
            ])}
          />
          <DataTable
            columns={["GPU", "Process", "User", numeric("Memory")]}
            rows={response.gpus.map((g) => [
              g.gpu,
              <>
                {g.command ?? "hidden"} <span class="dim">{g.pid}</span>
              </>,
              g.user ?? "hidden",
              u.optional(g.mem, u.bytes),
            ])}
          />
        </div>
      </div>
    </section>
  );
}
