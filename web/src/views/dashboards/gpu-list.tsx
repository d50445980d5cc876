// The GPUs of the cluster: totals, and a row for each node with a cell for each GPU.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { add, collator } from "../../cluster/store";
import { Status, Unanswered } from "../../components";
import { Card, RatioCard } from "../../components/card";
import { DataTable, numeric, secondary, wideOnly } from "../../components/data-table";
import { type Gpu, GpuCells, hasFailed, memoryOf, usersOf } from "../../components/gpu-cells";
import { nodeUrl } from "../../dom";
import { THRESHOLDS, troubleAt, troubleClass } from "../../thresholds";
import * as u from "../../units";
import { jobUrl } from "../jobs/parts";

const COLUMNS = [
  "GPU",
  wideOnly("Model"),
  "State",
  numeric("Busy"),
  secondary("Multiprocessors"),
  secondary("Memory"),
  secondary("Temperature"),
  "User",
  "Workload",
  secondary("Free by"),
];
const POLL_INTERVAL_MS = 5_000;
const PAGE_NODES = 50;

export function GpuList({ nodes }: { nodes: string | undefined }) {
  const { data, ...status } = useQuery("gpus", { nodes: nodes ?? null }, POLL_INTERVAL_MS);
  const [limit, setLimit] = useState(PAGE_NODES);
  const rows = byNode(data?.gpus ?? []);
  const isComplete = Object.keys(data?.unanswered ?? {}).length === 0;
  return (
    <>
      {data && rows.length > 0 && (
        <Totals gpus={data.gpus} nodes={rows.length} isComplete={isComplete} />
      )}
      <section class="panel" aria-label="All GPUs">
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {data && isComplete && rows.length === 0 && <p class="dim">No node reports a GPU.</p>}
        <ul>
          {rows.slice(0, limit).map(([name, gpus]) => (
            <NodeRow key={name} name={name} gpus={gpus} />
          ))}
        </ul>
        {rows.length > limit && (
          <p class="dim more-rows">
            Showing {limit} of {u.integer(rows.length)} nodes.{" "}
            <button type="button" onClick={() => setLimit(limit + PAGE_NODES)}>
              Show more
            </button>
          </p>
        )}
      </section>
    </>
  );
}

/** Groups GPUs by node. Nodes with a failed GPU come first. */
function byNode(gpus: Gpu[]): [string, Gpu[]][] {
  const groups = new Map<string, Gpu[]>();
  for (const gpu of gpus) if (!groups.get(gpu.node)?.push(gpu)) groups.set(gpu.node, [gpu]);
  const urgency = (gpus: Gpu[]) => Number(gpus.some(hasFailed));
  return [...groups].sort((a, b) => urgency(b[1]) - urgency(a[1]) || collator.compare(a[0], b[0]));
}

function Totals({ gpus, nodes, isComplete }: { gpus: Gpu[]; nodes: number; isComplete: boolean }) {
  const inState = (...states: Gpu["state"][]) =>
    gpus.filter((gpu) => states.includes(gpu.state)).length;
  const sum = (field: "busy" | "power") => gpus.map((gpu) => gpu[field]).reduce(add, null);
  const bound = isComplete ? "" : "≥ ";
  const count = (value: number) => bound + u.integer(value);
  const [held, failed, other] = [
    inState("held"),
    inState("faulty", "lost"),
    inState("unavailable", "unknown"),
  ];
  const busy = sum("busy");
  const measured = gpus.filter((gpu) => gpu.busy != null).length;
  return (
    <div class="cards compact" role="group" aria-label="GPU totals">
      <Card title="Free" value={count(inState("free"))}>
        <p class="dim">
          of {count(gpus.length)} on {u.count(nodes, "node")}
        </p>
      </Card>
      <Card title="Busy" value={count(inState("busy"))} />
      <Card title="Held but idle" value={count(held)} trouble={held ? "warning" : null} />
      <Card title="Faulty or lost" value={count(failed)} trouble={failed ? "critical" : null} />
      {other > 0 && <Card title="Unavailable or unknown" value={count(other)} />}
      <RatioCard
        title="Mean utilisation"
        ratio={busy === null ? null : busy / measured}
        state="busy"
      />
      <Card title="Power" value={u.optional(sum("power"), (watts) => `${count(watts)} W`)} />
    </div>
  );
}

function NodeRow({ name, gpus }: { name: string; gpus: Gpu[] }) {
  const [open, setOpen] = useState(false);
  const models = new Set(gpus.flatMap((gpu) => gpu.model ?? []));
  const reasons = new Map(gpus.flatMap((gpu) => (gpu.reason ? [[gpu.reason, gpu] as const] : [])));
  return (
    <li class="gpu-node">
      <div>
        <a href={nodeUrl(name)}>{name}</a>
        <p class="dim">
          {[...models].join(", ")}{" "}
          <button
            type="button"
            class="link"
            aria-expanded={open}
            aria-label={`Details of ${name}`}
            onClick={() => setOpen(!open)}
          >
            Details
          </button>
        </p>
      </div>
      <GpuCells gpus={gpus} />
      {[...reasons].map(([reason, gpu]) => (
        <p key={reason} class={hasFailed(gpu) ? "severe" : gpu.shares?.length ? "warn" : "dim"}>
          {reason}
        </p>
      ))}
      {open && <DataTable columns={COLUMNS} rows={gpus.map(cells)} />}
    </li>
  );
}

function cells(gpu: Gpu) {
  return [
    gpu.index,
    gpu.model ?? u.DASH,
    gpu.state,
    u.optional(gpu.busy, u.percent),
    u.optional(gpu.sm_active, u.percent),
    memoryOf(gpu),
    <span class={troubleClass(troubleAt(gpu.temperature, THRESHOLDS.temperature))}>
      {u.optional(gpu.temperature, u.celsius)}
    </span>,
    usersOf(gpu) || u.DASH,
    <Workloads holders={gpu.holders} shares={gpu.shares} />,
    u.optional(gpu.free_by, u.localTime),
  ];
}

function Workloads({ holders, shares }: Pick<Gpu, "holders" | "shares">) {
  const shareOf = (id: string) => shares?.find(({ job }) => job === id)?.granted;
  const workloads = holders.flatMap((holder) => holder.workload ?? []);
  const distinct = [...new Map(workloads.map((w) => [`${w.kind} ${w.id}`, w])).values()];
  if (distinct.length === 0) return <>{holders[0]?.through ?? u.DASH}</>;
  return (
    <>
      {distinct.map(({ kind, id, name }, index) => (
        <>
          {index > 0 && ", "}
          {kind === "job" ? (
            <>
              <a href={jobUrl(id)}>job {id}</a>
              {shareOf(id) ? ` (${u.bytes(shareOf(id)!)})` : ""}
            </>
          ) : (
            `${kind} ${name ?? id.slice(0, 12)}`
          )}
        </>
      ))}
    </>
  );
}
