// A row of colours over time for each series.

import { useMemo, useRef } from "preact/hooks";
import type uPlot from "uplot";
import { collator } from "../../cluster/store";
import { dark } from "../../dom";
import * as u from "../../units";
import { colour } from "../colour";
import { cssColour, format, isNumber, limits, reduce, thresholdColour, valueAt } from "./lines";
import { canvasColour, type PlotOptions, usePlot } from "./plot";
import type { Line, Panel, ViewProps } from "./types";

const LABEL_HEIGHT_PIXELS = 12;
const LABEL_CHARACTERS_MAX = 26;
const CHARACTER_PIXELS = 6.6;
/** With more states than this, the legend is a scale. */
const STATES_MAX = 20;

interface Picture {
  panel: Panel;
  rows: Line[];
  min: number;
  max: number;
}

export function HeatMap({ panel, frame }: ViewProps) {
  const picture = useMemo((): Picture => {
    const rows = frame.rows ? frame.lines : rowsOf(frame.lines);
    const extremes = rows.flatMap(({ values }) => [reduce(values, "min"), reduce(values, "max")]);
    const [min, max] = limits(panel, rows, extremes);
    return { panel, rows, min, max };
  }, [frame]);
  const latest = useRef(picture);
  latest.current = picture;

  const { rows, min, max } = picture;
  const data = useMemo(() => [frame.times, frame.times.map(() => null)], [frame]);
  const shape = rows.map(({ name }) => name).join();
  const { container } = usePlot(() => options(latest), shape, data as uPlot.AlignedData);
  const [low, high] = [min, max].map((value) => format(value, rows[0]!, panel));
  const states = useMemo(() => (frame.rows === "states" ? statesOf(picture) : []), [picture]);
  const count = `${u.integer(rows.length)} series`;
  return (
    <>
      <div
        ref={container}
        class="chart-box"
        tabIndex={0}
        role="img"
        aria-label={`${panel.title}: heat map of ${count}, from ${low} to ${high}`}
      />
      {states.length > 0 ? (
        <p class="heat-states dim">
          {states.map(([text, colour]) => (
            <span key={text}>
              <i class="swatch" style={{ backgroundColor: colour }} /> {text}
            </span>
          ))}
        </p>
      ) : (
        <p class="scale heat-scale">
          {count}: {low}
          <span class="scale-steps">
            {Array.from({ length: 20 }, (_, i) => (
              <i
                key={i}
                style={{ backgroundColor: fill(picture, rows[0]!, min + ((max - min) * i) / 19) }}
              />
            ))}
          </span>
          {high}
        </p>
      )}
    </>
  );
}

/** Orders the rows by name. The buckets of a histogram are cumulative, so they are subtracted. */
function rowsOf(lines: Line[]): Line[] {
  const bounds = new Set(lines.flatMap(({ labels }) => labels.le ?? []));
  if (bounds.size < lines.length)
    return [...lines].sort((a, b) => collator.compare(a.name, b.name));

  const sorted = [...lines].sort((a, b) => u.toNumber(b.labels.le!) - u.toNumber(a.labels.le!));
  return sorted.map((line, row) => ({
    ...line,
    name: `≤ ${line.labels.le}`,
    unit: "",
    scale: 1,
    values: line.values.map((v, i) => v && v - (sorted[row + 1]?.values[i] ?? 0)),
  }));
}

const fill = ({ panel, min, max }: Picture, { display }: Line, value: number) =>
  cssColour(display ? display(value).colour : thresholdColour(panel, value)) ??
  colour((value - min) / (max - min), dark.peek()).fill;

/** Returns the text and colour of each value that occurs, unless there are too many. */
function statesOf(picture: Picture): [string, string][] {
  const states = new Map<string, string>();
  for (const line of picture.rows) {
    for (const value of new Set(line.values.filter(isNumber))) {
      states.set(format(value, line), fill(picture, line, value));
      if (states.size > STATES_MAX) return [];
    }
  }
  return [...states].sort(([a], [b]) => collator.compare(a, b));
}

/** Cuts out the middle of a long name, because names often differ only in a number at their end. */
function shorten(name: string): string {
  const half = LABEL_CHARACTERS_MAX / 2;
  return name.length > LABEL_CHARACTERS_MAX
    ? `${name.slice(0, half - 1)}…${name.slice(-half)}`
    : name;
}

function options(latest: { current: Picture }): PlotOptions {
  const { rows } = latest.current;
  const nameAt = (position: number) =>
    shorten(rows[rows.length - 1 - Math.floor(position)]?.name ?? "");
  const longest = rows.reduce((length, _, i) => Math.max(length, nameAt(i).length), 4);

  return {
    series: [{}, {}],
    axes: [
      {
        scale: "y",
        range: () => [0, rows.length],
        grid: { show: false },
        size: 12 + CHARACTER_PIXELS * longest,
        splits(plot) {
          const height = plot.bbox.height / devicePixelRatio;
          const every = Math.ceil((rows.length * LABEL_HEIGHT_PIXELS) / Math.max(1, height));
          return rows.flatMap((_, i) => (i % every ? [] : [rows.length - i - 0.5]));
        },
        values: (_, positions) => positions.map(nameAt),
      },
    ],
    draw: (plot) => draw(plot, latest.current),
    describe(plot) {
      if (!plot.over.matches(":hover")) return "";
      const { rows, panel } = latest.current;
      const row = Math.floor((plot.cursor.top! / plot.over.clientHeight) * rows.length);
      const line = rows[row];
      return line
        ? `${line.name}: ${format(valueAt(line.values, plot.cursor.idx!), line, panel)}`
        : "";
    },
  };
}

/** Rows that share a line of pixels show their highest value, so that no outlier disappears. */
function draw(plot: uPlot, picture: Picture) {
  const { ctx, bbox } = plot;
  const { rows } = picture;
  const stripes = Math.min(rows.length, Math.floor(bbox.height));
  const gap = bbox.height / stripes >= 8 ? 1 : 0;
  const columns = plot.data[0].length;
  const x = (column: number) => {
    const position = Math.min(1, Math.max(0, (column - 0.5) / Math.max(1, columns - 1)));
    return Math.round(bbox.left + position * bbox.width);
  };
  const y = (stripe: number) => Math.round(bbox.top + (stripe * bbox.height) / stripes);
  const firstRow = (stripe: number) => Math.floor((stripe * rows.length) / stripes);
  const resolved = new Map<string, string>();

  ctx.save();
  for (let stripe = 0; stripe < stripes; stripe++) {
    const lines = rows.slice(firstRow(stripe), firstRow(stripe + 1));
    const height = y(stripe + 1) - y(stripe) - gap;
    for (let column = 0; column < columns; column++) {
      const values = lines.map((line) => valueAt(line.values, column)).filter(isNumber);
      if (values.length === 0) continue;
      const name = fill(picture, lines[0]!, Math.max(...values));
      if (!resolved.has(name)) resolved.set(name, canvasColour(name));
      ctx.fillStyle = resolved.get(name)!;
      ctx.fillRect(x(column), y(stripe), x(column + 1) - x(column), height);
    }
  }
  ctx.restore();
}
