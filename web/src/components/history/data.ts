// Conversions of stored series for charts and export.

import type { ChartData } from "../charts";
import type { History, Series } from "./api";

/** Returns the metric, with its labels unless the name already contains the instance. */
export function seriesName({ metric, labels }: Series): string {
  const pairs = Object.entries(labels);
  if (
    !pairs.length ||
    "fstype" in labels ||
    pairs.some(([, value]) => metric.includes(`.${value}.`))
  )
    return metric;
  return `${metric}{${pairs.map((pair) => pair.join("="))}}`;
}

export const seriesKey = (s: Series) => `${s.node} ${s.metric} ${JSON.stringify(s.labels)}`;

/** Places series on one time axis. Lines cross undefined values, and break at nulls. */
export function align(history: History, series: Series[], key = seriesKey): ChartData {
  const { from, to, step } = history;
  const times = Array.from({ length: Math.ceil((to - from) / step) }, (_, i) => from + i * step);
  const data: Required<ChartData> = { times, values: new Map(), bands: new Map() };

  for (const one of series) {
    const indexes = one.points.map(([time]) => Math.round((time - from) / step));
    const intervals = indexes.slice(1).map((index, i) => index - indexes[i]!);
    const median = [...intervals].sort((a, b) => a - b)[intervals.length >> 1] ?? 1;
    // Part of a series may have been sampled less often than the rest.
    const nearby = (i: number) => Math.min(intervals[i - 1] ?? 0, intervals[i + 1] ?? 0);
    const gap = (i: number) => 3 * Math.max(median, nearby(i));
    const column = (value: (i: number) => number) => {
      const values = times.map((): number | null | undefined => null);
      indexes.forEach((index, i) => {
        const next = indexes[i + 1] ?? times.length;
        if (next - index <= gap(i)) values.fill(undefined, index, next);
        values[index] = value(i);
      });
      return values;
    };

    const { points, bands } = one;
    data.values.set(
      key(one),
      column((i) => points[i]![1]),
    );
    if (bands) data.bands.set(key(one), [column((i) => bands[i]![0]), column((i) => bands[i]![1])]);
  }
  return data;
}

export function statistics({ points, bands }: Series) {
  const values = points.map(([, value]) => value);
  const extremes = bands?.flat() ?? values;
  return {
    min: Math.min(...extremes),
    mean: values.reduce((sum, value) => sum + value, 0) / values.length,
    max: Math.max(...extremes),
    last: values[values.length - 1] ?? NaN,
  };
}

export function groupBy(series: Series[], key: (one: Series) => string): [string, Series[]][] {
  const groups = new Map<string, Series[]>();
  for (const one of series) {
    if (!groups.has(key(one))) groups.set(key(one), []);
    groups.get(key(one))!.push(one);
  }
  return [...groups];
}

/** Saves series with the same columns as `peermon history --csv`. */
export function downloadCsv(series: Series[]): void {
  const quote = (text: string) => (/[",\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);
  const rows = series.flatMap(({ node, metric, labels, points }) => {
    const name = [node, metric, JSON.stringify(labels)].map(quote).join(",");
    return points.map(([time, value]) => `${time},${name},${value}\n`);
  });

  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(["time,node,metric,labels,value\n", rows.join("")]));
  link.download = "peermon-history.csv";
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}
