// The panels of each tab of a node. Panels without data are not shown.

import type { Panel } from "../../components/panels";
import { NEARLY_FULL, rate, TOO_HOT, TOTAL_LINE } from "../../components/panels/common";
import { MEMORY_TOTAL, MEMORY_USED } from "../../components/panels/gossip";

const SIZE = { width: 8, height: 6 };

/** A chart with a line for each named query. */
const lines = (title: string, queries: Record<string, string>, options: Partial<Panel> = {}) => ({
  title,
  queries: Object.entries(queries).map(([legend, expr]) => ({ expr, legend })),
  ...SIZE,
  ...options,
});

/** A chart with a line for each value of a label. */
const by = (label: string, title: string, expr: string, options: Partial<Panel> = {}) =>
  lines(title, { [`{{${label}}}`]: expr }, options);

const BYTE_RATE = { unit: "bytes/s" };
const RATIO = { unit: "ratio", max: 1 };
const CAPACITY = { ...RATIO, thresholds: NEARLY_FULL };

/** These use only values from gossip, which are available even for a node that cannot be queried. */
export const SUMMARY: Panel[] = [
  lines("CPU", { busy: "cpu.busy", "I/O wait": "cpu.iowait", steal: "cpu.steal" }, RATIO),
  lines(
    "Memory",
    { used: MEMORY_USED, "swap used": "swap.used", total: MEMORY_TOTAL },
    { unit: "bytes", overrides: [TOTAL_LINE] },
  ),
  lines("Load", { load: "load.1", running: "procs.running" }),
  lines("Network", { received: "net.rx.rate", sent: "net.tx.rate" }, { unit: "bytes/s" }),
  lines(
    "Pressure",
    { CPU: "pressure.cpu", memory: "pressure.memory", "I/O": "pressure.io" },
    { unit: "ratio", description: "Share of the time in which at least one task was stalled" },
  ),
  lines("Disk I/O", { "busiest disk": "disk.busy" }, RATIO),
  lines("Fullest file system", { used: "fs.used.max" }, CAPACITY),
  lines("GPUs", { busiest: "gpu.busy", memory: "gpu.mem.used" }, RATIO),
  lines("Temperature", { hottest: "temperature.max" }, { unit: "celsius", thresholds: TOO_HOT }),
];

const CPU_TIME = rate("node_cpu_seconds_total");
const IDLE_TIME = rate('node_cpu_seconds_total{mode=~"idle|iowait"}');
const memory = (name: string) => `node_memory_${name}_bytes`;

export const COMPUTE: Panel[] = [
  by(
    "mode",
    "CPU by mode",
    `sum by (mode) (${rate('node_cpu_seconds_total{mode!="idle"}')}) / scalar(sum(${CPU_TIME}))`,
    { ...RATIO, stacked: true, width: 12, height: 7 },
  ),
  by("cpu", "Each CPU", `1 - sum by (cpu) (${IDLE_TIME}) / sum by (cpu) (${CPU_TIME})`, {
    ...RATIO,
    type: "heatmap",
    width: 12,
    height: 7,
  }),
  lines(
    "Memory by use",
    {
      used: ["MemTotal", "MemFree", "Cached", "Buffers"].map(memory).join(" - "),
      cache: `${memory("Cached")} + ${memory("Buffers")}`,
      total: memory("MemTotal"),
    },
    { stacked: true, overrides: [{ ...TOTAL_LINE, unstacked: true }] },
  ),
  lines("Paging", {
    "major faults": rate("node_vmstat_pgmajfault"),
    "swapped in": rate("node_vmstat_pswpin"),
    "swapped out": rate("node_vmstat_pswpout"),
  }),
  lines("Scheduling", {
    "context switches": rate("node_context_switches_total"),
    forks: rate("node_forks_total"),
  }),
  by("gpu", "Each GPU", "peermon_gpu_device_busy_ratio", RATIO),
  by("gpu", "GPU multiprocessors with work", "peermon_gpu_sm_active_ratio", RATIO),
  by("gpu", "GPU memory", "peermon_gpu_device_mem_used_bytes"),
  by("gpu", "GPU power", "peermon_gpu_power_watts"),
  by("pool", "Memory pools of peermon", "peermon_memory_pool_used_bytes", { stacked: true }),
];

export const STORAGE: Panel[] = [
  by("device", "Reads by disk", rate("node_disk_read_bytes_total"), BYTE_RATE),
  by("device", "Writes by disk", rate("node_disk_written_bytes_total"), BYTE_RATE),
  by("device", "Time busy", "peermon_disk_device_busy_ratio", RATIO),
  by("device", "Latency", "peermon_disk_latency_seconds"),
  by("mountpoint", "Space used", "peermon_filesystem_used_ratio", CAPACITY),
  by("mountpoint", "Inodes used", "peermon_filesystem_inodes_used_ratio", CAPACITY),
];

const bothWays = (counter: string) =>
  ["receive", "transmit"].map((way) => rate(`node_network_${way}_${counter}_total`)).join(" + ");

export const NETWORK: Panel[] = [
  by("device", "Received by interface", rate("node_network_receive_bytes_total"), BYTE_RATE),
  by("device", "Sent by interface", rate("node_network_transmit_bytes_total"), BYTE_RATE),
  by("device", "Drops and errors", `${bothWays("drop")} + ${bothWays("errs")}`),
  lines("TCP connections", { established: "node_netstat_Tcp_CurrEstab" }),
  lines("TCP retransmissions", { "of sent segments": "peermon_tcp_retransmits_ratio" }),
];

const STACKED = { stacked: true, width: 12, height: 7 };
const WORKLOAD = "{{kind}} {{id}}";

export const USAGE: Panel[] = [
  by("user", "CPUs by user", "peermon_user_cpus", STACKED),
  by("user", "Memory by user", "peermon_user_memory_bytes", STACKED),
  lines(
    "CPUs by workload",
    { [WORKLOAD]: rate("peermon_workload_cpu_seconds_total") },
    { ...STACKED, unit: "count" },
  ),
  lines("Memory by workload", { [WORKLOAD]: "peermon_workload_memory_bytes" }, STACKED),
];
