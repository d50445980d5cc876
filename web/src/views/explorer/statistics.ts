// The statistics of the series in the Explorer.

import type { History, Series } from "../../components/history/api";
import { toNumber } from "../../units";
import { toFrame } from "./data";

/** A series with a point this close to the end of the period has not ended. */
const RECENT_SECONDS = 60;

/** Returns whether a query gives amounts per time, which are zero while a series does not exist. */
export const isRate = (query: string, series: Series[]) =>
  series.some(({ kind }) => kind === "counter") ||
  (/^(\s*(sum|topk)\b[\w\s]*(\([^()]*\)\s*)?\([\d\s,]*)*\s*(i?rate|increase)\s*\(/.test(query) &&
    !/\)\s*\/\s*[a-z(]/i.test(query));

/**
 * Returns the statistics of each series. `share` is the part of the period of all series in which
 * it existed. The mean of a rate covers that whole period, so that means compare like totals.
 */
export function statistics(history: History, series: Series[], areRates: boolean) {
  const { times, lines } = toFrame(history, series);
  const hasData = times.map((_, i) => lines.some(({ values }) => values[i] !== null));
  const period = hasData.lastIndexOf(true) - hasData.indexOf(true) + 1;

  return series.map(({ points, bands }, index) => {
    const values = points.map(([, value]) => toNumber(value));
    const finite = values.filter(Number.isFinite);
    const limits = (bands?.flat() ?? []).map(toNumber).filter(Number.isFinite);
    const extremes = [...values.filter((value) => !Number.isNaN(value)), ...limits];
    const share = lines[index]!.values.filter((value) => value !== null).length / period;
    const mean = finite.reduce((sum, value) => sum + value, 0) / finite.length;
    const end = points.at(-1)?.[0] ?? 0;
    const interval = Math.max(history.step, end - (points.at(-2)?.[0] ?? end));
    const hasEnded = history.to - end > Math.max(RECENT_SECONDS, 3 * interval);
    return {
      min: extremes.length ? Math.min(...extremes) : NaN,
      mean: areRates ? mean * share : mean,
      max: extremes.length ? Math.max(...extremes) : NaN,
      last: hasEnded ? null : (values.at(-1) ?? NaN),
      share,
    };
  });
}

/** Orders statistics by descending mean. Those without one come last. */
export function highestFirst(a: { mean: number }, b: { mean: number }): number {
  const rank = (mean: number) => (Number.isNaN(mean) ? -Number.MAX_VALUE : mean);
  return rank(b.mean) - rank(a.mean);
}
