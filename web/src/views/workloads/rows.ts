// The rows of the Workloads view, for the present or for a period, and their order and sums.

import type { Get } from "../../api/types";
import * as u from "../../units";

type Amount = number | null | undefined;

/** One workload on one node. Null or absent means that an amount was not measured. */
export interface Row {
  node: string;
  kind: string;
  id: string;
  name?: string | null;
  user?: string | null;
  /** The CPUs in use, or for a period the CPU time in seconds. */
  cpus?: Amount;
  cpu_limit?: Amount;
  /** Bytes, and for a period the highest value. */
  memory?: Amount;
  memory_limit?: Amount;
  /** Bytes per second, or for a period bytes. */
  read?: Amount;
  written?: Amount;
  /** For a period, the highest number. */
  gpus?: Amount;
  problems: string[];
}

const AMOUNTS = ["cpus", "memory", "read", "written", "gpus"] as const;
const TEXTS = ["name", "user", "node"] as const;
/** Shorter stalls occur in healthy workloads. */
const STALL_MIN = 0.1;

/** The function over the period and the metric of each amount. */
const PERIOD_TERMS = {
  cpus: ["increase", "cpu_seconds_total"],
  memory: ["max_over_time", "memory_bytes"],
  read: ["increase", "read_bytes_total"],
  written: ["increase", "written_bytes_total"],
  gpus: ["max_over_time", "gpus"],
  oom_kills: ["increase", "oom_kills_total"],
};

export function presentRows({ workloads }: Get["workloads"]): Row[] {
  return workloads.map((workload) => {
    const stalls = {
      throttled: workload.throttled,
      "waits for CPU": workload.cpu_pressure,
      "waits for memory": workload.memory_pressure,
      "waits for I/O": workload.io_pressure,
    };
    const problems = [
      ...(workload.healthy === false ? ["unhealthy"] : []),
      ...(workload.oom_kills ? [u.count(workload.oom_kills, "OOM kill")] : []),
      ...Object.entries(stalls)
        .filter(([, ratio]) => (ratio ?? 0) >= STALL_MIN)
        .map(([name, ratio]) => `${name} ${u.percent(ratio!)}`),
    ];
    return { ...workload, problems };
  });
}

/** Returns the PromQL for one amount over the last `seconds`. */
export function periodTerm(amount: keyof typeof PERIOD_TERMS, seconds: number, kind: string) {
  const [operation, metric] = PERIOD_TERMS[amount];
  const selector = kind ? `{kind=${JSON.stringify(kind)}}` : "";
  return `${operation}(peermon_workload_${metric}${selector}[${seconds}s])`;
}

/** Returns the query for `periodRows`. It is one query, so that all amounts cover the same time. */
export const periodQuery = (seconds: number, kind: string) =>
  (Object.keys(PERIOD_TERMS) as (keyof typeof PERIOD_TERMS)[])
    .map((name) => `label_replace(${periodTerm(name, seconds, kind)}, "amount", "${name}", "", "")`)
    .join(" or ");

export function periodRows({ series }: Pick<Get["query"], "series">): Row[] {
  const rows = new Map<string, Row>();
  for (const { labels, points } of series) {
    const { instance: node = "", kind = "", id = "", name, user, amount } = labels;
    // A workload whose name became known later has two series of each metric.
    const key = JSON.stringify([node, kind, id, user]);
    const row = rows.get(key) ?? { node, kind, id, user: user ?? null, problems: [] };
    rows.set(key, row);
    if (name) row.name = name;

    const value = u.toNumber(points[0]?.[1] ?? Number.NaN);
    const field = AMOUNTS.find((field) => field === amount);
    if (!field) {
      // `increase` extrapolates, so its number of kills would not be exact.
      if (value > 0) row.problems = ["OOM kills"];
    } else if (PERIOD_TERMS[field][0] === "increase") row[field] = (row[field] ?? 0) + value;
    else row[field] = Math.max(row[field] ?? 0, value);
  }
  return [...rows.values()];
}

/** Keeps the rows whose ID, name, user or node contains `text`, in any case. */
export function filterRows(rows: Row[], text: string): Row[] {
  const wanted = text.toLowerCase();
  return rows.filter(({ id, name, user, node }) =>
    [id, name, user, node].some((field) => field?.toLowerCase().includes(wanted)),
  );
}

const collator = new Intl.Collator("en", { numeric: true });

/** Sorts by a text from A to Z, or by an amount from the highest. The default, and ties, go by CPU. */
export function sortRows(rows: Row[], field: string): Row[] {
  const highest = (name: (typeof AMOUNTS)[number]) => (a: Row, b: Row) =>
    (b[name] ?? -1) - (a[name] ?? -1);
  const byCpu = rows.toSorted(highest("cpus"));
  const amount = AMOUNTS.find((name) => name === field);
  if (amount) return byCpu.sort(highest(amount));

  const text = TEXTS.find((name) => name === field);
  if (!text) return byCpu;
  const key = (row: Row) => row[text] ?? (text === "name" ? row.id : "");
  return byCpu.sort((a, b) => collator.compare(key(a), key(b)));
}

/**
 * Adds up the rows of each user. Kinds stay apart, because one workload can contain another of a
 * different kind, as a user's does their containers.
 */
export function sumByUser(rows: Row[]): Row[] {
  const sums = new Map<string, Row>();
  for (const row of rows) {
    const { kind, user = null } = row;
    const key = JSON.stringify([user, kind]);
    const sum = sums.get(key) ?? { node: "", id: "", kind, user, problems: [] };
    sums.set(key, sum);
    for (const field of AMOUNTS) {
      const value = row[field];
      if (value != null) sum[field] = (sum[field] ?? 0) + value;
    }
  }
  return [...sums.values()];
}
