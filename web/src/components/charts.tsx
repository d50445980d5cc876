// Time series charts, drawn with uPlot. All charts of a node share one cursor and zoom range.

import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { css } from "./colour";
import { dark } from "../dom";
import * as u from "../units";

export interface Line {
  /** The name of the vital to plot. */
  metric: string;
  label: string;
  /** The name of a CSS custom property. */
  colour: string;
  /** Converts each value before it is plotted. */
  transform?: (v: number) => number;
}

export interface Chart {
  title: string;
  help: string;
  lines: Line[];
  format: (v: number) => string;
  /** The y axis extends to at least this value. */
  top?: number;
  /** Places ticks at powers of two, for sizes in bytes. */
  binary?: boolean;
  /** In pixels. */
  height?: number;
}

/** Null is a gap. Undefined is a time between the samples of a slow series. */
type Values = (number | null | undefined)[];

interface Marker {
  time: number;
  message: string;
}

/** Timestamps in seconds, oldest first, and the matching values of each vital. */
export interface ChartData {
  times: number[];
  values: Map<string, Values>;
  /** The minima and maxima around the values. */
  bands?: Map<string, [Values, Values]>;
}

const HEIGHT = 150;
const sync = uPlot.sync("node");
/** Index of the sample under the pointer. */
const hover = signal<number | null>(null);

/** The visible time range, in Unix seconds. */
export interface Zoom {
  from: number;
  to: number;
}

export function ChartView({
  chart,
  samples,
  zoom,
  onZoom,
  version,
  events,
}: {
  chart: Chart;
  samples: ChartData;
  zoom: Zoom | null;
  onZoom: (z: Zoom | null) => void;
  /** Changes when `samples` is modified in place. */
  version?: number;
  events?: Marker[];
}) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const onZoomRef = useRef(onZoom);
  onZoomRef.current = onZoom;
  const markers = useRef<Marker[]>([]);
  markers.current = events ?? [];
  const height = chart.height ?? HEIGHT;

  useEffect(() => {
    const element = container.current!;
    const p = new uPlot(
      options(chart, element.clientWidth, (z) => onZoomRef.current(z), markers, !!samples.bands),
      data(chart, samples),
      element,
    );
    plot.current = p;
    const observer = new ResizeObserver(() => {
      if (element.clientWidth > 0 && element.clientWidth !== p.width)
        p.setSize({ width: element.clientWidth, height });
    });
    observer.observe(element);
    return () => {
      observer.disconnect();
      // A destroyed chart does not report that the pointer has left.
      hover.value = null;
      p.destroy();
    };
    // uPlot reads colours once, so a theme change recreates the chart.
  }, [chart, dark.value]);

  useEffect(() => {
    const p = plot.current;
    if (!p) return;
    p.batch(() => {
      p.setData(data(chart, samples), false);
      const first = samples.times[0] ?? 0;
      const last = samples.times[samples.times.length - 1] ?? 1;
      const { from, to } = zoom ?? { from: first, to: last };
      p.setScale("x", { min: from, max: Math.max(to, from + 1) });
    });
  }, [version, events?.length, zoom, chart, samples, dark.value]);

  const formatAt = (line: Line, i: number): string => {
    const values = samples.values.get(line.metric) ?? [];
    while (i > 0 && values[i] === undefined) i--;
    const v = values[i] ?? null;
    return v === null ? u.DASH : chart.format(line.transform ? line.transform(v) : v);
  };
  const last = (line: Line) => formatAt(line, samples.times.length - 1);
  const hoverIndex = hover.value;
  return (
    <figure class="chart">
      <figcaption>
        <h3 title={chart.help}>{chart.title}</h3>
        <span class="chart-now">
          {chart.lines.map((l) => (
            <span key={l.metric}>
              <i style={{ background: `var(${l.colour})` }} aria-hidden="true" /> {l.label}{" "}
              <b>{hoverIndex === null ? last(l) : formatAt(l, hoverIndex)}</b>
            </span>
          ))}
        </span>
      </figcaption>
      <div
        ref={container}
        class="chart-box"
        style={{ height: `${height}px` }}
        role="img"
        aria-label={`${chart.title}: ${chart.lines.map((l) => `${l.label} ${last(l)}`).join(", ")}`}
      />
    </figure>
  );
}

/** Returns the times, each line, and then the upper and lower edge of each line's band. */
function data(chart: Chart, samples: ChartData): uPlot.AlignedData {
  const empty = samples.times.map(() => null);
  const convert = ({ transform }: Line, values: Values = empty) =>
    transform ? values.map((v) => (v == null ? v : transform(v))) : values;
  const edges = chart.lines.flatMap((line) => {
    const [min, max] = samples.bands?.get(line.metric) ?? [];
    const inverts = line.transform && line.transform(1) < line.transform(0);
    return (inverts ? [min, max] : [max, min]).map((values) => convert(line, values));
  });
  const lines = chart.lines.map((line) => convert(line, samples.values.get(line.metric)));
  return [samples.times, ...lines, ...edges];
}

/** Formats axis ticks, leaving out labels that round to the same text as the previous one. */
function tickLabels(ticks: number[], format: (v: number) => string): (string | null)[] {
  return ticks
    .map((tick) => format(tick))
    .map((label, i, labels) => (label === labels[i - 1] ? null : label));
}

function options(
  chart: Chart,
  width: number,
  onZoom: (z: Zoom | null) => void,
  markers: { current: Marker[] },
  banded: boolean,
): uPlot.Options {
  const muted = css("--muted");
  const grid = css("--line");
  const font = `11px ${css("--font")}`;
  const axis = { stroke: muted, grid: { stroke: grid, width: 1 }, ticks: { show: false }, font };
  return {
    width: Math.max(width, 50),
    height: chart.height ?? HEIGHT,
    padding: [8, 26, 0, 0],
    legend: { show: false },
    scales: {
      x: { time: true, auto: false },
      y: {
        range: (_, min, max) => {
          const top = Math.max(max ?? 0, chart.top ?? 0);
          return [Math.min(0, min ?? 0), top > 0 ? (top === chart.top ? top : top * 1.1) : 1];
        },
      },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 85,
        values: (p, ticks) => tickLabels(ticks, (t) => formatTime(p, t)),
      },
      {
        ...axis,
        size: 62,
        gap: 4,
        space: 32,
        values: (_, ticks) => tickLabels(ticks, chart.format),
        ...(chart.binary ? { incrs: POWERS_OF_TWO } : {}),
      },
    ],
    series: [
      {},
      ...chart.lines.map((l, i) => ({
        label: l.label,
        stroke: css(l.colour),
        width: 1.5,
        points: { show: false, filter: isolatedPoints, size: 4, fill: css(l.colour) },
        ...(i === 0 && !banded ? { fill: `${css(l.colour)}22` } : {}),
      })),
      ...chart.lines.flatMap(() => [0, 1].map(() => ({ width: 0, points: { show: false } }))),
    ],
    bands: chart.lines.map((l, i) => {
      const upper = 1 + chart.lines.length + 2 * i;
      return { series: [upper, upper + 1], fill: `${css(l.colour)}40` };
    }),
    cursor: {
      y: false,
      sync: { key: sync.key, setSeries: false },
      drag: { x: true, y: false, setScale: false },
      points: { size: 6 },
    },
    hooks: {
      setSelect: [
        (p) => {
          if (p.select.width < 5) return;
          onZoom({
            from: p.posToVal(p.select.left, "x"),
            to: p.posToVal(p.select.left + p.select.width, "x"),
          });
          p.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
        },
      ],
      setCursor: [(p) => updateTooltip(p, markers.current)],
      draw: [(p) => drawMarkers(p, markers.current)],
      ready: [
        (p) => {
          p.over.addEventListener("dblclick", () => onZoom(null));
          const tip = document.createElement("div");
          tip.className = "chart-tip";
          p.over.append(tip);
        },
      ],
    },
  };
}

/** Returns the indexes of samples that have a gap on both sides, which no line would show. */
function isolatedPoints(p: uPlot, series: number): number[] {
  const values = p.data[series] as Values;
  const defined = [...values.keys()].filter((i) => values[i] !== undefined);
  const isSample = (n: number) => values[defined[n] ?? -1] != null;
  return defined.filter((_, n) => isSample(n) && !isSample(n - 1) && !isSample(n + 1));
}

const POWERS_OF_TWO = Array.from({ length: 60 }, (_, i) => 2 ** i);

/** Formats a time, with its date if the chart spans more than half a day. */
function formatTime(p: uPlot, time: number): string {
  const { min = 0, max = 0 } = p.scales["x"]!;
  return new Date(time * 1000).toLocaleString("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    ...(max - min > 43_200 ? { day: "numeric", month: "short" } : { second: "2-digit" }),
  });
}

/** Draws a dashed vertical line for each event. */
function drawMarkers(p: uPlot, markers: Marker[]): void {
  const { ctx, bbox } = p;
  ctx.save();
  ctx.strokeStyle = css("--muted");
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([4, 4]);
  ctx.beginPath();
  for (const { time } of markers) {
    const x = Math.min(p.valToPos(time, "x", true), bbox.left + bbox.width);
    if (x < bbox.left) continue;
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}

/** Shows the time and any event under the cursor. The values appear in the legends. */
function updateTooltip(p: uPlot, markers: Marker[]): void {
  const tip = p.over.querySelector<HTMLElement>(".chart-tip");
  if (!tip) return;
  const i = p.cursor.idx;
  const left = p.cursor.left ?? -1;
  if (i === null || i === undefined || left < 0) {
    tip.style.display = "none";
    hover.value = null;
    return;
  }
  hover.value = i;
  const event = markers.find(({ time }) => Math.abs(p.valToPos(time, "x") - left) < 5);
  tip.textContent = formatTime(p, p.data[0][i]!) + (event ? ` ${event.message}` : "");
  tip.style.display = "block";
  const max = p.over.clientWidth - tip.offsetWidth;
  tip.style.left = `${Math.max(0, Math.min(max, left - tip.offsetWidth / 2))}px`;
}
