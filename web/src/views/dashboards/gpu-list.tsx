// Every GPU of the cluster, with its state and who holds it.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command, Status, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { nodeUrl } from "../../dom";
import * as u from "../../units";
import { jobUrl } from "../workloads/parts";

type Gpu = Get["gpus"]["gpus"][number];

const COLUMNS = [
  "GPU",
  wideOnly("Model"),
  "State",
  numeric("Busy"),
  secondary("Memory"),
  secondary("Temperature"),
  "User",
  "Workload",
  wrapped("Problem"),
];
const STATE_CLASSES: Record<Gpu["state"], string> = {
  free: "ok",
  busy: "",
  held: "warn",
  unavailable: "dim",
  faulty: "warn",
  lost: "warn",
  unknown: "warn",
};
const POLL_INTERVAL_MS = 5_000;
/** A longer list starts with the GPUs that need attention. */
const IN_ORDER_MAX = 64;

export function GpuList({ nodes }: { nodes: string | undefined }) {
  const { data, ...status } = useQuery("gpus", { nodes: nodes ?? null }, POLL_INTERVAL_MS);
  const gpus = data?.gpus ?? [];
  const shown =
    gpus.length > IN_ORDER_MAX ? [...gpus].sort((a, b) => urgency(b) - urgency(a)) : gpus;

  return (
    <section class="panel" aria-label="All GPUs">
      <h2>All GPUs</h2>
      <Status {...status} />
      <Unanswered nodes={data?.unanswered} />
      {data && <p class="dim">{totals(gpus)}</p>}
      <DataTable columns={COLUMNS} rows={shown.map(cells)} />
      <Command text="peermon gpus" description="for this list" />
    </section>
  );
}

const urgency = (gpu: Gpu) => Number(STATE_CLASSES[gpu.state] === "warn");

function totals(gpus: Gpu[]): string {
  if (gpus.length === 0) return "No node reports a GPU.";
  const counts = Object.keys(STATE_CLASSES).flatMap((state) => {
    const count = gpus.filter((gpu) => gpu.state === state).length;
    return count > 0 ? [`${count} ${state}`] : [];
  });
  return `${u.count(gpus.length, "GPU")}: ${counts.join(", ")}`;
}

function cells(gpu: Gpu) {
  const users = new Set(gpu.holders.flatMap((holder) => holder.user ?? []));
  return [
    <>
      <a href={nodeUrl(gpu.node)}>{gpu.node}</a> {gpu.index}
    </>,
    gpu.model ?? u.DASH,
    <span class={STATE_CLASSES[gpu.state]}>
      {gpu.state}
      {gpu.idle_seconds != null && `, idle for ${u.seconds(gpu.idle_seconds)}`}
    </span>,
    u.optional(gpu.busy, u.percent),
    `${u.optional(gpu.mem_used, u.bytes)} of ${u.optional(gpu.mem_total, u.bytes)}`,
    u.optional(gpu.temperature, u.celsius),
    [...users].join(", ") || u.DASH,
    <Workloads holders={gpu.holders} />,
    gpu.reason,
  ];
}

function Workloads({ holders }: { holders: Gpu["holders"] }) {
  const workloads = holders.flatMap((holder) => holder.workload ?? []);
  const distinct = [...new Map(workloads.map((w) => [`${w.kind} ${w.id}`, w])).values()];
  if (distinct.length === 0) return <>{holders[0]?.through ?? u.DASH}</>;
  return (
    <>
      {distinct.map(({ kind, id, name }, index) => (
        <>
          {index > 0 && ", "}
          {kind === "job" ? (
            <a href={jobUrl(id)}>job {id}</a>
          ) : (
            `${kind} ${name ?? id.slice(0, 12)}`
          )}
        </>
      ))}
    </>
  );
}
