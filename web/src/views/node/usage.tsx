// Who is using a node: its busiest workloads and processes.

import { useQuery } from "../../api/endpoints";
import { DataTable, numeric, wrapped } from "../../components/data-table";
import * as u from "../../units";
import { jobUrl } from "../jobs/parts";
import type { Reports } from "./reports";

const ROWS_MAX = 5;
const REFRESH_MS = 10_000;

export function Usage(props: { name: string; up: boolean; reports: Reports | null }) {
  const { data, loading } = useQuery(
    props.up ? "workloads" : null,
    { nodes: props.name },
    REFRESH_MS,
  );
  const workloads = data?.workloads.slice(0, ROWS_MAX) ?? [];
  const processes = props.reports?.processes?.processes.slice(0, ROWS_MAX) ?? [];
  const cpus = (value: number | null | undefined) => u.optional(value, (v) => v.toFixed(2));
  const amounts = ["CPUs", "Memory"].map(numeric);
  return (
    <section class="panel usage" aria-label="Who is using it">
      <h2>Who is using it now</h2>
      <DataTable
        columns={[wrapped("Workload"), "User", ...amounts]}
        rows={workloads.map(({ kind, id, name, user, ...usage }) => [
          <>
            {kind === "job" ? <a href={jobUrl(id)}>{name ?? id}</a> : (name ?? id)}{" "}
            <span class="dim">{kind === "job" && name ? `job ${id}` : kind}</span>
          </>,
          user ?? u.DASH,
          cpus(usage.cpus),
          u.optional(usage.memory, u.bytes),
        ])}
      />
      <DataTable
        columns={[wrapped("Process"), "User", ...amounts]}
        rows={processes.map((process) => [
          <>
            {process.command ?? "hidden"} <span class="dim">{process.pid}</span>
          </>,
          process.user ?? "hidden",
          cpus(process.cpus),
          u.bytes(process.mem),
        ])}
      />
      {workloads.length + processes.length === 0 && (
        <p class="dim">
          {loading || !props.reports
            ? "Loading…"
            : "Unknown. The node has not reported any processes."}
        </p>
      )}
    </section>
  );
}
