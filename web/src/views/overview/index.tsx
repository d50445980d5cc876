// The Overview: current problems, cluster totals, the heat map and the best nodes.

import { column as findColumn, MAP_COLUMNS } from "../../cluster/columns";
import { partial } from "../../cluster/live";
import { isBest } from "../../cluster/problems";
import { best, byName, collator, type Node, table, tick } from "../../cluster/store";
import { Bar, Spark } from "../../components";
import { NoNodes } from "../../components/no-nodes";
import { Rows, sortNodes } from "../../components/node-table";
import { nodeUrl, persisted } from "../../dom";
import * as u from "../../units";
import { NodeMap, Scale } from "./map";
import { Problems } from "./problems";

/** Clusters up to this size also get the full table below the map. */
const INLINE_TABLE_MAX = 24;
const colouredBy = persisted("map.colour", "cpu");
/** The grouping key: `zone`, a fact name such as `label.rack`, or empty for none. */
const groupedBy = persisted("map.group", "zone");

export function Overview() {
  void tick.value;
  const nodes = table.list().sort(byName);
  if (nodes.length === 0) return <NoNodes />;

  const colourColumn = findColumn(colouredBy.value) ?? MAP_COLUMNS[0]!;
  const available = MAP_COLUMNS.filter(
    (c) => c === colourColumn || nodes.some((n) => c.level!(n) !== null),
  );
  const groupKeys = groupings(nodes);
  const group = groupKeys.includes(groupedBy.value) ? groupedBy.value : "";
  const groups: [string, Node[]][] = group === "" ? [["", nodes]] : groupNodes(nodes, group);

  return (
    <>
      <h1 class="hidden">Overview</h1>
      <Problems nodes={nodes} />
      <Cards />
      <div class="overview">
        <section class="panel map-panel" aria-label="Map">
          <div class="panel-head">
            <h2>Nodes</h2>
            <label>
              Colour by{" "}
              <select
                value={colourColumn.name}
                onChange={(e) => (colouredBy.value = e.currentTarget.value)}
              >
                {available.map((c) => (
                  <option key={c.name} value={c.name}>
                    {c.title}
                  </option>
                ))}
              </select>
            </label>
            {groupKeys.length > 0 && (
              <label>
                Group by{" "}
                <select value={group} onChange={(e) => (groupedBy.value = e.currentTarget.value)}>
                  <option value="">None</option>
                  {groupKeys.map((k) => (
                    <option key={k} value={k}>
                      {k.replace(LABEL, "")}
                    </option>
                  ))}
                </select>
              </label>
            )}
            <Scale column={colourColumn} nodes={nodes} />
          </div>
          <NodeMap groups={groups} column={colourColumn} />
        </section>
        {nodes.length <= INLINE_TABLE_MAX && (
          <section class="inline-table" aria-label="Node table">
            <Rows nodes={sortNodes([...nodes])} allNodes={nodes} expanded />
          </section>
        )}
        <div class="side">
          <BestNodes />
        </div>
      </div>
    </>
  );
}

const LABEL = /^label\./;

/** Returns the grouping keys: labels other than coordinates, and `zone` if there are several. */
function groupings(nodes: Node[]): string[] {
  const labels = new Set<string>();
  for (const n of nodes) for (const name in n.view.facts) if (LABEL.test(name)) labels.add(name);
  labels.delete("label.latitude");
  labels.delete("label.longitude");
  const zones = nodes.some((n) => n.view.zone !== nodes[0]!.view.zone);
  return [...(zones ? ["zone"] : []), ...[...labels].sort(collator.compare)];
}

/** Groups nodes by zone or label. Nodes without a value come last. */
function groupNodes(nodes: Node[], groupKey: string): [string, Node[]][] {
  const groups = new Map<string, Node[]>();
  for (const n of nodes) {
    const value = groupKey === "zone" ? n.view.zone : n.textFact(groupKey);
    const group = groups.get(value);
    if (group) group.push(n);
    else groups.set(value, [n]);
  }

  const ordered = [...groups].sort(
    ([a], [b]) => Number(a === "") - Number(b === "") || collator.compare(a, b),
  );
  const key = groupKey.replace(LABEL, "");
  const title = (value: string) =>
    value === "" ? `no ${key}` : groupKey === "zone" ? value : `${key} ${value}`;
  return ordered.map(([value, group]) => [title(value), group]);
}

function Cards() {
  void tick.value;
  const t = table.totals();
  const bound = partial.value ? "≥ " : "";
  const threads = (n: Node) => n.fact("cpu.threads") ?? 0;
  const memory = (n: Node) => n.fact("mem.total") ?? 0;
  const cpu = table.meanHistory("cpu", threads);
  const mem = table.meanHistory("mem", memory);
  const net = table.meanHistory("net", () => 1);
  const press = table.meanHistory("press", () => 1);
  const busy = t.measuredThreads > 0 ? t.busy / t.measuredThreads : null;
  const used = t.memTotal > 0 ? t.memUsed / t.memTotal : null;
  const nodeCount = Object.values(t.states).reduce((a, b) => a + b, 0);
  const up = table.list().filter((node) => node.up);
  const lastPressure = press[press.length - 1] ?? null;

  return (
    <div class="cards" role="group" aria-label="Cluster totals">
      <div class="card">
        <h2>Nodes up</h2>
        <p class="big">
          {bound}
          {u.integer(t.states.alive)}
          <small> of {u.integer(nodeCount)}</small>
        </p>
        <p class="dim">
          {(["suspect", "stale", "down", "left"] as const)
            .filter((s) => t.states[s] > 0)
            .map((s) => `${t.states[s]} ${s}`)
            .join(", ") || "all up"}
        </p>
      </div>
      <div class="card">
        <h2>
          <a href="#/cluster">CPU</a>
        </h2>
        <p class="big">{busy === null ? u.DASH : u.percent(busy)}</p>
        <Bar level={busy} label={`CPU ${busy === null ? "unknown" : u.percent(busy)} busy`} />
        <p class="dim">
          of {bound}
          {u.integer(t.threads)} CPUs, load {bound}
          {u.number(t.load)}
        </p>
        <Spark levelAt={(i) => cpu[i] ?? null} />
      </div>
      <div class="card">
        <h2>
          <a href="#/cluster">Memory</a>
        </h2>
        <p class="big">{used === null ? u.DASH : u.percent(used)}</p>
        <Bar level={used} label={`Memory ${used === null ? "unknown" : u.percent(used)} in use`} />
        <p class="dim">
          {bound}
          {u.bytes(t.memUsed)} of {bound}
          {u.bytes(t.memTotal)}
        </p>
        <Spark levelAt={(i) => mem[i] ?? null} />
      </div>
      <div class="card">
        <h2>
          <a href="#/cluster">Network</a>
        </h2>
        <p class="big">
          {bound}
          {u.vitalRate(t.rx + t.tx)}
        </p>
        <p class="dim">
          ↓ {u.vitalRate(t.rx)} ↑ {u.vitalRate(t.tx)}
        </p>
        <Spark levelAt={(i) => net[i] ?? null} />
      </div>
      <div class="card">
        <h2>Pressure</h2>
        <p class="big">{lastPressure === null ? u.DASH : u.percent(lastPressure)}</p>
        <p class="dim">time stalled, mean across nodes</p>
        <Spark levelAt={(i) => press[i] ?? null} />
      </div>
      <GpuCard nodes={up} />
      <StorageCard nodes={up} />
    </div>
  );
}

/** Counts GPUs by state. The chart is the mean of the busiest GPU of each node. */
function GpuCard({ nodes }: { nodes: Node[] }) {
  const sum = (fact: string) => nodes.reduce((all, node) => all + (node.fact(fact) ?? 0), 0);
  const total = sum("gpu.count");
  if (total === 0) return null;
  const problems = [
    [sum("gpu.held_idle"), "held but idle"],
    [sum("gpu.failed"), "faulty or lost"],
  ].filter(([count]) => count !== 0);
  const history = table.meanHistory("gpu", () => 1);
  return (
    <div class="card">
      <h2>
        <a href="#/gpus">GPUs</a>
      </h2>
      <p class="big">{u.integer(sum("gpu.free"))} free</p>
      <p class="dim">
        of {u.count(total, "GPU")}
        {problems.map((problem) => `, ${problem.join(" ")}`)}
      </p>
      <Spark levelAt={(i) => history[i] ?? null} />
    </div>
  );
}

function StorageCard({ nodes }: { nodes: Node[] }) {
  const used = (node: Node | undefined) => node?.vital("fs.used.max") ?? -1;
  const fullest = nodes.reduce((a, b) => (used(b) > used(a) ? b : a), nodes[0]!);
  if (used(fullest) < 0) return null;
  return (
    <div class="card">
      <h2>
        <a href="#/storage">Storage</a>
      </h2>
      <p class="big">{u.percent(used(fullest))}</p>
      <Bar level={used(fullest)} label={`${u.percent(used(fullest))} full`} />
      <p class="dim">fullest file system, on {fullest.view.name}</p>
    </div>
  );
}

function BestNodes() {
  void tick.value;
  const recommended = best.value.filter(({ id, busy }) => {
    const node = table.nodes.get(id);
    return node ? isBest(node) : !busy;
  });
  return (
    <section class="panel" aria-label="Best nodes">
      <div class="panel-head">
        <h2>
          <span class="star" aria-hidden="true">
            ★
          </span>{" "}
          Best nodes
        </h2>
        <a href="#/which">Set requirements…</a>
      </div>
      {best.value.length === 0 ? (
        <p class="dim">No eligible nodes.</p>
      ) : recommended.length === 0 ? (
        <p class="warn">All nodes are busy or in trouble. A new job would compete for resources.</p>
      ) : (
        <ol class="best-nodes">
          {recommended.map((b) => (
            <li key={b.id}>
              <a href={nodeUrl(b.id)}>{b.name}</a>
              <p class="dim">{b.reasons[0]}</p>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}
