// What a job used over time, on each node and on each GPU.

import { useMemo } from "preact/hooks";
import { Prose } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { LivePanel, PanelBox } from "../../components/panels";
import type { Line } from "../../components/panels/types";
import { nodeUrl } from "../../dom";
import * as u from "../../units";
import { formatCpus, Usage } from "../workloads/parts";
import { gpuQuery } from "./gpu-query";
import { type Job, StateText } from "./parts";

const CHARTS = {
  cpus: { title: "CPUs in use", unit: "count", limit: "cpu_limit" },
  memory: { title: "Memory", unit: "bytes", limit: "memory_limit" },
} as const;

/** Stacks the usage of the nodes below the request of the whole job. */
export function Timeline({ job, of }: { job: Job; of: keyof typeof CHARTS }) {
  const { title, unit, limit } = CHARTS[of];
  const frame = useMemo(() => {
    const times = job.timeline[of].map((_, index) => job.start + (index + 1) * job.timeline.step);
    const common = { labels: {}, query: 0, unit };
    const lines: Line[] = job.nodes.map(({ node, timeline }) => ({
      ...common,
      name: node,
      values: timeline[of],
    }));
    if (job[limit] != null) {
      const values = times.map(() => job[limit]);
      lines.push({ ...common, name: "requested", values, dashed: true, unstacked: true });
    }
    return { times, lines };
  }, [job]);
  return (
    <PanelBox panel={{ title, stacked: true, queries: [] }} loaded={{ frame, warnings: [] }} />
  );
}

/** Draws the utilisation of each GPU from the history of the job's nodes. */
export function GpuTimeline({ job }: { job: Job }) {
  const gpus = job.gpu_usage ?? [];
  const panel = {
    title: gpus.some(({ shared }) => shared) ? "GPU utilisation by this job" : "GPU utilisation",
    queries: [{ expr: gpuQuery(job.id, gpus), legend: "{{instance}} GPU {{gpu}}" }],
    unit: "ratio",
    max: 1,
    width: 24,
  };
  const range = { from: Math.floor(job.start), to: Math.floor(job.end) };
  const nodes = [...new Set(gpus.map(({ node }) => node))].join(",");
  return <LivePanel panel={panel} scope={{ range, nodes, bindings: new Map() }} />;
}

/** Lists the nodes, worst outcome first. One on which the job ended at once has no usage. */
export function Nodes({ job }: { job: Job }) {
  const parts = new Map(job.launch?.parts?.map((part) => [part.node!, part]));
  const sampled = new Map(job.nodes.map((node) => [node.node, node]));
  const names = [...new Set([...parts.keys(), ...sampled.keys()])];
  if (!names.length) return null;

  const cells = (name: string) => {
    const [part, used] = [parts.get(name), sampled.get(name)];
    const state = used?.state ?? part!.state!;
    const outcome = state === part?.state ? part.outcome?.text : null;
    return [
      <a href={nodeUrl(name)}>{name}</a>,
      <StateText state={state} />,
      ...(job.launch ? [<Prose text={outcome ?? u.DASH} />] : []),
      <Usage used={used?.cpus} limit={used?.cpu_limit} format={formatCpus} />,
      <Usage used={used?.memory_peak} limit={used?.memory_limit} format={u.bytes} />,
      u.optional(used?.read, u.bytes),
      u.optional(used?.written, u.bytes),
      <span class={used?.oom_kills ? "warn" : ""}>{u.optional(used?.oom_kills, u.integer)}</span>,
    ];
  };
  // A phone has room for the outcome or for the usage, and only `peermon run` records an outcome.
  const usageColumn = (title: string) => (job.launch ? wideOnly(title) : title);
  const total = job.launch?.node_count ?? 0;
  return (
    <section class="panel" aria-label="Nodes">
      <h2>Nodes</h2>
      <DataTable
        columns={[
          "Node",
          "State",
          ...(job.launch ? [wrapped("Outcome")] : []),
          usageColumn("Mean CPUs"),
          usageColumn("Peak memory"),
          secondary("Read"),
          secondary("Written"),
          secondary("OOM kills"),
        ]}
        rows={names.map(cells)}
      />
      {names.length < total && (
        <p class="dim">
          Showing {names.length} of the job's {u.count(total, "node")}.
        </p>
      )}
    </section>
  );
}

const JOULES_PER_KWH = 3.6e6;

type Gpu = NonNullable<Job["gpu_usage"]>[number];
/** What only some drivers report. */
const ACTIVITY = [
  ["sm_active", "Multiprocessors"],
  ["tensor_active", "Tensor cores"],
  ["memory_active", "Bandwidth"],
] as const;

export function Gpus({ job }: { job: Job }) {
  const gpus = job.gpu_usage ?? [];
  const share = job.launch?.request?.gpu_share;
  const activity = ACTIVITY.filter(([field]) => gpus.some((gpu) => gpu[field] != null));
  const cells = (gpu: Gpu) => [
    <>
      <a href={nodeUrl(gpu.node)}>{gpu.node}</a> GPU {gpu.index}
    </>,
    u.optional(gpu.busy, u.percent),
    ...activity.map(([field]) => u.optional(gpu[field], u.percent)),
    <Usage used={gpu.memory_peak} limit={share || gpu.memory_total} format={u.bytes} />,
    u.optional(gpu.energy, (joules) => `${(joules / JOULES_PER_KWH).toFixed(3)} kWh`),
    gpu.shared ? "yes" : "no",
  ];
  return (
    <section class="panel" aria-label="GPUs">
      <h2>GPUs</h2>
      <DataTable
        columns={[
          wrapped("GPU"),
          numeric("Mean utilisation"),
          ...activity.map(([, title]) => secondary(title)),
          "Peak memory",
          secondary("Energy"),
          wideOnly("Shared with others"),
        ]}
        rows={gpus.map(cells)}
      />
    </section>
  );
}
