// Lines over time, optionally stacked, with a legend that follows the cursor.

import { useMemo, useState } from "preact/hooks";
import type uPlot from "uplot";
import {
  cssColour,
  format,
  lineColour,
  reduce,
  stack,
  summarise,
  valueAt,
  withOthers,
} from "./lines";
import { canvasColour, distinct, type PlotOptions, usePlot } from "./plot";
import type { Line, Panel, Values, ViewProps } from "./types";

/** More lines than this are combined, because nobody can tell them apart. */
const LINES_MAX = 40;
const POWERS_OF_TWO = Array.from({ length: 60 }, (_, i) => 2 ** i);
/** Byte rates are shown without fractions of a byte, so their ticks must not have any. */
const WHOLE_STEPS = Array.from({ length: 18 }, (_, i) => [1, 2, 5].map((n) => n * 10 ** i)).flat();
const AXIS_CHARACTER_PIXELS = 6.5;

export function TimeSeries({ panel, frame }: ViewProps) {
  const [isolated, setIsolated] = useState<string | null>(null);
  const all = useMemo(() => {
    const { lines } = frame;
    const fewer = () => (panel.stacked ? withOthers(lines, LINES_MAX - 1) : summarise(lines));
    const shown = lines.length > LINES_MAX ? fewer() : lines;
    return shown.map((line, index) => {
      const band = panel.stacked ? undefined : line.band;
      return { ...line, band, css: lineColour(line, index) };
    });
  }, [frame, panel.stacked]);
  const lines = useMemo(() => {
    const chosen = all.filter(({ name }) => name === isolated);
    return chosen.length ? chosen : all;
  }, [all, isolated]);

  const data = useMemo(() => {
    const edges = lines.flatMap(({ band }) => (band ? [band[1], band[0]] : []));
    return [frame.times, ...stack(lines, !!panel.stacked), ...edges] as uPlot.AlignedData;
  }, [lines]);
  const styles = lines.map(({ values, labels, band, ...style }) => [style, !!band]);
  const { stacked, min, max, thresholds } = panel;
  const shape = JSON.stringify([styles, stacked, min, max, thresholds]);
  const { container, hover } = usePlot(() => options(panel, lines), shape, data);

  const textAt = (line: Line, index: number) => format(valueAt(line.values, index), line, panel);
  const end = frame.times.length - 1;
  const summary = all.map((line) => `${line.name} ${textAt(line, end)}`).join(", ");
  return (
    <>
      <div ref={container} class="chart-box" role="img" aria-label={`${panel.title}: ${summary}`} />
      {!panel.hide_legend && (
        <ul
          class={panel.legend_values?.length ? "chart-legend chart-legend-table" : "chart-legend"}
        >
          {all.map((line, index) => (
            <li key={index}>
              <button
                type="button"
                title={`Show only ${line.name}`}
                aria-pressed={line.name === isolated}
                onClick={() => setIsolated(line.name === isolated ? null : line.name)}
              >
                <i style={{ backgroundColor: line.css }} />
                <span>{line.name}</span>
                {panel.legend_values?.map((reducer) => (
                  <small key={reducer}>
                    {reducer} {format(reduce(line.values, reducer), line, panel)}
                  </small>
                ))}
                <b>{textAt(line, hover ?? end)}</b>
              </button>
            </li>
          ))}
        </ul>
      )}
    </>
  );
}

function options(panel: Panel, lines: (Line & { css: string })[]): PlotOptions {
  const isStacked = (line: Line) => !!panel.stacked && !line.unstacked;
  const series: uPlot.Series[] = [{}];
  const edges: uPlot.Series[] = [];
  const bands: uPlot.Band[] = [];
  for (const [index, line] of lines.entries()) {
    const colour = canvasColour(line.css);
    const isFilled = isStacked(line) || (lines.length <= 2 && !line.band && !line.dashed);
    series.push({
      stroke: colour,
      // The edge of a layer without height would hide that of the layer below it.
      width: isStacked(line) ? 0 : 1.5,
      points: { show: false, filter: isolatedPoints, size: 4, fill: colour },
      ...(line.dashed && { dash: [8, 6] }),
      ...(isFilled && { fill: `${colour}${isStacked(line) ? "b0" : "22"}` }),
    });

    const base = lines.findLastIndex(
      (other, i) => i < index && isStacked(other) && !other.negative === !line.negative,
    );
    if (isStacked(line) && base >= 0)
      bands.push({ series: [index + 1, base + 1], dir: line.negative ? 1 : -1 });
    if (line.band) {
      const upper = 1 + lines.length + edges.length;
      edges.push({ width: 0, points: { show: false } }, { width: 0, points: { show: false } });
      bands.push({ series: [upper, upper + 1], fill: `${colour}38` });
    }
  }

  const first = lines[0]!;
  const isMirrored = lines.some((line) => line.negative);
  const label = (value: number) =>
    format(isMirrored ? Math.abs(value) : value, first, { value_names: panel.value_names });
  return {
    series: [...series, ...edges],
    bands,
    range(_, low, high) {
      const bottom = (isMirrored ? null : panel.min) ?? Math.min(0, (low ?? 0) * 1.05);
      const top = panel.max ?? Math.max(0, (high ?? 0) * 1.05);
      return [bottom, top > bottom ? top : bottom + 1];
    },
    axis: {
      space: 28,
      size: (_, labels) =>
        12 + AXIS_CHARACTER_PIXELS * Math.max(5, ...(labels ?? []).map((l) => l?.length ?? 0)),
      values: (_, ticks) => distinct(ticks.map(label)),
      ...(first.unit === "bytes" && { incrs: POWERS_OF_TWO }),
      ...(first.unit === "bytes/s" && !first.scale && { incrs: WHOLE_STEPS }),
    },
    draw: (plot) => drawThresholds(plot, panel),
  };
}

function drawThresholds(plot: uPlot, panel: Panel) {
  const { ctx, bbox } = plot;
  for (const { from, colour } of panel.thresholds ?? []) {
    const y = from == null ? -1 : plot.valToPos(from, "y", true);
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
