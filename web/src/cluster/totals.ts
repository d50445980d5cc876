// The totals of the cluster, and what they leave out.

import type { State, ZoneView } from "../api/types";
import * as u from "../units";
import { add, type Node } from "./store";

export interface Totals {
  /** The listed nodes in each state. `alive` includes the unlisted ones that are up. */
  states: Record<State, number>;
  /** The unlisted nodes of summarised zones that are down or stopped. */
  unlistedDown: number;
  threads: number;
  /** Threads of the nodes that report CPU utilisation, and how many of them are busy. */
  measuredThreads: number;
  busy: number;
  memTotal: number;
  memUsed: number;
  gpus: number;
  /** These cover only listed nodes, and are null if none reports them. */
  load: number | null;
  rx: number | null;
  tx: number | null;
  /** "≥ " if nodes are missing from all totals, and otherwise empty. */
  bound: string;
  /** The same for the totals that a zone's summary lacks, such as load and traffic. */
  listedBound: string;
  /** The same for the number of nodes that are up. */
  upBound: string;
  /** Sentences that say what is missing. */
  gaps: string[];
}

/** Sums the nodes that are up. A summarised zone contributes its own totals where it has them. */
export function totalsOf(nodes: Node[], zones: ZoneView[]): Totals {
  const summarised = zones.filter((zone) => zone.partial);
  const current = summarised.filter((zone) => zone.totals && !zone.stale);
  const names = new Set(current.map((zone) => zone.name));
  const t: Totals = {
    states: { alive: 0, suspect: 0, stale: 0, down: 0, stopped: 0, off: 0 },
    unlistedDown: 0,
    threads: 0,
    measuredThreads: 0,
    busy: 0,
    memTotal: 0,
    memUsed: 0,
    gpus: 0,
    load: null,
    rx: null,
    tx: null,
    bound: "",
    listedBound: "",
    upBound: "",
    gaps: [],
  };

  for (const node of nodes) {
    t.states[node.view.state] += 1;
    if (!node.up) continue;
    if (!names.has(node.view.zone)) addResources(t, node);
    t.load = add(t.load, node.vital("load.1"));
    t.rx = add(t.rx, node.vital("net.rx.rate"));
    t.tx = add(t.tx, node.vital("net.tx.rate"));
  }
  const byZone = Map.groupBy(nodes, (node) => node.view.zone);
  for (const zone of current) addSummary(t, zone, byZone.get(zone.name) ?? []);

  const lost = t.states.down + t.states.stale + t.unlistedDown;
  const silent = summarised.length - current.length;
  if (lost > 0) t.gaps.push(`Totals leave out ${u.count(lost, "node")} without current data.`);
  if (silent > 0) t.gaps.push(`Totals lack the summary of ${u.count(silent, "zone")}.`);
  if (current.length > 0) {
    const which = u.count(current.length, "summarised zone");
    t.gaps.push(`In ${which}, only the numbers of nodes, CPUs, memory and GPUs cover all nodes.`);
  }
  const boundIf = (isMissing: boolean) => (isMissing ? "≥ " : "");
  t.bound = boundIf(lost + silent > 0);
  t.listedBound = boundIf(lost + summarised.length > 0);
  t.upBound = boundIf(t.states.stale + silent > 0);
  return t;
}

function addResources(t: Totals, node: Node): void {
  const threads = node.fact("cpu.threads") ?? 0;
  const busy = node.vital("cpu.busy");
  const total = node.fact("mem.total");
  const free = node.vital("mem.available");

  t.threads += threads;
  t.gpus += node.fact("gpu.count") ?? 0;
  if (busy !== null) {
    t.measuredThreads += threads;
    t.busy += busy * threads;
  }
  if (total !== null && free !== null) {
    t.memTotal += total;
    t.memUsed += total - free;
  }
}

function addSummary(t: Totals, zone: ZoneView, listed: Node[]): void {
  const summary = zone.totals!;
  const up = listed.filter((node) => node.up).length;
  const down = listed.filter(({ view }) => view.state === "down" || view.state === "stopped");

  t.states.alive += Math.max(0, summary.up - up);
  t.unlistedDown += Math.max(0, summary.down - down.length);
  t.threads += summary.threads;
  t.measuredThreads += summary.threads;
  t.busy += summary.cpu_busy * summary.threads;
  t.memTotal += summary.mem_total;
  t.memUsed += Math.max(0, summary.mem_total - summary.mem_available);
  t.gpus += summary.gpus;
}
