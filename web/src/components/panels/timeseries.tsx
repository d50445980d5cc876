// Lines over time, optionally stacked, with a legend that follows the cursor.

import { useMemo, useState } from "preact/hooks";
import type uPlot from "uplot";
import { percent } from "../../units";
import {
  cssColour,
  format,
  isNumber,
  lineColour,
  reduce,
  stack,
  stackOf,
  summarise,
  valueAt,
  withOthers,
} from "./lines";
import { canvasColour, distinct, type PlotOptions, RIGHT, usePlot } from "./plot";
import type { Axis, Line, Panel, Values, ViewProps } from "./types";

/** More lines than this are combined, because nobody can tell them apart. */
const LINES_MAX = 40;
const POWERS_OF_TWO = Array.from({ length: 60 }, (_, i) => 2 ** i);
/** Byte rates are shown without fractions of a byte, so their ticks must not have any. */
const WHOLE_STEPS = Array.from({ length: 18 }, (_, i) => [1, 2, 5].map((n) => n * 10 ** i)).flat();
/** uPlot's number for that kind of scale. */
const LOGARITHMIC = 3;
const AXIS_CHARACTER_PIXELS = 6.5;
/** Starts the column of a legend that has the last value. */
const LAST = "last ";

/** A line with its CSS colour and its axis. */
type Drawn = Line & { css: string; axis: Axis };

export function TimeSeries({ panel, frame }: ViewProps) {
  const [isolated, setIsolated] = useState<string | null>(null);
  const all = useMemo(
    () =>
      combined(frame.lines, !!panel.stacked).map((line, index): Drawn => {
        const band = panel.stacked ? undefined : line.band;
        return { ...line, band, css: lineColour(line, index), axis: axisOf(line, panel) };
      }),
    [frame, panel.stacked],
  );
  const lines = useMemo(() => {
    const chosen = all.filter(({ name }) => name === isolated);
    return chosen.length ? chosen : all.filter(({ undrawn }) => !undrawn);
  }, [all, isolated]);
  const axes = axesOf(lines);

  const data = useMemo(() => {
    const edges = lines.flatMap(({ band }) => (band ? [band[1], band[0]] : []));
    return [frame.times, ...stack(lines, !!panel.stacked), ...edges] as uPlot.AlignedData;
  }, [lines]);
  const styles = lines.map(({ values, labels, band, summary, ...style }) => [style, !!band]);
  const shape = JSON.stringify([styles, panel.stacked, panel.unit]);
  const { container, hover } = usePlot(() => options(panel, lines), shape, data);

  const listed = panel.hide_legend ? [] : all.filter(({ unlisted }) => !unlisted);
  const columnsOf = (line: Line) =>
    line.summary ??
    (panel.legend_values ?? []).map(
      (reducer) => `${reducer} ${format(reduce(line.values, reducer), line, panel)}`,
    );
  const hasColumns = !!panel.legend_values?.length || listed.some(({ summary }) => summary?.length);
  const sideOf = ({ axis }: Drawn) => {
    const position = axes.findIndex(({ key }) => key === axis.key);
    if (position < 1) return "";
    return axes.length > 2 ? ` (right axis ${position})` : " (right axis)";
  };
  const textAt = (line: Line, index: number) => format(valueAt(line.values, index), line, panel);
  const end = frame.times.length - 1;
  // The last value and the one under the cursor share the final column.
  const valuesOf = (line: Line) => {
    const columns = columnsOf(line);
    const last = columns.find((text) => text.startsWith(LAST));
    const isLabelled = hasColumns && hover == null;
    return (
      <>
        {columns.map((text) => text !== last && <small key={text}>{text}</small>)}
        <b>
          {isLabelled && <span>{LAST}</span>}
          {isLabelled && last ? last.slice(LAST.length) : textAt(line, hover ?? end)}
        </b>
      </>
    );
  };
  const summary = all.map((line) => `${line.name} ${textAt(line, end)}`).join(", ");
  return (
    <>
      <div
        ref={container}
        class="chart-box"
        tabIndex={0}
        role="img"
        aria-label={`${panel.title}: ${summary}`}
      />
      {listed.length > 0 && (
        <ul class={hasColumns ? "chart-legend chart-legend-table" : "chart-legend"}>
          {listed.map((line, index) => (
            <li key={index}>
              <button
                type="button"
                title={`Show only ${line.name}`}
                aria-pressed={line.name === isolated}
                onClick={() => setIsolated(line.name === isolated ? null : line.name)}
              >
                <i style={{ backgroundColor: line.css }} />
                <span>
                  {line.name}
                  {sideOf(line)}
                </span>
                {valuesOf(line)}
              </button>
            </li>
          ))}
        </ul>
      )}
    </>
  );
}

/** Combines lines if there are too many, and they are all drawn in the same way. */
function combined(lines: Line[], isStacked: boolean): Line[] {
  const kinds = new Set(
    lines.map((l) => JSON.stringify([l.axis?.key, l.stack, l.undrawn, !!l.negative])),
  );
  if (lines.length <= LINES_MAX || kinds.size > 1) return lines;
  return isStacked || lines[0]!.stack ? withOthers(lines, LINES_MAX - 1) : summarise(lines);
}

function axisOf({ axis, unit }: Line, { min, max, thresholds }: Panel): Axis {
  return { isBinary: unit === "bytes", ...(axis ?? { key: "panel", min, max, thresholds }) };
}

/** Returns the axes of some lines. The first is drawn on the left, and the others on the right. */
function axesOf(lines: Drawn[]): Axis[] {
  const all = lines.map(({ axis }) => axis);
  const axes = all.filter(({ key }, index) => all.findIndex((one) => one.key === key) === index);
  return axes.sort((a, b) => Number(!!a.isRight) - Number(!!b.isRight));
}

function options(panel: Panel, lines: Drawn[]): PlotOptions {
  const stacks = lines.map((line) => stackOf(line, !!panel.stacked));
  const axes = axesOf(lines);
  const series: uPlot.Series[] = [{}];
  const edges: uPlot.Series[] = [];
  const bands: uPlot.Band[] = [];
  for (const [index, line] of lines.entries()) {
    const colour = canvasColour(line.css);
    const isStacked = stacks[index] !== undefined;
    const scale = line.axis.key;
    const isFilled = isStacked || (lines.length <= 2 && !line.band && !line.dashed);
    series.push({
      scale,
      stroke: colour,
      // The edge of a layer without height would hide that of the layer below it.
      width: isStacked ? 0 : 1.5,
      points: { show: false, filter: isolatedPoints, size: 4, fill: colour },
      ...(line.dashed && { dash: [8, 6] }),
      ...(isFilled && { fill: `${colour}${isStacked ? "b0" : "22"}` }),
    });

    const base = stacks.slice(0, index).lastIndexOf(stacks[index]);
    if (isStacked && base >= 0)
      bands.push({ series: [index + 1, base + 1], dir: line.negative ? 1 : -1 });
    if (line.band) {
      const upper = 1 + lines.length + edges.length;
      const edge = () => ({ scale, width: 0, points: { show: false } });
      edges.push(edge(), edge());
      bands.push({ series: [upper, upper + 1], fill: `${colour}38` });
    }
  }

  return {
    series: [...series, ...edges],
    bands,
    axes: axes.map((axis, index) => ({
      ...axisOptions(
        panel,
        lines.filter((line) => line.axis.key === axis.key),
      ),
      ...(index > 0 && { side: RIGHT, grid: { show: false } }),
    })),
    draw: (plot) => {
      for (const axis of axes) drawThresholds(plot, axis);
    },
  };
}

/** Describes the axis that `lines` share. */
function axisOptions({ value_names }: Panel, lines: Drawn[]): PlotOptions["axes"][number] {
  const first = lines[0]!;
  const { key, min, max, softMin, softMax, isBinary, hasShares, isLogarithmic } = first.axis;
  const isMirrored = lines.some((line) => line.negative);
  const label = (tick: number) => {
    const value = isMirrored ? Math.abs(tick) : tick;
    return hasShares ? percent(value) : format(value, first, { value_names });
  };
  const linear: PlotOptions["axes"][number] = {
    scale: key,
    range(_, low, high) {
      const bottom = (isMirrored ? null : min) ?? Math.min(0, softMin ?? 0, (low ?? 0) * 1.05);
      const top = max ?? Math.max(0, softMax ?? 0, (high ?? 0) * 1.05);
      return [bottom, top > bottom ? top : bottom + 1];
    },
    space: 28,
    size: (_, labels) =>
      12 + AXIS_CHARACTER_PIXELS * Math.max(5, ...(labels ?? []).map((l) => l?.length ?? 0)),
    values: (_, ticks) => distinct(ticks.map((tick) => (tick == null ? "" : label(tick)))),
    ...(isBinary && { incrs: POWERS_OF_TWO }),
    ...(first.unit === "bytes/s" && !first.scale && { incrs: WHOLE_STEPS }),
  };
  if (!isLogarithmic || isMirrored) return linear;

  const power = (value: number | null | undefined, round: (exponent: number) => number) =>
    isNumber(value) && value > 0 ? 10 ** round(Math.log10(value)) : undefined;
  return {
    ...linear,
    distr: LOGARITHMIC,
    range(_, low, high) {
      const bottom = power(min, Math.floor) ?? power(low, Math.floor) ?? 1;
      return [bottom, Math.max(bottom * 10, power(max ?? high, Math.ceil) ?? 0)];
    },
    filter: (_, ticks) => ticks.map((tick) => (/^1e/.test(tick.toExponential(0)) ? tick : null)),
    grid: { show: false },
  };
}

function drawThresholds(plot: uPlot, { key, thresholds }: Axis) {
  const { ctx, bbox } = plot;
  for (const { from, colour } of thresholds ?? []) {
    const y = from == null ? -1 : plot.valToPos(from, key, true);
    if (y < bbox.top || y > bbox.top + bbox.height) continue;
    ctx.save();
    ctx.fillStyle = canvasColour(cssColour(colour) ?? "var(--muted)");
    ctx.fillRect(bbox.left, y, bbox.width, devicePixelRatio);
    ctx.restore();
  }
}

/** Returns the indexes of samples that have a gap on both sides, which no line would show. */
function isolatedPoints(plot: uPlot, series: number): number[] {
  const values = plot.data[series] as Values;
  const defined = [...values.keys()].filter((i) => values[i] !== undefined);
  const isSample = (n: number) => values[defined[n] ?? -1] != null;
  return defined.filter((_, n) => isSample(n) && !isSample(n - 1) && !isSample(n + 1));
}
