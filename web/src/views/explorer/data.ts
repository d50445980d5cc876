// Conversions of stored series for charts and export.

import type { History, Series } from "../../components/history/api";
import type { Frame, Line, Values } from "../../components/panels/types";
import { labelText, shortName } from "../../series";

/** With more series than this, the minima and maxima around each would hide the lines. */
const BANDS_MAX = 8;

/** Returns a function that names a series by its node and by what tells it from the others. */
export function labeller(series: Series[]): (one: Series) => string {
  const varies = (part: (one: Series) => unknown) => new Set(series.map(part)).size > 1;
  const showsName = varies((one) => one.metric);
  const names = new Set(series.flatMap((one) => Object.keys(one.labels)));
  const shared = [...names].filter((name) => !varies((one) => one.labels[name]));

  return ({ node, metric, labels }) => {
    const text = labelText(labels, shared);
    const parts = [node !== "*" && node, showsName && shortName(metric), text];
    return parts.filter(Boolean).join(" ") || shortName(metric);
  };
}

/**
 * Places series on one time axis. Lines cross undefined values, and break at nulls, which also
 * replace the values that are not finite.
 */
export function toFrame(history: History, series: Series[]): Frame {
  const { from, to, step } = history;
  const times = Array.from({ length: Math.ceil((to - from) / step) }, (_, i) => from + i * step);
  const label = labeller(series);

  const lines = series.map((one): Line => {
    const indexes = one.points.map(([time]) => Math.round((time - from) / step));
    const intervals = indexes.slice(1).map((index, i) => index - indexes[i]!);
    const median = [...intervals].sort((a, b) => a - b)[intervals.length >> 1] ?? 1;
    // Part of a series may have been sampled less often than the rest.
    const nearby = (i: number) => Math.min(intervals[i - 1] ?? Infinity, intervals[i + 1] ?? 0);
    const gap = (i: number) => 3 * Math.max(median, nearby(i));
    const column = (value: (i: number) => unknown) => {
      const values: Values = times.map(() => null);
      indexes.forEach((index, i) => {
        const next = indexes[i + 1] ?? times.length;
        if (!Number.isFinite(value(i))) return;
        if (next - index <= gap(i)) values.fill(undefined, index, next);
        values[index] = value(i) as number;
      });
      return values;
    };

    const { points, bands, unit } = one;
    const labels = one.node === "*" ? one.labels : { instance: one.node, ...one.labels };
    const line = { name: label(one), labels, unit, query: 0, values: column((i) => points[i]![1]) };
    if (!bands || series.length > BANDS_MAX) return line;
    return { ...line, band: [column((i) => bands[i]![0]), column((i) => bands[i]![1])] };
  });
  return { times, lines };
}

export function groupByUnit(series: Series[]): [string, Series[]][] {
  const units = new Set(series.map(({ unit }) => unit));
  return [...units].map((unit) => [unit, series.filter((one) => one.unit === unit)]);
}
