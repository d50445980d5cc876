// Queries over stored samples and events, for the time range in the URL.

import { useMemo } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { table } from "../../cluster/store";
import { route } from "../../dom";

export type History = ReturnType<typeof toHistory>;
export type Series = History["series"][number];
export type StoredEvent = Get["history/events"]["events"][number];

/** Seconds before now, or two times in Unix seconds. */
export type Range = { last: number } | { from: number; to: number };

/** Above this many nodes, avoid repeating requests that reach all of them. */
export const LARGE_CLUSTER = 64;

const EVENTS_MAX = 500;

/** Returns the range in the URL, if there is a valid one. */
export function currentRange(): Range | null {
  const number = (name: string) => Number(route.value.query.get(name));
  const [last, from, to] = [number("last"), number("from"), number("to")];
  if (from > 0 && to > from && to < 1e10) return { from, to };
  return last > 0 && last < 1e9 ? { last } : null;
}

/** Returns whether a range ends now or in the future, so that it still gets new samples. */
export const isUnfinished = (range: Range) => "last" in range || range.to > daemonTime();

/** Changes parameters in the URL, so that it can be shared and the Back button undoes it. */
export function setParameters(changes: object): void {
  const query = new URLSearchParams(route.value.query);
  for (const [name, value] of Object.entries(changes)) {
    query.delete(name);
    for (const one of [value].flat()) if (one) query.append(name, String(one));
  }
  location.hash = `${location.hash.split("?")[0]}?${query}`;
}

export const setRange = (range: Range | null) =>
  setParameters({ last: null, from: null, to: null, at: null, worst: null, ...range });

export function useHistory(query: string, nodes: string | null, range: Range) {
  const large = !nodes && table.nodes.size > LARGE_CLUSTER;
  const detail = large ? { chart: "means", points: 120 } : { chart: "bands", points: 600 };
  const params = { query, nodes, ...range, ...detail };
  const { data, error } = useQuery("query", params, large ? undefined : refreshMs(range));
  return { data: useMemo(() => data && toHistory(data, query), [data]), error };
}

/** Separates the node and name of each series from its labels, and sorts by node. */
function toHistory(result: Get["query"], query: string) {
  const series = result.series.map((one) => {
    const { instance: node = "*", __name__: metric = query, ...labels } = one.labels;
    // The schema does not say that the time of a point is always a number.
    return { ...one, node, metric, labels, points: one.points as [number, number | string][] };
  });
  series.sort((a, b) => a.node.localeCompare(b.node));
  return { ...result, from: result.from!, to: result.time, step: result.step!, series };
}

/** Returns the latest events of a range. Only those about membership are cheap in a large cluster. */
export function useEvents(nodes: string | null, range: Range) {
  const kind = table.nodes.size > LARGE_CLUSTER ? "member." : "";
  const params = { nodes, ...range, kind, brief: true, limit: EVENTS_MAX };
  const interval = isUnfinished(range) ? 10_000 : undefined;
  const { data, error } = useQuery("history/events", params, interval);
  return { events: data?.events, error };
}

/** Refreshes about once per step. */
const refreshMs = (range: Range) =>
  "last" in range ? Math.min(300_000, Math.max(2000, range.last * 2)) : undefined;
