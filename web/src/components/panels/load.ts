// Runs the queries of a panel.

import { useContext, useEffect, useId, useRef, useState } from "preact/hooks";
import { ApiError, daemonTime, errorMessage } from "../../api/client";
import { query, repeat } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { table } from "../../cluster/store";
import { toNumber } from "../../units";
import { currentRange, isUnfinished, LARGE_CLUSTER } from "../history/api";
import { gossipSource } from "./gossip";
import { Group } from "./group";
import { crop, dataStart, fittedSeconds, isEmpty, namer, styleOf } from "./lines";
import type { Answer, Frame, Line, Panel, Range, Values } from "./types";
import {
  type Bindings,
  expandQuery,
  expandText,
  type Period,
  roundStep,
  timeBindings,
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
  /** Whether the bindings are about to change. */
  isPending?: boolean;
}

export interface Loaded {
  frame?: Frame;
  error?: string;
  warnings: string[];
  /** Whether the frame answers an earlier question. */
  isOutdated?: boolean;
  /** Whether the frame could not be renewed. */
  isStale?: boolean;
  /** Describes the panel's own time range. */
  rangeLabel?: string;
  /** The last values of an imported panel that has none at present. */
  ended?: { time: number; text: string };
}

interface State extends Loaded {
  subject?: string;
  key?: string;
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
/** The shortest step that Grafana's Prometheus data source derives from a number of points. */
const GRAFANA_STEP_MIN_SECONDS = 15;
const ENDED_VALUES_MAX = 3;

/** Returns the times at which to evaluate a range, in Unix seconds. The last is its end. */
export function periodOf(range: Range, points = POINTS) {
  const to = "last" in range ? Math.floor(daemonTime()) : range.to;
  const span = "last" in range ? range.last : range.to - range.from;
  const step = STEPS.find((s) => s * points >= span) ?? Math.ceil(span / points / 86_400) * 86_400;
  return { from: to - Math.max(1, span), to, step };
}

/**
 * Loads a panel while it is `active`, and keeps a range that ends now up to date. Unless the reader
 * chose the range, if the data of all charts on the page begins late, they are loaded again from
 * the earliest start, in finer steps.
 */
export function usePanelData(panel: Panel, scope: Scope, active: boolean): Loaded {
  const { title, description, width, height, ...content } = panel;
  const subject = JSON.stringify([content, [...scope.bindings], scope.nodes]);
  const isAuto = "last" in scope.range && !currentRange();
  const fits = isAuto && isOverTime(panel) && !dependsOnRange(panel);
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
    if (!active || scope.isPending || finished.current === key) return;
    finished.current = "";
    const isWide = !(scope.nodes || panel.nodes) && table.nodes.size > LARGE_CLUSTER;
    let isFirst = true;
    let shown: State | undefined;
    return repeat(async (signal) => {
      if (document.hidden && !isFirst) return REFRESH_MIN_MS;
      isFirst = false;
      const started = performance.now();
      const points = isWide ? POINTS_IN_LARGE_CLUSTER : POINTS;
      const continues = isUnfinished(scope.range);
      let period = periodOf(untilNow(scope.range), points);
      try {
        let loaded = await load(panel, scope, period, signal);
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
        shown = { subject, key, start, ...loaded };
        setState(shown);
      } catch (e) {
        if (signal.aborted) return undefined;
        const error = errorMessage(e);
        if (shown) setState({ ...shown, isStale: true, warnings: [`Not up to date: ${error}`] });
        else setState({ subject, key, error, warnings: [] });
        if (e instanceof ApiError && e.status === 400) return undefined;
        return isWide ? REFRESH_MAX_MS : pause(REFRESH_MIN_MS, started);
      }
      if (continues) return pause(isWide ? REFRESH_MAX_MS : period.step * 1000, started);
      finished.current = key;
      return undefined;
    });
  }, [key, active, reloads, scope.isPending]);

  if (state.key === key && !scope.isPending) return state;
  // While another range loads, a chart keeps its lines, which have their own time axis.
  const keeps = state.subject === subject && isOverTime(panel);
  return { frame: keeps ? state.frame : undefined, isOutdated: true, warnings: [] };
}

/** Leaves out the future, into which a query would extend the last sample. */
function untilNow(range: Range): Range {
  if ("last" in range) return range;
  const now = Math.ceil(daemonTime());
  return range.from < now && now < range.to ? { from: range.from, to: now } : range;
}

/** Returns whether a shorter time axis would change the values of a panel, or is not its own. */
const dependsOnRange = ({ grafana, queries }: Panel) =>
  !!(
    grafana?.time_from ||
    grafana?.time_shift ||
    grafana?.max_points ||
    grafana?.transformations
  ) || queries.some(({ expr }) => /__(range|from)/.test(expr));

export const isOverTime = ({ type }: Panel) =>
  ["timeseries", "heatmap"].includes(type ?? "timeseries");

const pause = (wanted: number, started: number) =>
  Math.max(
    Math.min(REFRESH_MAX_MS, Math.max(REFRESH_MIN_MS, wanted)),
    IDLE_FACTOR * (performance.now() - started),
  );

async function load(
  panel: Panel,
  scope: Scope,
  period: Period,
  signal: AbortSignal,
): Promise<Loaded & { frame: Frame }> {
  if (panel.grafana) return loadImported(panel, scope, period, signal);

  const isPresent = !isOverTime(panel) && (panel.reduce ?? "last") === "last";
  const { answers, times, warnings } = await ask(panel, scope, period, isPresent, signal);
  return { frame: { times, lines: linesOf(panel, answers, times) }, warnings };
}

/** Where Grafana shows the last value of each series in the range, this leaves out ended series. */
async function loadImported(panel: Panel, scope: Scope, shared: Period, signal: AbortSignal) {
  const grafana = await import("./grafana");
  const { from, to, label } = grafana.ownRange(panel, scope.range, scope.bindings, shared);
  const points = panel.grafana!.max_points;
  const period = label ? periodOf({ from, to }) : { ...shared };
  if (points) period.step = Math.max(GRAFANA_STEP_MIN_SECONDS, roundStep((to - from) / points));

  const isPresent = grafana.showsPresent(panel);
  // A range of whole days can end in the future.
  const now = Math.min(to, Math.ceil(daemonTime()));
  const needsOnlyEnd = isPresent && now === to && !grafana.readsHistory(panel);
  const { answers, times, warnings } = await ask(panel, scope, period, needsOnlyEnd, signal);
  const bindings = new Map([...scope.bindings, ...timeBindings(period)]);
  const frameOf = (answers: Answer[]) => grafana.toFrame(panel, answers, times, bindings);
  const frame = await frameOf(isPresent ? lasting(answers, now) : answers);
  const loaded = { frame, warnings, rangeLabel: label };
  if (!isPresent || !isEmpty(frame) || panel.queries.every(({ instant }) => instant)) return loaded;

  const earlier = needsOnlyEnd ? await ask(panel, scope, period, false, signal) : { answers };
  const ends = earlier.answers.flatMap(({ series }) => series.map(endOf));
  const time = ends.reduce((a, b) => Math.max(a, b), 0);
  const { items = [] } = await frameOf(lasting(earlier.answers, time));
  if (time >= now || items.length === 0 || items.length > ENDED_VALUES_MAX) return loaded;
  return { ...loaded, ended: { time, text: items.map(({ text }) => text).join(", ") } };
}

const endOf = ({ points }: Answer["series"][number]) => points.at(-1)?.[0] ?? 0;

/** Keeps the series that had a value when their query was last evaluated before `time`. */
const lasting = (answers: Answer[], time: number) =>
  answers.map((answer) => {
    const last = answer.times.findLast((one) => one <= time) ?? 0;
    return { ...answer, series: answer.series.filter((one) => endOf(one) >= last) };
  });

/** Runs the queries of a panel. With `onlyEnd`, all of them are instant queries. */
async function ask(
  panel: Panel,
  scope: Scope,
  period: Period,
  onlyEnd: boolean,
  signal: AbortSignal,
) {
  const nodes = (panel.nodes && expandText(panel.nodes, scope.bindings)) || scope.nodes;
  const results = await Promise.all(
    panel.queries.map(async (one) => {
      const own = withMinInterval(period, scope.bindings, panel.min_interval, one.min_interval);
      const { to, step } = own;
      const times = timesOf(own);
      const expr = expandQuery(one.expr, scope.bindings, own);
      const when = one.instant || onlyEnd ? { to } : { from: times[0], to, step };
      const stored = inTurn(() => query("query", { query: expr, nodes, ...when }, signal));
      const result = await (scope.gossipOf
        ? orGossip(stored, expr, scope, period, signal)
        : stored);

      const series = result.series.map(({ labels, unit, points }) => ({
        labels,
        unit,
        points: points.flatMap(([time, value]): [number, number][] => {
          const nearest = times[Math.round((Number(time) - times[0]!) / step)];
          return nearest === undefined ? [] : [[nearest, toNumber(value!)]];
        }),
      }));
      const legend = expandText(one.legend ?? "", scope.bindings);
      return { result, answer: { query: { ...one, expr, legend }, times, series } };
    }),
  );

  const answers: Answer[] = results.map(({ answer }) => answer);
  // With the times of the period, the panel has the same axis as the others.
  const all = new Set([timesOf(period), ...answers.map(({ times }) => times)].flat());
  const warnings = warningsOf(results.map(({ result }) => result));
  return { answers, times: [...all].sort((a, b) => a - b), warnings };
}

function linesOf(panel: Panel, answers: Answer[], times: number[]): Line[] {
  const positions = new Map(times.map((time, position) => [time, position]));
  const lines = answers.flatMap((answer, index) => {
    const name = namer(
      answer.query.legend!,
      answer.series.map(({ labels }) => labels),
    );
    return answer.series.map(({ labels, points, unit }): Line => {
      const values: Values = times.map(() => undefined);
      for (const time of answer.times) values[positions.get(time)!] = null;
      for (const [time, value] of points) values[positions.get(time)!] = value;

      const style = styleOf(panel, name(labels));
      const usual = panel.unit || unit;
      const inherited = style.unit == null && { unit: usual, scale: panel.scale };
      const axis =
        !inherited && style.unit !== usual
          ? { key: `unit ${style.unit}`, isRight: true }
          : undefined;
      return { ...style, ...inherited, axis, labels, query: index, values };
    });
  });
  // A table hides only the column, and still has the rows.
  return panel.type === "table" ? lines : lines.filter((line) => !line.hidden);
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
