// The dashboards that every cluster has.

import { useQuery } from "../../api/endpoints";
import { NodesField } from "../../components/history/parts";
import type { Dashboard, Panel } from "../../components/panels";
import {
  chart,
  NEARLY_FULL,
  PORT_PANELS,
  rate,
  TOO_HOT,
  TOTAL_LINE,
} from "../../components/panels/common";
import { DashboardView } from "../../components/panels/dashboard";
import { route } from "../../dom";
import { GpuList } from "./gpu-list";

const ANY_IS_BAD = [{ from: 1, colour: "red" }];

const stat = (title: string, expr: string, options: Partial<Panel> = {}) =>
  chart(title, expr, { type: "stat", width: 4, height: 2, ...options });
const heatMap = (title: string, expr: string, options: Partial<Panel> = {}) =>
  chart(title, expr, { type: "heatmap", ...options });

const BUSY_CPUS = "sum(cpu.busy * cpu.threads)";
const NODES_UP = 'sum(up{job="node"})';
/** The second term gives 0, instead of no data, if all nodes are ephemeral. */
const NODES_DOWN = `sum(1 - up{job="node",ephemeral!="true"}) or 0 * ${NODES_UP}`;

const CLUSTER: Dashboard = {
  title: "Cluster",
  rows: [
    {
      panels: [
        stat("Nodes up", NODES_UP),
        stat("Nodes down", NODES_DOWN, {
          description: "Ephemeral nodes that are off are not counted",
          thresholds: ANY_IS_BAD,
        }),
        stat("CPUs", "sum(cpu.threads)"),
        stat("Busy CPUs", BUSY_CPUS, { unit: "none", decimals: 0 }),
        stat("Memory", "sum(mem.total)"),
        stat("Available memory", "sum(mem.available)"),
        {
          title: "CPUs in use",
          unit: "none",
          queries: [
            { expr: BUSY_CPUS, legend: "busy" },
            { expr: "sum(load.1)", legend: "load" },
            { expr: "sum(cpu.threads)", legend: "total" },
          ],
          overrides: [TOTAL_LINE],
        },
        heatMap("CPU by node", "cpu.busy"),
        {
          title: "Memory in use",
          queries: [
            { expr: "sum(mem.total - mem.available)", legend: "used" },
            { expr: "sum(mem.total)", legend: "total" },
          ],
          overrides: [TOTAL_LINE],
        },
        heatMap("Memory by node", "1 - mem.available / mem.total", {
          unit: "ratio",
          thresholds: NEARLY_FULL,
        }),
        {
          title: "Network",
          queries: [
            { expr: "sum(net.rx.rate)", legend: "received" },
            { expr: "sum(net.tx.rate)", legend: "sent" },
          ],
          overrides: [{ series: "sent", negative: true }],
        },
        heatMap("I/O pressure by node", "pressure.io"),
      ],
    },
  ],
};

const gpu = (metric: string) => ({ expr: metric, legend: "{{instance}} GPU {{gpu}}" });
const GPU_BUSY = "peermon_gpu_device_busy_ratio";
const GPU_MEMORY = "peermon_gpu_device_mem_used_bytes / peermon_gpu_device_mem_total_bytes";

const GPUS: Dashboard = {
  title: "GPUs",
  rows: [
    {
      panels: [
        { title: "Utilisation", type: "heatmap", queries: [gpu(GPU_BUSY)] },
        { title: "Memory in use", type: "heatmap", unit: "ratio", queries: [gpu(GPU_MEMORY)] },
        {
          title: "Temperature",
          thresholds: TOO_HOT,
          queries: [gpu("peermon_gpu_temperature_celsius")],
        },
        { title: "Power", stacked: true, queries: [gpu("peermon_gpu_power_watts")] },
        { title: "Multiprocessors with work", queries: [gpu("peermon_gpu_sm_active_ratio")] },
        chart("Busiest GPU of each node", "gpu.busy"),
      ],
    },
  ],
};

const mount = (expr: string) => ({ expr, legend: "{{instance}} {{mountpoint}}" });
const FREE = "node_filesystem_avail_bytes";

const STORAGE: Dashboard = {
  title: "Storage",
  rows: [
    {
      panels: [
        {
          title: "Fullest file systems",
          type: "bars",
          thresholds: NEARLY_FULL,
          queries: [mount("sort_desc(topk(20, peermon_filesystem_used_ratio))")],
        },
        chart("Fullest file system of each node", "fs.used.max", {
          max: 1,
          thresholds: NEARLY_FULL,
        }),
        {
          title: "Throughput",
          unit: "bytes/s",
          queries: [
            { expr: `sum(${rate("node_disk_read_bytes_total")})`, legend: "read" },
            { expr: `sum(${rate("node_disk_written_bytes_total")})`, legend: "written" },
          ],
          overrides: [{ series: "written", negative: true }],
        },
        heatMap("Busiest disk of each node", "disk.busy"),
        chart("Slowest disk of each node", "max by (instance) (peermon_disk_latency_seconds)"),
        {
          title: "Time until full",
          description: "The file systems that fill first, at their rate in the last six hours",
          type: "bars",
          unit: "seconds",
          queries: [mount(`sort(bottomk(20, ${FREE} / (-deriv(${FREE}[6h]) > 0)))`)],
        },
      ],
    },
  ],
};

const port = (expr: string) => ({ expr, legend: "{{instance}} {{port}}" });
const perSwitch = (...counters: string[]) =>
  counters.map((counter) => ({
    expr: `sum by (instance) (${rate(counter)})`,
    legend: `{{instance}} ${counter.includes(".rx.") ? "received" : "sent"}`,
  }));

const SWITCHES: Dashboard = {
  title: "Switches",
  rows: [
    {
      panels: [
        {
          title: "Traffic",
          unit: "bits/s",
          scale: 8,
          queries: perSwitch("port.rx.bytes", "port.tx.bytes"),
          overrides: [{ series: "/ sent$/", negative: true }],
        },
        {
          title: "Busiest ports",
          description: "The busier direction, as a part of the port's speed",
          type: "bars",
          unit: "ratio",
          queries: [
            port(
              `sort_desc(topk(20, (${rate("port.rx.bytes")} > ${rate("port.tx.bytes")}` +
                ` or ${rate("port.tx.bytes")}) / (port.speed > 0)))`,
            ),
          ],
        },
        ...PORT_PANELS,
        { title: "Errors", queries: perSwitch("port.rx.errors", "port.tx.errors") },
        { title: "Drops", queries: perSwitch("port.rx.drops", "port.tx.drops") },
      ],
    },
  ],
};

export const ClusterPage = () => <BuiltIn dashboard={CLUSTER} />;
export const GpuPage = () => <BuiltIn dashboard={GPUS} />;
export const StoragePage = () => <BuiltIn dashboard={STORAGE} />;
export const SwitchPage = () => <BuiltIn dashboard={SWITCHES} />;

function BuiltIn({ dashboard }: { dashboard: Dashboard }) {
  const nodes = route.value.query.get("nodes") || undefined;
  const controls = (
    <>
      <h1>{dashboard.title}</h1>
      <NodesField />
    </>
  );
  return (
    <DashboardView dashboard={dashboard} nodes={nodes} controls={controls} marksEvents>
      {dashboard === SWITCHES && <NoSwitches />}
      {dashboard === GPUS && <GpuList nodes={nodes} />}
    </DashboardView>
  );
}

/** Explains the empty panels of a cluster that polls no switch. */
function NoSwitches() {
  const { data } = useQuery("targets");
  if (!data || data.targets.some(({ ports_total }) => ports_total > 0)) return null;
  return (
    <p class="panel no-switches">
      No switch is being polled. To add one over SNMP, see <code>peermon source add --help</code>.
    </p>
  );
}
