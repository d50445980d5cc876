// The query behind the chart of a job's GPUs.

import type { JobGpu } from "../../api/schema";

/** Returns PromQL for how busy a job kept each of its GPUs, with the labels `instance` and `gpu`. */
export function gpuQuery(id: string, gpus: JobGpu[]): string {
  const job = JSON.stringify(id);
  const groups = Map.groupBy(gpus, ({ node, shared }) => `${shared} ${node}`);
  const parts = [...groups.values()].map((group) => {
    const { node, shared } = group[0]!;
    const indices = group.map(({ index }) => index).join("|");
    const where = `instance=${JSON.stringify(node)},gpu=~"${indices}"`;
    const device = `peermon_gpu_device_busy_ratio{${where}}`;
    if (!shared) return device;

    // A holder has its own series only while the GPU has several processes.
    const own = `peermon_gpu_holder_busy_ratio{${where},kind="job",id=${job}}`;
    const others = `peermon_gpu_holder_procs{${where},id!=${job}}`;
    return `${own} or on (instance, gpu) (${device} unless on (instance, gpu) ${others})`;
  });
  return `max by (instance, gpu) (${parts.map((part) => `(${part})`).join(" or ")})`;
}
