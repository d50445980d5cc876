// Runs the queries of a panel.

import { useContext, useEffect, useId, useRef, useState } from "preact/hooks";
import { ApiError, daemonTime, errorMessage } from "../../api/client";
import { query, repeat } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { table } from "../../cluster/store";
import { toNumber } from "../../units";
import { currentRange, LARGE_CLUSTER } from "../history/api";
import { gossipSource } from "./gossip";
import { Group } from "./group";
import { crop, dataStart, fittedSeconds, namer, styleOf } from "./lines";
import type { Frame, Line, Panel, Range, Values } from "./types";
import {
  type Bindings,
  expandQuery,
  expandText,
  type Period,
  timesOf,
  withMinInterval,
} from "./variables";

/** What the panels of a page share. */
export interface Scope {
  range: Range;
  bindings: Bindings;
  /** Limits every query to a node name, node set or group. */
  nodes?: string;
  /** The ID of the node whose gossip to draw if it has no history. See `gossipSource`. */
  gossipOf?: string;
}

export interface Loaded {
  frame?: Frame;
  error?: string;
  warnings: string[];
  /** The time of the values, if they have ended before the end of the range. */
  endedAt?: number;
}

interface State extends Loaded {
  subject?: string;
  /** The start of the shared axis when the frame was loaded. */
  start?: number;
}

type Result = Pick<Get["query"], "series" | "warnings"> & Partial<Get["query"]>;

const STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200];
const POINTS = 300;
const POINTS_IN_LARGE_CLUSTER = 90;
const REFRESH_MIN_MS = 2_000;
const REFRESH_MAX_MS = 60_000;
/** A slow panel waits this many times its own duration, which bounds the load that a page causes. */
const IDLE_FACTOR = 4;
/** Browsers open six connections to a host, and the live table and other views need some. */
const REQUESTS_MAX = 4;
/** How much of the vitals a daemon keeps in memory. */
const GOSSIP_SECONDS = 3600;

/** Returns the times at which to evaluate a range, in Unix seconds. The last is its end. */
export function periodOf(range: Range, points = POINTS) {
  const to = "last" in range ? Math.floor(daemonTime()) : range.to;
  const span = "last" in range ? range.last : range.to - range.from;
  const step = STEPS.find((s) => s * points >= span) ?? Math.ceil(span / points / 86_400) * 86_400;
  return { from: to - Math.max(1, Math.floor(span / step)) * step, to, step };
}

/**
 * Loads a panel while it is `active`, and keeps a range that ends now up to date. Unless the reader
 * chose the range, if the data of all charts on the page begins late, they are loaded again from
 * the earliest start, in finer steps.
 */
export function usePanelData(panel: Panel, scope: Scope, active: boolean): Loaded {
  const { title, description, width, height, ...content } = panel;
  const subject = JSON.stringify([content, [...scope.bindings], scope.nodes]);
  const fits = isOverTime(panel) && !currentRange();
  const key = subject + JSON.stringify([scope.range, fits]);
  const [state, setState] = useState<State>({ warnings: [] });
  const finished = useRef("");

  const id = useId();
  const { axis } = useContext(Group);
  useEffect(() => () => axis.remove(id), [key]);

  // A chart that is still loading reads the new start by itself. A drawn one has to load again.
  const [reloads, setReloads] = useState(0);
  const sharedStart = fits ? axis.start.value : undefined;
  useEffect(() => {
    if (fits && state.frame?.lines.length && state.start !== sharedStart) setReloads(reloads + 1);
  }, [state, sharedStart]);

  useEffect(() => {
    if (!active || finished.current === key) return;
    finished.current = "";
    const isWide = !(scope.nodes || panel.nodes) && table.nodes.size > LARGE_CLUSTER;
    let isFirst = true;
    let shown: State | undefined;
    return repeat(async (signal) => {
      if (document.hidden && !isFirst) return REFRESH_MIN_MS;
      isFirst = false;
      const started = performance.now();
      const points = isWide ? POINTS_IN_LARGE_CLUSTER : POINTS;
      let period = periodOf(scope.range, points);
      try {
        let loaded = await loadLatest(panel, scope, period, signal);
        if (signal.aborted) return undefined;

        if (fits) axis.report(id, dataStart(loaded.frame), period.step);
        const start = fits ? axis.start.peek() : undefined;
        if (start !== undefined && loaded.frame.lines.length > 0) {
          // The start can come from a chart that has been off screen for long.
          const last = fittedSeconds(Math.max(start, period.from), period.to);
          period = periodOf({ last }, points);
          const { frame } = await load(panel, scope, period, signal);
          // The warnings of the whole range can say why its start is missing.
          loaded = {
            ...loaded,
            frame: frame.lines.length ? frame : crop(loaded.frame, period.from),
          };
        }
        if (signal.aborted) return undefined;
        shown = { subject, start, ...loaded };
        setState(shown);
      } catch (e) {
        if (signal.aborted) return undefined;
        const error = errorMessage(e);
        if (shown) setState({ ...shown, warnings: [`Not up to date: ${error}`] });
        else setState({ subject, error, warnings: [] });
        if (e instanceof ApiError && e.status === 400) return undefined;
        return isWide ? REFRESH_MAX_MS : pause(REFRESH_MIN_MS, started);
      }
      if ("last" in scope.range)
        return pause(isWide ? REFRESH_MAX_MS : period.step * 1000, started);
      finished.current = key;
      return undefined;
    });
  }, [key, active, reloads]);

  // Another range keeps the old picture until it has loaded. Another node must not.
  return state.subject === subject ? state : { warnings: [] };
}

const isOverTime = ({ type }: Panel) => ["timeseries", "heatmap"].includes(type ?? "timeseries");

const pause = (wanted: number, started: number) =>
  Math.max(
    Math.min(REFRESH_MAX_MS, Math.max(REFRESH_MIN_MS, wanted)),
    IDLE_FACTOR * (performance.now() - started),
  );

/** Single values come from the end of the range or, if there are none, from the last that had some. */
async function loadLatest(
  panel: Panel,
  scope: Scope,
  period: Period,
  signal: AbortSignal,
): Promise<Loaded & { frame: Frame }> {
  const needsOnlyEnd = !isOverTime(panel) && (panel.reduce ?? "last") === "last";
  const queries = panel.queries.map((one) => ({ ...one, instant: one.instant || needsOnlyEnd }));
  const loaded = await load({ ...panel, queries }, scope, period, signal);
  if (loaded.frame.lines.length > 0 || !queries.some(({ instant }) => instant)) return loaded;

  const overRange = queries.map((one) => ({ ...one, instant: false }));
  // The range is only a second attempt, and a query such as `x[5m]` has no value over one.
  const earlier = await load({ ...panel, queries: overRange }, scope, period, signal).catch(
    () => loaded,
  );
  const { times, lines } = earlier.frame;
  const last = times.findLastIndex((_, i) => lines.some(({ values }) => values[i] != null));
  if (last < 0) return loaded;
  const frame = { times, lines: lines.filter(({ values }) => values[last] != null) };
  return { ...earlier, frame, endedAt: times[last] };
}

async function load(panel: Panel, scope: Scope, period: Period, signal: AbortSignal) {
  const periods = panel.queries.map(({ min_interval }) =>
    withMinInterval(period, scope.bindings, panel.min_interval, min_interval),
  );
  const grids = periods.map(timesOf);
  // With the times of the period, the panel has the same axis as the others.
  const times = [...new Set([timesOf(period), ...grids].flat())].sort((a, b) => a - b);
  const positions = new Map(times.map((time, position) => [time, position]));
  const nodes = (panel.nodes && expandText(panel.nodes, scope.bindings)) || scope.nodes;

  const results = await Promise.all(
    panel.queries.map(({ expr, instant }, index) => {
      const { to, step } = periods[index]!;
      const text = expandQuery(expr, scope.bindings, periods[index]!);
      const when = instant ? { to } : { from: grids[index]![0], to, step };
      const stored = inTurn(() => query("query", { query: text, nodes, ...when }, signal));
      return scope.gossipOf ? orGossip(stored, text, scope, period, signal) : stored;
    }),
  );

  const lines = results.flatMap(({ series }, index) => {
    const name = namer(
      expandText(panel.queries[index]!.legend ?? "", scope.bindings),
      series.map(({ labels }) => labels),
    );
    const grid = grids[index]!;
    return series.map(({ labels, points, unit }): Line => {
      const values: Values = times.map(() => undefined);
      for (const time of grid) values[positions.get(time)!] = null;
      for (const [time, value] of points) {
        const nearest = grid[Math.round((Number(time) - grid[0]!) / periods[index]!.step)];
        if (nearest !== undefined) values[positions.get(nearest)!] = toNumber(value!);
      }
      const style = styleOf(panel, name(labels));
      const inherited = style.unit == null && { unit: panel.unit || unit, scale: panel.scale };
      return { ...style, ...inherited, labels, query: index, values };
    });
  });
  const warnings = warningsOf(results);
  return { frame: { times, lines: lines.filter((line) => !line.hidden) }, warnings };
}

function warningsOf(results: Result[]): string[] {
  const unanswered = results.flatMap((result) => result.unanswered ?? []);
  // A query that matches nothing names no copy, even if there is one.
  const whole = unanswered.filter((u) => u.covered_by.length && !u.unknown);
  const copied = new Set(whole.map(({ node }) => node));
  const ofNodes = unanswered.map(({ node, error }) => {
    const effect = copied.has(node) ? "Showing a copy of its history" : "Series may be missing";
    return `${node} did not answer (${error}). ${effect}.`;
  });
  const names = new Set(unanswered.map(({ node }) => node));
  const others = results.flatMap(({ warnings }) => warnings);
  const summary = names.size > 1 ? [`${names.size} nodes did not answer.`] : [];
  return [
    ...new Set([
      ...summary,
      ...ofNodes,
      ...others.filter((text) => !text.includes(" did not answer (")),
    ]),
  ];
}

/** Returns the stored samples of a query, or else the recent ones that gossip has carried. */
async function orGossip(
  stored: Promise<Result>,
  expr: string,
  scope: Scope,
  { from, to, step }: Period,
  signal: AbortSignal,
): Promise<Result> {
  const result = await stored.catch(() => null);
  const seconds = Math.min(GOSSIP_SECONDS, Math.ceil(daemonTime() - from));
  if (result?.series.length || to < daemonTime() - GOSSIP_SECONDS || seconds < 1) return stored;

  const memoryTotal = table.nodes.get(scope.gossipOf!)?.fact("mem.total") ?? null;
  const source = gossipSource(expr, memoryTotal);
  if (!source || table.metricIndex(source.metric) === undefined)
    return result ?? { series: [], warnings: [] };

  const points = Math.min(POINTS * 2, Math.ceil(seconds / step));
  const params = { node: scope.gossipOf, metric: source.metric, seconds, points };
  const response = await inTurn(() => query("series", params, signal));
  const end = ("last" in scope.range ? to : daemonTime()) - response.end_seconds_ago;
  const series = response.series.flatMap(({ values }) => {
    // The steps of the chart can be shorter than those of gossip.
    const points = timesOf({ from, to, step }).flatMap((time) => {
      const value = values[values.length - 1 - Math.round((end - time) / response.step_seconds)];
      return value == null ? [] : [[time, source.convert(value)]];
    });
    return points.length ? [{ labels: {}, unit: "none" as const, points }] : [];
  });
  const note = "Some charts have no stored history, and show at most the last hour from gossip.";
  return {
    series,
    warnings: [...(result ? warningsOf([result]) : []), ...(series.length ? [note] : [])],
  };
}

let running = 0;
const waiting: (() => void)[] = [];

/** Sends a request when fewer than `REQUESTS_MAX` others are running. */
async function inTurn<T>(request: () => Promise<T>): Promise<T> {
  if (running < REQUESTS_MAX) running++;
  else await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    return await request();
  } finally {
    const next = waiting.shift();
    if (next) next();
    else running--;
  }
}
