// Makes the fields of an imported panel into the lines of a time series or the rows of a heat map.

import {
  type DataFrame,
  type Field,
  FieldType,
  fieldReducers,
  formattedValueToString,
  getFieldDisplayName,
  getValueFormat,
  reduceField,
} from "@grafana/data";
import { DASH } from "../../../units";
import { isNumber } from "../lines";
import type { Answer, Axis, Frame, Line, Values } from "../types";
import { displayOf, toColour } from "./fields";
import { idOf } from "./frames";
import type { View } from "./options";

/** The numeric fields of some frames, on one time axis. */
interface Placed {
  times: number[];
  series: { field: Field; line: Line }[];
}

export function place(frames: DataFrame[], answers: Answer[], times: number[]): Placed {
  const positions = new Map(times.map((time, position) => [Math.round(time * 1000), position]));
  const grids = new Map(answers.map((answer, index) => [idOf(answer, index), answer.times]));
  const series = frames.flatMap((frame) => {
    const time = frame.fields.find(({ type }) => type === FieldType.time);
    const indexes = time?.values.map((ms) => positions.get(Math.round(ms))) ?? [];
    if (frame.length === 0) return [];
    if (!time || indexes.includes(undefined))
      throw new Error("A chart over time needs the times of the queries in its data.");
    if (new Set(indexes).size < indexes.length)
      throw new Error("A chart over time cannot show a table with several rows for one time.");

    const grid = grids.get(frame.refId ?? "") ?? answers[0]!.times;
    const numeric = frame.fields.filter(({ type }) => type === FieldType.number);
    return numeric.map((field) => {
      const values: Values = times.map(() => undefined);
      const gap = gapOf(field);
      for (const time of grid) values[positions.get(Math.round(time * 1000))!] = gap;
      for (const [row, index] of indexes.entries()) values[index!] = field.values[row] ?? gap;
      const name = getFieldDisplayName(field, frame, frames);
      return { field, line: { name, labels: {}, query: 0, values, display: displayOf(field) } };
    });
  });
  return { times, series };
}

/** Returns what stands for a missing value. */
function gapOf({ config }: Field): number | null {
  if (config.nullValueMode === "null as zero") return 0;
  return config.noValue?.trim() && isNumber(Number(config.noValue)) ? Number(config.noValue) : null;
}

export function timeSeries({ times, series }: Placed, { type, options }: View): Frame {
  const { showLegend, displayMode, calcs = [] } = options.legend ?? {};
  const hasLegend = showLegend !== false && displayMode !== "hidden";
  const lines = series.map(({ field, line }): Line => {
    const { color, custom = {} } = field.config;
    const stacking = type === "barchart" ? { mode: options.stacking } : (custom.stacking ?? {});
    const isStacked = stacking.mode === "normal" || stacking.mode === "percent";
    const present = line.values.filter((value) => value !== undefined);
    const sampled = { ...field, values: gapOf(field) === null ? field.values : present, state: {} };
    const summary = calcs.map((calc) => {
      const { id } = fieldReducers.get(calc);
      const value = reduceField({ field: sampled, reducers: [id] })[id];
      const text = /count|^allIs/i.test(id) ? String(value) : line.display!(value).text;
      return `${id.replace("NotNull", "")} ${text}`;
    });
    const constant = custom.transform === "constant" && present.find(isNumber);
    return {
      ...line,
      ...(isNumber(constant) && { values: times.map(() => constant) }),
      colour: color?.mode === "fixed" ? toColour(color.fixedColor) : undefined,
      negative: custom.transform === "negative-Y",
      dashed: ["dash", "dot"].includes(custom.lineStyle?.fill),
      stack: isStacked ? `${stacking.mode} ${stacking.group ?? "A"}` : undefined,
      axis: stacking.mode === "percent" ? SHARES : axisOf(field),
      summary,
      undrawn: !!custom.hideFrom?.viz,
      unlisted: !hasLegend || !!custom.hideFrom?.legend,
    };
  });
  return { times, lines: lines.filter(({ undrawn, unlisted }) => !(undrawn && unlisted)) };
}

const SHARES: Axis = { key: "shares", max: 1, hasShares: true };

/** As in Grafana, fields share an axis if they have the same unit, limits and side. */
function axisOf({ config }: Field): Axis {
  const { unit = "none", min, max, thresholds, custom = {} } = config;
  const isRight = custom.axisPlacement === "right";
  const isLogarithmic = custom.scaleDistribution?.type === "log";
  const hasLines = (custom.thresholdsStyle?.mode ?? "off") !== "off";
  const position = (value: number) =>
    thresholds?.mode === "percentage"
      ? (min ?? 0) + (((max ?? NaN) - (min ?? 0)) * value) / 100
      : value;
  const steps = hasLines ? (thresholds?.steps ?? []) : [];
  return {
    key: JSON.stringify([unit, min, max, isRight, isLogarithmic]),
    isRight,
    isLogarithmic,
    min,
    max,
    softMin: custom.axisSoftMin,
    softMax: custom.axisSoftMax,
    isBinary: /^(bytes|[kmgt]bytes|bits|binBps|binbps|[KMGT]iBs)$/.test(unit),
    thresholds: steps
      .map(({ value, color }) => ({ from: position(value), colour: toColour(color) ?? "" }))
      .filter(({ from, colour }) => isNumber(from) && colour),
  };
}

export function heatMap({ times, series }: Placed, { type, options }: View): Frame {
  const visible = series.filter(({ field }) => !field.config.custom?.hideFrom?.viz);
  if (type !== "heatmap") return { times, lines: visible.map(({ line }) => line), rows: "states" };

  const formatter = (options: { unit?: string; decimals?: number } | undefined) => {
    const format = getValueFormat(options?.unit || "short");
    return (value: number) => formattedValueToString(format(value, options?.decimals));
  };
  const [cell, bound] = [formatter(options.cellValues), formatter(options.yAxis)];
  const { le, ge } = options.filterValues ?? {};
  const isHidden = (value: number) => value <= (le ?? -Infinity) || value >= (ge ?? Infinity);
  const numberOf = (name: string) => (name ? Number(name.replace("Inf", "Infinity")) : NaN);

  const rows = visible.map(({ line }) => line);
  const areBounds = rows.every(({ name }) => !Number.isNaN(numberOf(name)));
  if (areBounds) rows.sort((a, b) => numberOf(a.name) - numberOf(b.name));
  const lines = rows.reverse().map((line): Line => {
    const limit = numberOf(line.name);
    return {
      ...line,
      name: areBounds && options.yAxis?.unit && isNumber(limit) ? bound(limit) : line.name,
      values: line.values.map((value) => (isNumber(value) && isHidden(value) ? null : value)),
      display: (value) => ({ text: isNumber(value) ? cell(value) : DASH }),
    };
  });
  return { times, lines, rows: "ordered" };
}
