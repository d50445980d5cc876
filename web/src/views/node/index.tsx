// The node view: health, charts, system information and claims.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { errorMessage } from "../../api/client";
import { query, useQuery } from "../../api/endpoints";
import { type Chart, ChartView, type ChartData, type Zoom } from "../../components/charts";
import { nodeUrl, route } from "../../dom";
import { Health } from "./health";
import { currentRange } from "../../components/history/api";
import { NodeHistory } from "./history";
import { RangePicker } from "../../components/history/parts";
import { Why } from "./why";
import { connection, streamCount } from "../../cluster/live";
import { Devices } from "./devices";
import { Age, Command, Empty, StateMark, Status, shellQuote } from "../../components";
import { type Node, isBest, table, tick } from "../../cluster/store";
import * as u from "../../units";
import { Processes } from "./processes";
import { type Reports, staleSeconds, useReports } from "./reports";
import { NoNodes } from "../../components/no-nodes";
import type { SeriesResponse } from "../../api/types";

/** The length of the live charts. Longer ranges come from stored history. */
const LIVE_SECONDS = 120;
const CLAIMS_MS = 2_000;

export function NodePage() {
  void tick.value;
  const nameOrId = route.value.param;
  const nodes = table.list();
  if (nodes.length === 0) return <NoNodes />;

  const node =
    table.nodes.get(nameOrId) ??
    only(
      nodes.filter(
        (n) => n.view.name === nameOrId || (nameOrId.length >= 4 && n.view.id.startsWith(nameOrId)),
      ),
    );
  const sameName = nodes.filter((n) => n.view.name === nameOrId);
  if (!node && sameName.length > 1)
    return (
      <Empty title={`${sameName.length} nodes are named ${nameOrId}`}>
        {sameName.map((n) => (
          <p key={n.view.id}>
            <a href={nodeUrl(n.view.id)}>{n.view.id.slice(0, 16)}…</a> {n.view.state},{" "}
            {n.view.addresses[0] ?? ""}
          </p>
        ))}
      </Empty>
    );
  if (!node)
    return (
      <Empty title="Node not found">
        <p>
          No node has the name or ID prefix <code>{nameOrId.slice(0, 80)}</code>. Nodes that went
          down or left long ago are hidden; <code>peermon nodes --all</code> lists them.
        </p>
        <a href="#/nodes">Show all nodes</a>
      </Empty>
    );
  return <NodeDetails key={node.view.id} node={node} />;
}

const only = (nodes: Node[]) => (nodes.length === 1 ? nodes[0] : undefined);

function NodeDetails({ node }: { node: Node }) {
  void tick.value;
  const { view } = node;
  const reports = useReports(view.id);
  useEffect(() => {
    document.title = `${view.name}, peermon`;
  }, [view.name]);
  return (
    <>
      <div class="node-head">
        <h1>
          {isBest(view.id) && (
            <span class="star" title="One of the best nodes">
              ★{" "}
            </span>
          )}
          {view.name}
        </h1>
        <p>
          <StateMark state={view.state} /> for {u.seconds(node.since())}, updated{" "}
          <Age node={node} /> ago, zone <b>{view.zone}</b>
          {view.this && ", local node"}
        </p>
        {view.drained && <p class="warn">Drained: {view.drained}</p>}
        {node.textFact("source") && <p class="note">Data source: {node.textFact("source")}.</p>}
        {reports && <ReportWarning reports={reports} />}
      </div>
      <Health node={node} report={reports?.health} />
      <Why name={view.name} state={view.state} />
      <Charts node={node} />
      {!reports && <p class="dim">Loading processes and devices…</p>}
      {reports?.devices && <Devices response={reports.devices} />}
      {reports?.processes && <Processes response={reports.processes} />}
      <div class="columns-2">
        <Facts node={node} />
        <div>
          <Claims node={node} />
          <section class="panel" aria-label="Commands">
            <h2>Commands</h2>
            <Command
              text={`peermon show ${shellQuote(view.name)}`}
              description="to show this node"
            />
            <Command
              text={`peermon ps ${shellQuote(view.name)}`}
              description="to list its processes"
            />
            <Command
              text={`peermon history cpu.busy --nodes ${shellQuote(view.name)}`}
              description="to show its history"
            />
            <Command text={`ssh ${shellQuote(view.name)}`} description="to log in" />
          </section>
        </div>
      </div>
    </>
  );
}

/** Warns if the node's reports are unavailable or out of date. */
function ReportWarning({ reports }: { reports: Reports }) {
  void tick.value;
  const age = staleSeconds(reports);
  const text = reports.error ?? (age !== null && `last updated ${u.seconds(age)} ago`);
  return text ? <p class="warn">Processes, devices and probes: {text}</p> : null;
}

function chartsFor(node: Node): Chart[] {
  const total = node.fact("mem.total") ?? 0;
  const known = (name: string) => table.metricIndex(name) !== undefined;
  const charts: (Chart & { needs?: string })[] = [
    {
      title: "CPU",
      help: "Percentage of total CPU time",
      top: 1,
      format: u.percent,
      lines: [
        { metric: "cpu.busy", label: "busy", colour: "--c1" },
        { metric: "cpu.iowait", label: "I/O wait", colour: "--c2" },
        { metric: "cpu.steal", label: "steal", colour: "--c3" },
      ],
    },
    {
      title: "Memory in use",
      help: "Total minus available memory, and swap in use",
      top: total,
      binary: true,
      format: u.bytes,
      lines: [
        {
          metric: "mem.available",
          label: "memory",
          colour: "--c1",
          transform: (v) => Math.max(0, total - v),
        },
        { metric: "swap.used", label: "swap", colour: "--c2" },
      ],
    },
    {
      title: "Load",
      help: "1-minute load average and runnable processes",
      top: node.fact("cpu.threads") ?? 1,
      format: u.number,
      lines: [
        { metric: "load.1", label: "load", colour: "--c1" },
        { metric: "procs.running", label: "running", colour: "--c2" },
      ],
    },
    {
      title: "Network",
      help: "Throughput of all network interfaces",
      top: 10_000,
      format: u.vitalRate,
      lines: [
        { metric: "net.rx.rate", label: "received", colour: "--c1" },
        { metric: "net.tx.rate", label: "sent", colour: "--c2" },
      ],
    },
    {
      title: "Pressure",
      help: "Percentage of time in which at least one task was stalled (PSI)",
      top: 0.1,
      format: u.percent,
      lines: [
        { metric: "pressure.cpu", label: "CPU", colour: "--c1" },
        { metric: "pressure.memory", label: "memory", colour: "--c3" },
        { metric: "pressure.io", label: "I/O", colour: "--c2" },
      ],
    },
    {
      title: "Fullest file system",
      help: "Usage of the fullest file system, by space or inodes",
      top: 1,
      format: u.percent,
      needs: "fs.used.max",
      lines: [{ metric: "fs.used.max", label: "used", colour: "--c1" }],
    },
    {
      title: "Disk I/O",
      help: "Time the busiest disk spent on I/O",
      top: 1,
      format: u.percent,
      lines: [{ metric: "disk.busy", label: "busy", colour: "--c1" }],
    },
    {
      title: "GPUs",
      help: "Utilisation of the busiest GPU, and memory use across all GPUs",
      top: 1,
      format: u.percent,
      needs: "gpu.busy",
      lines: [
        { metric: "gpu.busy", label: "busy", colour: "--c1" },
        { metric: "gpu.mem.used", label: "memory", colour: "--c2" },
      ],
    },
    {
      title: "Temperature",
      help: "Highest sensor temperature",
      top: 60,
      format: u.celsius,
      needs: "temperature.max",
      lines: [{ metric: "temperature.max", label: "hottest", colour: "--c2" }],
    },
  ];
  return charts.filter((c) =>
    c.needs ? node.vital(c.needs) !== null : c.lines.some((l) => known(l.metric)),
  );
}

function Charts({ node }: { node: Node }) {
  const range = currentRange();
  const [zoom, setZoom] = useState<Zoom | null>(null);
  const [error, setError] = useState("");
  const [version, setVersion] = useState(0);
  const samples = useRef<ChartData>({ times: [], values: new Map() });
  const optional = ["gpu.busy", "temperature.max", "fs.used.max"].filter(
    (name) => node.vital(name) !== null,
  );
  const chartsKey = `${table.metrics.length} ${optional} ${node.fact("mem.total")} ${node.fact("cpu.threads")}`;
  const charts = useMemo(() => chartsFor(node), [node, chartsKey]);
  const live = !range && connection.value.state === "live";

  // Load history on opening, after a range change and after reconnecting.
  useEffect(() => {
    if (!live) return;
    const controller = new AbortController();
    const names = [...new Set(charts.flatMap((c) => c.lines.map((l) => l.metric)))].filter(
      (a) => table.metricIndex(a) !== undefined,
    );
    const params = {
      node: node.view.id,
      seconds: LIVE_SECONDS,
      points: LIVE_SECONDS,
      metric: names,
    };

    query("series", params, controller.signal).then(
      (response) => {
        samples.current = fromSeries(response);
        setError("");
        setVersion((v) => v + 1);
      },
      (e: unknown) => {
        if (!controller.signal.aborted) setError(errorMessage(e));
      },
    );
    return () => controller.abort();
  }, [node, charts, live, streamCount.value]);

  // Append live values.
  const batch = tick.value;
  useEffect(() => {
    if (!live) return;
    append(samples.current, node, LIVE_SECONDS);
    setVersion((v) => v + 1);
  }, [batch]);

  return (
    <section class="charts" aria-label="Charts">
      <div class="panel-head">
        <h2>Charts</h2>
        <RangePicker range={range} live />
        {zoom && !range ? (
          <button type="button" onClick={() => setZoom(null)}>
            Reset zoom
          </button>
        ) : (
          <span class="dim hint">Drag to zoom</span>
        )}
      </div>
      {error && <p class="warn">Cannot load history: {error}</p>}
      {range && <NodeHistory name={node.view.name} charts={charts} range={range} />}
      <div class="chart-grid">
        {!range &&
          charts.map((c) => (
            <ChartView
              key={c.title}
              chart={c}
              samples={samples.current}
              zoom={zoom}
              onZoom={setZoom}
              version={version}
            />
          ))}
      </div>
    </section>
  );
}

function fromSeries(response: SeriesResponse): ChartData {
  const n = response.series[0]?.values.length ?? 0;
  const end = Date.now() / 1000 - response.end_seconds_ago;
  const times = Array.from({ length: n }, (_, i) => end - (n - 1 - i) * response.step_seconds);
  return { times, values: new Map(response.series.map((s) => [s.metric, s.values])) };
}

/** Appends the node's current values and drops samples older than `seconds`. */
function append(samples: ChartData, node: Node, seconds: number): void {
  const t = Date.now() / 1000;
  const last = samples.times[samples.times.length - 1];
  if (last !== undefined && t - last < 0.5) return;

  const firstRetained = samples.times.findIndex((x) => x > t - seconds);
  const drop = firstRetained < 0 ? samples.times.length : firstRetained;
  samples.times.splice(0, drop);
  samples.times.push(t);
  for (const name of table.metrics) {
    const values = samples.values.get(name) ?? [];
    samples.values.set(name, values);
    values.splice(0, drop);
    while (values.length < samples.times.length - 1) values.unshift(null);
    values.push(node.up ? node.vital(name) : null);
  }
}

const GROUPS: [string, (name: string) => boolean][] = [
  ["Labels", (n) => n.startsWith("label.")],
  ["Machine", (n) => /^(host|os|cpu|mem|swap|boot)\./.test(n)],
  ["GPUs", (n) => n.startsWith("gpu.")],
  ["Network", (n) => /^(nic|tcp|net)\./.test(n)],
  ["Other", () => true],
];

function Facts({ node }: { node: Node }) {
  const metrics = useQuery("facts").data;
  const patterns = useMemo(
    () =>
      (metrics ?? []).map((a) => ({
        a,
        pattern: new RegExp(
          `^${a.name.replace(/[.*+?^$()|[\]\\]/g, "\\$&").replace("{}", "(.+)")}$`,
        ),
      })),
    [metrics],
  );
  const findMetric = (name: string) => patterns.find((p) => p.pattern.test(name))?.a;
  const facts = Object.entries(node.view.facts).filter(([name]) => name !== "source");
  const remaining = new Set(facts.map(([name]) => name));

  return (
    <section class="panel" aria-label="System">
      <h2>System</h2>
      {GROUPS.map(([title, belongs]) => {
        const groupFacts = facts.filter(([name]) => remaining.has(name) && belongs(name));
        groupFacts.forEach(([name]) => remaining.delete(name));
        return (
          groupFacts.length > 0 && (
            <details key={title} open={title !== "Network" && title !== "Other"}>
              <summary>
                {title} <span class="dim">{groupFacts.length}</span>
              </summary>
              <table class="facts">
                <tbody>
                  {groupFacts.map(([name, value]) => (
                    <tr key={name}>
                      <th scope="row" title={findMetric(name)?.help}>
                        {name}
                      </th>
                      <td>{formatFact(name, value, findMetric(name)?.unit)}</td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </details>
          )
        );
      })}
      <p class="dim addresses">
        {node.view.addresses.join(", ")} · ID {node.view.id.slice(0, 16)}… · incarnation{" "}
        {node.view.incarnation} · gossip period {u.seconds(node.view.period_seconds)}
      </p>
    </section>
  );
}

function formatFact(name: string, value: number | string, unit: string | undefined): string {
  if (typeof value === "string") return value;
  // The timestamp comes from the node's own clock.
  if (name === "boot.time") return u.localTime(value);
  return u.inUnit(value, unit ?? "none");
}

function Claims({ node }: { node: Node }) {
  const all = useQuery("claims", {}, CLAIMS_MS);
  const claims = all.data?.filter((c) => c.node_id === node.view.id);

  return (
    <section class="panel" aria-label="Claims">
      <h2>Claims</h2>
      <Status {...all} />
      {claims?.length === 0 ? (
        <p class="dim">No resources are reserved on this node.</p>
      ) : (
        <ul class="claims">
          {claims?.map((c) => (
            <li key={`${c.by} ${c.number}`}>
              <b>
                {[
                  c.cpus && `${u.number(c.cpus)} CPUs`,
                  c.mem && u.bytes(c.mem),
                  c.gpus && `${u.number(c.gpus)} GPUs`,
                ]
                  .filter(Boolean)
                  .join(", ")}
              </b>{" "}
              by {c.owner && `${c.owner} on `}
              {c.by ?? "an unknown node"}, {u.seconds(c.left_seconds)} left
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}
