// The Overview: current problems, cluster totals, the heat map and the best nodes.

import { signal } from "@preact/signals";
import { column as findColumn, MAP_COLUMNS } from "../../cluster/columns";
import { pressure } from "../../cluster/levels";
import { problemsOf } from "../../cluster/problems";
import { add, best, byName, collator, type Node, table, tick, zones } from "../../cluster/store";
import { type Totals, totalsOf } from "../../cluster/totals";
import { Spark } from "../../components";
import { Card, RatioCard } from "../../components/card";
import { matchesFilter } from "../../components/filter";
import { NoNodes } from "../../components/no-nodes";
import { Rows, sortNodes } from "../../components/node-table";
import { nodeUrl, persisted } from "../../dom";
import { THRESHOLDS } from "../../thresholds";
import * as u from "../../units";
import { NodeMap, Scale } from "./map";
import { Problems } from "./problems";

/** Clusters up to this size also get the full table below the map. */
const INLINE_TABLE_MAX = 24;
const colouredBy = persisted("map.colour", "cpu");
/** The grouping key: `zone`, a fact name such as `label.rack`, or empty for none. */
const groupedBy = persisted("map.group", "zone");
const filter = signal("");

export function Overview() {
  void tick.value;
  const nodes = table.list().sort(byName);
  if (nodes.length === 0) return <NoNodes />;
  const show = (kind: string) => {
    filter.value = kind;
    document.getElementById("map-filter")?.focus();
  };
  return (
    <>
      <h1 class="hidden">Overview</h1>
      <Problems onShow={show} />
      <Cards />
      <div class="overview">
        <Nodes all={nodes} />
        <div class="side">
          <BestNodes />
        </div>
      </div>
    </>
  );
}

/** Returns whether a node has each word in its name, zone, labels, drain or problems. */
function matches(node: Node, filter: string): boolean {
  const { name, zone, facts, drained } = node.view;
  const drain = drained ? ["drained", drained] : [];
  const labels = Object.keys(facts).filter((fact) => LABEL.test(fact));
  const problems = problemsOf(node).flatMap(({ kind, message }) => [kind, message]);
  const parts = [name, zone, ...labels.map((label) => node.textFact(label)), ...drain, ...problems];
  return matchesFilter(filter, parts);
}

/** The map and the table. Typing in the filter renders only these. */
function Nodes({ all }: { all: Node[] }) {
  const words = filter.value.trim();
  const nodes = words ? all.filter((node) => matches(node, words)) : all;
  const colourColumn = findColumn(colouredBy.value) ?? MAP_COLUMNS[0]!;
  const available = MAP_COLUMNS.filter(
    (c) => c === colourColumn || all.some((n) => c.level!(n) !== null),
  );
  const groupKeys = groupings(all);
  const group = groupKeys.includes(groupedBy.value) ? groupedBy.value : "";
  const groups: [string, Node[]][] = group === "" ? [["", nodes]] : groupNodes(nodes, group);

  return (
    <>
      <section class="panel map-panel" aria-label="Map">
        <div class="panel-head">
          <h2>Nodes{words && ` (${nodes.length} of ${all.length})`}</h2>
          <input
            id="map-filter"
            type="search"
            aria-label="Filter nodes"
            placeholder="Name, label or problem"
            value={filter.value}
            onInput={(e) => (filter.value = e.currentTarget.value)}
          />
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
        </div>
        {nodes.length > 0 ? (
          <NodeMap groups={groups} column={colourColumn} />
        ) : (
          <p class="dim">No node matches the filter.</p>
        )}
        <Scale column={colourColumn} nodes={nodes} />
      </section>
      {nodes.length > 0 && nodes.length <= INLINE_TABLE_MAX && (
        <section class="inline-table" aria-label="Node table">
          <Rows nodes={sortNodes([...nodes])} allNodes={nodes} expanded />
        </section>
      )}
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
  const hasZones = nodes.some((n) => n.view.zone !== nodes[0]!.view.zone);
  return [...(hasZones ? ["zone"] : []), ...[...labels].sort(collator.compare)];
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
    value === "" ? `no ${key}` : groupKey === "zone" ? zoneTitle(value) : `${key} ${value}`;
  return ordered.map(([value, group]) => [title(value), group]);
}

function zoneTitle(name: string): string {
  const isSummarised = zones.value.some((zone) => zone.name === name && zone.partial);
  return isSummarised ? `${name} (only relays and best nodes)` : name;
}

function Cards() {
  void tick.value;
  const t = totalsOf(table.list(), zones.value);
  const { bound, listedBound } = t;
  const threads = (n: Node) => n.fact("cpu.threads") ?? 0;
  const memory = (n: Node) => n.fact("mem.total") ?? 0;
  const cpu = table.meanHistory("cpu", threads);
  const mem = table.meanHistory("mem", memory);
  const net = table.meanHistory("net", () => 1);
  const press = table.meanHistory("press", () => 1);
  const busy = t.measuredThreads > 0 ? t.busy / t.measuredThreads : null;
  const used = t.memTotal > 0 ? t.memUsed / t.memTotal : null;
  const nodeCount = Object.values(t.states).reduce((a, b) => a + b, t.unlistedDown);
  const others = (["suspect", "stale", "down", "stopped", "off"] as const)
    .filter((state) => t.states[state] > 0)
    .map((state) => `${t.states[state]} ${state}`);
  if (t.unlistedDown > 0) others.push(`${t.unlistedDown} unlisted down or stopped`);
  const up = table.list().filter((node) => node.up);
  const pressures = up.flatMap((node) => pressure(node) ?? []);
  const stalled = pressures.reduce((a, b) => a + b, 0) / pressures.length;
  const traffic = add(t.rx, t.tx);

  return (
    <>
      <div class="cards" role="group" aria-label="Cluster totals">
        <Card
          title="Nodes up"
          trouble={
            t.states.down + t.states.stale > 0
              ? "critical"
              : t.states.stopped + t.unlistedDown > 0
                ? "warning"
                : null
          }
          value={
            <>
              {t.upBound}
              {u.integer(t.states.alive + t.states.suspect)}
              <small> of {u.integer(nodeCount)}</small>
            </>
          }
        >
          <p class="dim">{others.join(", ") || "all up"}</p>
        </Card>
        <RatioCard title="CPU" href="#/dashboards" ratio={busy} state="busy">
          <p class="dim">
            of {bound}
            {u.integer(t.threads)} CPUs, load {listedBound}
            {u.optional(t.load, u.number)}
          </p>
          <Spark levelAt={(i) => cpu[i] ?? null} />
        </RatioCard>
        <RatioCard
          title="Memory"
          href="#/dashboards"
          ratio={used}
          state="in use"
          thresholds={THRESHOLDS.capacity}
        >
          {used !== null && (
            <p class="dim">
              {bound}
              {u.bytes(t.memUsed)} of {bound}
              {u.bytes(t.memTotal)}
            </p>
          )}
          <Spark levelAt={(i) => mem[i] ?? null} />
        </RatioCard>
        <Card
          title="Network"
          href="#/dashboards"
          value={u.optional(traffic, (rate) => listedBound + u.vitalRate(rate))}
        >
          <p class="dim">
            ↓ {u.optional(t.rx, u.vitalRate)} ↑ {u.optional(t.tx, u.vitalRate)}
          </p>
          <Spark levelAt={(i) => net[i] ?? null} />
        </Card>
        <Card title="Pressure" value={u.optional(stalled, u.percent)}>
          <p class="dim">mean time stalled</p>
          <Spark levelAt={(i) => press[i] ?? null} />
        </Card>
        <GpuCard nodes={up} totals={t} />
        <StorageCard nodes={up} />
      </div>
      {t.gaps.length > 0 && <p class="dim totals-gaps">{t.gaps.join(" ")}</p>}
    </>
  );
}

/** Counts GPUs by state. The chart is the mean of the busiest GPU of each node. */
function GpuCard({ nodes, totals }: { nodes: Node[]; totals: Totals }) {
  const sum = (fact: string) => nodes.reduce((all, node) => all + (node.fact(fact) ?? 0), 0);
  const { gpus: total, bound } = totals;
  // The GPUs of a lost node are not free, but those of an unlisted one may be.
  const freeBound = total > sum("gpu.count") ? "≥ " : "";
  if (total === 0) return null;
  const [idle, failed] = [sum("gpu.held_idle"), sum("gpu.failed")];
  const history = table.meanHistory("gpu", () => 1);
  return (
    <Card title="GPUs" href="#/gpus" value={`${freeBound}${u.integer(sum("gpu.free"))} free`}>
      <p class="dim">
        of {bound}
        {u.integer(total)}
        {idle > 0 && `, ${u.integer(idle)} held but idle`}
        {failed > 0 && <span class="severe">, {u.integer(failed)} failed</span>}
      </p>
      <Spark levelAt={(i) => history[i] ?? null} />
    </Card>
  );
}

function StorageCard({ nodes }: { nodes: Node[] }) {
  const used = (node: Node | undefined) => node?.vital("fs.used.max") ?? -1;
  const fullest = nodes.reduce((a, b) => (used(b) > used(a) ? b : a), nodes[0]!);
  if (used(fullest) < 0) return null;
  return (
    <RatioCard
      title="Storage"
      href="#/storage"
      ratio={used(fullest)}
      state="full"
      thresholds={THRESHOLDS.capacity}
    >
      <p class="dim">fullest file system, on {fullest.view.name}</p>
    </RatioCard>
  );
}

function BestNodes() {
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
      {best.value[0]?.busy && (
        <p class="warn">All nodes are busy. A new job would compete for resources.</p>
      )}
      {best.value.length === 0 ? (
        <p class="dim">No eligible nodes.</p>
      ) : (
        <ol class="best-nodes">
          {best.value.map((b) => (
            <li key={b.id}>
              <a href={nodeUrl(b.id)}>{b.name}</a>
              <p class={b.drawback ? "warn" : "dim"}>{b.reasons[0]}</p>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}
