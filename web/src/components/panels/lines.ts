// Names, styles, formats and combines the series of a panel.

import { type Labels, labelText, shortName } from "../../series";
import * as u from "../../units";
import type { Frame, Line, Panel, Reducer, Style, Values } from "./types";
import { parsePattern } from "./variables";

const PALETTE_SIZE = 12;
/** The units that `inUnit` scales, or needs no suffix for. */
const KNOWN_UNITS = /^(bytes(\/s)?|bits(\/s)?|ratio|seconds|timestamp|celsius|hertz|watts|rpm)$/;
export const NAMED_COLOURS = new Map([
  ["green", "--good"],
  ["yellow", "--warm"],
  ["orange", "--c2"],
  ["red", "--hot"],
  ["blue", "--c6"],
  ["purple", "--c3"],
  ["grey", "--muted"],
]);

export const isNumber = (value: unknown): value is number => Number.isFinite(value);

/** Returns a function that names a series by a legend, or else by what tells it from the others. */
export function namer(legend: string, all: Labels[]): (labels: Labels) => string {
  if (legend)
    return (labels) =>
      legend.replace(/\{\{\s*(.*?)\s*\}\}/g, (_, name) =>
        Object.hasOwn(labels, name) ? labels[name]! : "",
      );

  // A label that is the same for all series of each node, such as its zone, adds nothing.
  const firstOfNode = new Map<string | undefined, Labels>();
  const varying = new Set<string>();
  for (const labels of all) {
    const first = firstOfNode.get(labels.instance) ?? labels;
    firstOfNode.set(labels.instance, first);
    for (const name in { ...first, ...labels }) if (first[name] !== labels[name]) varying.add(name);
  }
  return (labels) => {
    const metric = shortName(labels.__name__ ?? "");
    const hidden = Object.keys(labels).filter((name) => name === "__name__" || !varying.has(name));
    const parts = [labels.instance, varying.has("__name__") && metric, labelText(labels, hidden)];
    return parts.filter(Boolean).join(" ") || metric || labelText(labels) || "value";
  };
}

/** Applies the panel's overrides to the series or column with this name. */
export function styleOf(panel: Panel, original: string): Style & { name: string } {
  let style: Style & { name: string } = { name: original };
  for (const { series, ...changes } of panel.overrides ?? []) {
    const pattern = parsePattern(series);
    const matches = (name: string) => (pattern ? pattern.test(name) : name === series);
    if (matches(original) || matches(style.name))
      style = { ...style, ...changes, name: changes.rename || style.name };
  }
  return style;
}

export function reduce(values: Values, reducer: Reducer = "last"): number | null {
  const present = values.filter((value): value is number => value != null && !Number.isNaN(value));
  if (reducer === "last") return present.findLast(isNumber) ?? present.at(-1) ?? null;
  const finite = present.filter(isNumber);
  if (finite.length === 0) return null;
  if (reducer === "first") return finite[0]!;
  if (reducer === "min") return finite.reduce((a, b) => Math.min(a, b));
  if (reducer === "max") return finite.reduce((a, b) => Math.max(a, b));
  const sum = finite.reduce((a, b) => a + b);
  return reducer === "sum" ? sum : sum / finite.length;
}

/** Returns the value at an index. Between the samples of a slow series, it is the earlier one. */
export function valueAt(values: Values, index: number): number | null {
  let earlier = index;
  while (earlier > 0 && values[earlier] === undefined) earlier--;
  return values[earlier] ?? null;
}

/** Formats a value of a line. */
export function format(
  value: number | null | undefined,
  { unit, scale, display }: Style & Pick<Line, "display">,
  { decimals, value_names }: Partial<Panel> = {},
): string {
  if (display) return display(value ?? null).text;
  if (value == null || Number.isNaN(value)) return u.DASH;
  if (value_names && Object.hasOwn(value_names, value)) return value_names[value]!;
  const scaled = value * (scale ?? 1);
  if (!isNumber(scaled)) return u.specialName(scaled)!;
  if (unit === "ratio" && decimals != null) return `${u.fixed(scaled * 100, decimals)} %`;
  if (KNOWN_UNITS.test(unit ?? "")) return u.inUnit(scaled, unit!);

  const text = decimals == null ? compact(scaled) : u.fixed(scaled, decimals);
  if (!unit || unit === "none" || unit === "count") return text;
  return unit === "1/s" ? `${text}/s` : `${text} ${unit}`;
}

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

function compact(value: number): string {
  const size = Math.abs(value);
  if (size >= 1e15 || (size > 0 && size < 1e-4)) return value.toExponential(1);
  if (size >= 1e5) return COMPACT.format(value);
  return size < 0.1 ? String(Number(value.toPrecision(2))) : u.number(value);
}

/** Converts a colour of the dashboard format to CSS. Nothing else from a dashboard reaches CSS. */
export function cssColour(colour: string | undefined): string | undefined {
  const property = NAMED_COLOURS.get(colour ?? "");
  if (property) return `var(${property})`;
  return /^#[\da-f]{6}$/i.test(colour ?? "") ? colour : undefined;
}

export const lineColour = (line: Line, index: number) =>
  cssColour(line.colour) ?? `var(--c${(index % PALETTE_SIZE) + 1})`;

export function thresholdColour(panel: Panel, value: number | null): string | undefined {
  if (value === null) return undefined;
  return panel.thresholds?.findLast(({ from }) => value >= (from ?? -Infinity))?.colour;
}

/** Returns the position of a value on a scale, from 0 to 1. */
export const levelOf = (value: number | null, [min, max]: [number, number]) =>
  Math.min(1, Math.max(0, ((value ?? min) - min) / (max - min))) || 0;

export const isEmpty = ({ lines, items, tables }: Frame) =>
  !lines.length && !items?.length && !tables?.length;

/** Returns the ends of the scale of gauges, bars and heat maps. */
export function limits(panel: Panel, lines: Line[], values: Values): [number, number] {
  const min = panel.min ?? Math.min(0, reduce(values, "min") ?? 0);
  const whole = lines[0]?.unit === "ratio" ? 1 / (lines[0].scale ?? 1) : 0;
  const max = panel.max ?? Math.max(whole, reduce(values, "max") ?? 0);
  return [min, max > min ? max : min + 1];
}

/** Identifies the stack of a line, if it is in one. Each axis and direction has its own stacks. */
export function stackOf(line: Line, isStacked: boolean): string | undefined {
  const name = isStacked && !line.unstacked ? "all" : line.stack;
  return name && JSON.stringify([name, line.axis?.key, !!line.negative]);
}

/**
 * Returns the top edge of each line. Where only some lines of a stack have values, the others have
 * no height, so that those above them are filled.
 */
export function stack(lines: Line[], isStacked: boolean): Values[] {
  const edges = lines.map(({ values }) =>
    values.map((v) => (v === undefined || isNumber(v) ? v : null)),
  );
  const stacks = lines.map((line) => stackOf(line, isStacked));
  for (const name of new Set(stacks.filter(Boolean))) {
    const members = [...lines.keys()].filter((n) => stacks[n] === name);
    const hasShares = lines[members[0]!]!.axis?.hasShares;
    for (const index of lines[0]?.values.keys() ?? []) {
      const column = members.map((n) => valueAt(lines[n]!.values, index));
      const hasValues = column.some(isNumber);
      const whole = (hasShares && reduce(column, "sum")) || 1;
      let total = 0;
      for (const [position, value] of column.entries()) {
        if (isNumber(value)) total += value;
        edges[members[position]!]![index] = hasValues ? total / whole : null;
      }
    }
  }
  return edges.map((edge, n) => (lines[n]!.negative ? edge.map((v) => v && -v) : edge));
}

/** Replaces many lines with their median, inside a band from the lowest to the highest. */
export function summarise(lines: Line[]): Line[] {
  const columns = columnsOf(lines).map((column) => column.sort((a, b) => a - b));
  const quantile = (q: number) => columns.map((c) => c[Math.round(q * (c.length - 1))] ?? null);
  const { unit, scale, display, axis, unlisted } = lines[0]!;
  const common = { unit, scale, display, axis, unlisted, labels: {}, query: 0 };
  const band: [Values, Values] = [quantile(0), quantile(1)];
  return [
    { ...common, name: `median of ${u.integer(lines.length)}`, values: quantile(0.5), band },
    { ...common, name: "highest", values: band[1], colour: "purple" },
    { ...common, name: "lowest", values: band[0], colour: "grey" },
  ];
}

/** Keeps the `count` largest lines, and adds the sum of the others. */
export function withOthers(lines: Line[], count: number): Line[] {
  const ranked = lines.map((line) => ({ line, total: reduce(line.values, "sum") ?? 0 }));
  const sorted = ranked.sort((a, b) => b.total - a.total).map(({ line }) => line);
  const others = sorted.slice(count);
  const values = columnsOf(others).map((column) => reduce(column, "sum"));
  const name = `${u.integer(others.length)} others`;
  return [...sorted.slice(0, count), { ...others[0]!, name, values, colour: "grey", summary: [] }];
}

/** Returns the finite values of all lines at each time. */
const columnsOf = (lines: Line[]) =>
  lines[0]!.values.map((_, i) => lines.map(({ values }) => valueAt(values, i)).filter(isNumber));

/** A chart keeps its whole range if at most this part is empty. */
const EMPTY_PART_MAX = 0.25;
const FITTED_SECONDS_MIN = 30;

/**
 * Returns the time just before the data of a frame, if the data begins late. Returns -Infinity if
 * the data needs the whole range, and Infinity if there is none.
 */
export function dataStart({ times, lines }: Frame): number {
  const first = times.findIndex((_, i) => lines.some(({ values }) => values[i] != null));
  if (first < 0) return Infinity;
  return first <= times.length * EMPTY_PART_MAX ? -Infinity : times[first - 1]!;
}

/** Returns the length of a time axis that is fitted to data from `start` to `end`. */
export const fittedSeconds = (start: number, end: number) =>
  Math.max(FITTED_SECONDS_MIN, end - start);

/** Leaves out the part of a frame before `from`. The lines must have no bands. */
export function crop({ times, lines }: Frame, from: number): Frame {
  const first = times.findIndex((time) => time >= from);
  return {
    times: times.slice(first),
    lines: lines.map((line) => ({ ...line, values: line.values.slice(first) })),
  };
}
