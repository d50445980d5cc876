// The client-side cluster table, with two minutes of history for sparklines.

import { signal } from "@preact/signals";
import type { BestNode, LiveUpdate, NodeView, SeriesResponse, ZoneView } from "../api/types";
import { LEVELS, TRACES, type TraceName, trafficLevel } from "./levels";

/** Seconds averaged per sparkline cell, and the number of cells retained. */
export const CELL_SECONDS = 4;
export const CELLS = 30;
/** Levels are quantised to one byte. */
const STEPS = 250;
const UNKNOWN = 255;
/** Ages, in gossip periods, from which values are shown in yellow and in red. */
export const LATE_PERIODS = 3;
export const OLD_PERIODS = 10;

const now = () => performance.now() / 1000;

export class Node {
  values: (number | null)[] = [];
  matches = true;
  /** The age in the last batch, and the time at which that batch arrived. */
  private reportedAge: number | null = null;
  private reportedAt = 0;
  private stateAt = now();
  private readonly samples: Uint8Array[] = TRACES.map(() => new Uint8Array(CELLS).fill(UNKNOWN));
  private cell = 0;
  private readonly sums = new Float64Array(TRACES.length);
  private readonly counts = new Uint16Array(TRACES.length);

  constructor(
    public slot: number,
    public view: NodeView,
  ) {}

  get up(): boolean {
    return this.view.state === "alive" || this.view.state === "suspect";
  }

  vital(name: string): number | null {
    const i = table.metricIndex(name);
    return i === undefined ? null : (this.values[i] ?? null);
  }

  fact(name: string): number | null {
    const v = this.view.facts[name];
    return typeof v === "number" ? v : null;
  }

  textFact(name: string): string {
    const v = this.view.facts[name];
    return v === undefined ? "" : String(v);
  }

  /** Returns the current age of the node's values, in seconds. */
  age(): number | null {
    return this.reportedAge === null ? null : this.reportedAge + (now() - this.reportedAt);
  }

  setAge(age: number | null): void {
    this.reportedAge = age;
    this.reportedAt = now();
  }

  setView(view: NodeView): void {
    this.view = view;
    this.stateAt = now();
  }

  /** Returns the time in the current state, in seconds. */
  since(): number {
    return this.currentDuration(this.view.state_seconds);
  }

  /** Advances a duration from `view` by the time since the view was received. */
  currentDuration(seconds: number): number {
    return seconds + (now() - this.stateAt);
  }

  /** Returns 0 for fresh values, 1 for late ones and 2 for old or missing ones. */
  staleness(): number {
    const age = this.age();
    if (age === null) return 2;
    const periods = age / Math.max(this.view.period_seconds, 0.1);
    return periods >= OLD_PERIODS ? 2 : periods >= LATE_PERIODS ? 1 : 0;
  }

  /** Adds the current values to the sparklines. */
  record(cell: number): void {
    if (cell !== this.cell) this.advance(cell);
    if (!this.up) return;
    TRACES.forEach((name, i) => {
      const level = LEVELS[name](this);
      if (level === null) return;
      this.sums[i]! += level;
      this.counts[i]! += 1;
      this.samples[i]![CELLS - 1] = Math.round((this.sums[i]! / this.counts[i]!) * STEPS);
    });
  }

  private advance(cell: number): void {
    const shift = Math.min(cell - this.cell, CELLS);
    for (const samples of this.samples) {
      samples.copyWithin(0, shift);
      samples.fill(UNKNOWN, CELLS - shift);
    }
    this.cell = cell;
    this.sums.fill(0);
    this.counts.fill(0);
  }

  /** Fills gaps in a sparkline. `levels` is ordered oldest first and ends at `cell`. */
  backfill(name: TraceName, levels: (number | null)[], cell: number): void {
    if (cell !== this.cell) this.advance(cell);
    const samples = this.samples[TRACES.indexOf(name)]!;
    levels.slice(-CELLS).forEach((level, i, all) => {
      const to = CELLS - all.length + i;
      if (samples[to] === UNKNOWN && level !== null)
        samples[to] = Math.round(Math.min(1, Math.max(0, level)) * STEPS);
    });
  }

  /** Returns the level of a cell, or null for a gap. Cell 0 is the oldest. */
  levelAt(name: TraceName, cell: number): number | null {
    const v = this.samples[TRACES.indexOf(name)]![cell]!;
    return v === UNKNOWN ? null : v / STEPS;
  }
}

class Table {
  nodes = new Map<string, Node>();
  metrics: string[] = [];
  filtered = false;
  private index = new Map<string, number>();
  private slots: (Node | undefined)[] = [];

  metricIndex(name: string): number | undefined {
    return this.index.get(name);
  }

  /** Returns whether a batch changes the state of a node. */
  changesState(live: LiveUpdate): boolean {
    return !!live.nodes?.some(({ node }) => this.nodes.get(node.id)?.view.state !== node.state);
  }

  /** Applies a batch. The first batch of a stream replaces the whole table. */
  applyBatch(live: LiveUpdate, first: boolean): void {
    const previous = this.nodes;
    if (first) {
      this.nodes = new Map();
      this.slots = [];
    }
    if (live.metrics) {
      this.metrics = live.metrics;
      this.index = new Map(live.metrics.map((name, i) => [name, i]));
    }

    for (const slot of live.removed ?? []) {
      const node = this.slots[slot];
      if (node) this.nodes.delete(node.view.id);
      this.slots[slot] = undefined;
    }
    for (const { index: slot, node: view } of live.nodes ?? []) {
      const node =
        (first ? previous.get(view.id) : this.nodes.get(view.id)) ?? new Node(slot, view);
      node.slot = slot;
      node.setView(view);
      this.slots[slot] = node;
      this.nodes.set(view.id, node);
    }

    for (const [slot, values] of live.rows) {
      const node = this.slots[slot];
      if (node) node.values = values;
    }

    const cell = cellNow();
    this.filtered = live.matches !== undefined;
    const matches = new Set(live.matches);
    this.slots.forEach((node, slot) => {
      if (!node) return;
      node.setAge(live.ages[slot] ?? null);
      node.matches = !this.filtered || matches.has(slot);
      node.record(cell);
    });
  }

  list(): Node[] {
    return [...this.nodes.values()];
  }

  /** Returns the weighted mean of a trace over the nodes that are up, for each cell. */
  meanHistory(name: TraceName, weight: (n: Node) => number): (number | null)[] {
    const sums = new Float64Array(CELLS);
    const weights = new Float64Array(CELLS);
    for (const n of this.nodes.values()) {
      if (!n.up) continue;
      const w = weight(n);
      for (let i = 0; i < CELLS; i++) {
        const level = n.levelAt(name, i);
        if (level === null) continue;
        sums[i]! += level * w;
        weights[i]! += w;
      }
    }
    return Array.from(sums, (sum, i) => (weights[i]! > 0 ? sum / weights[i]! : null));
  }
}

/** Adds two values. The sum is unknown only if both are. */
export const add = (a: number | null, b: number | null | undefined) =>
  b == null ? a : (a ?? 0) + b;

export const cellNow = () => Math.floor(Date.now() / 1000 / CELL_SECONDS);

/** Fills one sparkline of every node, given a response for each metric in TRACE_METRICS. */
export function backfillTrace(name: TraceName, responses: SeriesResponse[]): void {
  const cell = cellNow();
  const byNode = responses.map((a) => new Map(a.series.map((s) => [s.id, s.values])));
  for (const node of table.nodes.values()) {
    const values = byNode.map((m) => m.get(node.view.id));
    const first = values[0];
    if (!first) continue;

    const total = node.fact("mem.total");
    const threads = node.fact("cpu.threads");
    const level = (i: number): number | null => {
      const all = values.map((v) => v?.[i] ?? null);
      const known = all.filter((v): v is number => v !== null);
      const a = all[0] ?? null;
      switch (name) {
        case "mem":
          return a === null || !total ? null : 1 - a / total;
        case "load":
          return a === null || !threads ? null : a / threads;
        case "net":
          return known.length < 2 ? null : trafficLevel(known[0]! + known[1]!);
        case "press":
          return known.length ? Math.max(...known) : null;
        default:
          return a;
      }
    };

    node.backfill(
      name,
      Array.from(first, (_, i) => level(i)),
      cell,
    );
  }
}

/** The metrics that each trace is computed from. */
export const TRACE_METRICS: Record<TraceName, string[]> = {
  cpu: ["cpu.busy"],
  mem: ["mem.available"],
  net: ["net.rx.rate", "net.tx.rate"],
  press: ["pressure.cpu", "pressure.memory", "pressure.io"],
  load: ["load.1"],
  disk: ["disk.busy"],
  gpu: ["gpu.busy"],
};

export const table = new Table();
/**
 * Incremented after each batch, and every half second during an outage. The table is not reactive,
 * so components that show nodes read this signal to be re-rendered.
 */
export const tick = signal(0);
/** The best nodes for a new job, as ranked by `peermon best -n 3`. */
export const best = signal<BestNode[]>([]);

export const zones = signal<ZoneView[]>([]);

/** Sorts `node9` before `node10`. It is shared because collators are expensive to create. */
export const collator = new Intl.Collator("en", { numeric: true });
export const byName = (a: Node, b: Node) =>
  collator.compare(a.view.name, b.view.name) || (a.view.id < b.view.id ? -1 : 1);
