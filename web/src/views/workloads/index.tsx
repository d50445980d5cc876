// The Workloads view: what is running on all nodes, with its usage against its limits.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command, Empty, Status, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly } from "../../components/data-table";
import { nodeUrl, route, setQuery } from "../../dom";
import * as u from "../../units";
import { formatCpus, jobUrl, Usage } from "./parts";
import "./workloads.css";

type Workload = Get["workloads"]["workloads"][number];

const KINDS = {
  "": "All kinds",
  job: "Jobs",
  container: "Containers",
  vm: "Virtual machines",
  service: "Services",
  user: "Users",
};
const COLUMNS = [
  "Workload",
  wideOnly("Kind"),
  "CPUs",
  "Memory",
  "User",
  "Node",
  secondary("Reads"),
  secondary("Writes"),
  secondary("GPUs"),
  numeric("Problems"),
];
const POLL_INTERVAL_MS = 5_000;
/** More rows than this would make the page slow. */
const ROWS_MAX = 200;
/** Shorter stalls occur in healthy workloads. */
const STALL_MIN = 0.1;

export function Workloads() {
  const { query } = route.value;
  const kind = query.get("kind") ?? "";
  const filter = query.get("filter") ?? "";
  const { data, ...status } = useQuery("workloads", { kind: kind || null }, POLL_INTERVAL_MS);

  const matching = (data?.workloads ?? []).filter(({ id, name, user, node }) =>
    [id, name, user, node].some((text) => text?.includes(filter.trim())),
  );
  return (
    <section class="panel workloads" aria-label="Workloads">
      <h1>Workloads</h1>
      <div class="workloads-controls">
        <select
          aria-label="Kind"
          value={kind}
          onChange={(event) => setParameter("kind", event.currentTarget.value)}
        >
          {Object.entries(KINDS).map(([value, title]) => (
            <option value={value}>{title}</option>
          ))}
        </select>
        <input
          type="search"
          aria-label="Filter workloads"
          placeholder="Filter by name, user or node"
          value={filter}
          onInput={(event) => setParameter("filter", event.currentTarget.value)}
        />
      </div>
      <Status {...status} />
      <Unanswered nodes={data?.unanswered} />
      {!!data?.omitted && (
        <p class="warn">A limit leaves out {u.count(data.omitted, "workload")}.</p>
      )}
      {data && matching.length === 0 && <Empty title="No workload matches" />}
      <DataTable columns={COLUMNS} rows={matching.slice(0, ROWS_MAX).map(cells)} />
      {matching.length > ROWS_MAX && (
        <p class="dim">
          Showing the busiest {ROWS_MAX} of {matching.length}. Use the filter to find others.
        </p>
      )}
      <Command
        text={`peermon workloads${kind ? ` --kind ${kind}` : ""}`}
        description="for this list"
      />
    </section>
  );
}

function setParameter(name: string, value: string) {
  const query = new URLSearchParams(route.value.query);
  if (value) query.set(name, value);
  else query.delete(name);
  setQuery(query);
}

function cells(workload: Workload) {
  const { id, kind, name, node, user } = workload;
  return [
    kind === "job" ? (
      <>
        <a href={jobUrl(id)}>{id}</a> <span class="dim">{name}</span>
      </>
    ) : (
      <span title={id}>{name ?? id.replace(/^([0-9a-f-]{12})[0-9a-f-]{20,}$/, "$1")}</span>
    ),
    kind,
    <Usage used={workload.cpus} limit={workload.cpu_limit} format={formatCpus} />,
    <Usage used={workload.memory} limit={workload.memory_limit} format={u.bytes} />,
    user ?? u.DASH,
    <a href={nodeUrl(node)}>{node}</a>,
    u.optional(workload.read, u.rate),
    u.optional(workload.written, u.rate),
    u.optional(workload.gpus, u.integer),
    <span class="warn">{problems(workload).join(", ")}</span>,
  ];
}

function problems(workload: Workload): string[] {
  const stalls = {
    throttled: workload.throttled,
    "waits for CPU": workload.cpu_pressure,
    "waits for memory": workload.memory_pressure,
    "waits for I/O": workload.io_pressure,
  };
  return [
    ...(workload.healthy === false ? ["unhealthy"] : []),
    ...(workload.oom_kills ? [u.count(workload.oom_kills, "OOM kill")] : []),
    ...Object.entries(stalls)
      .filter(([, ratio]) => (ratio ?? 0) >= STALL_MIN)
      .map(([name, ratio]) => `${name} ${u.percent(ratio!)}`),
  ];
}
