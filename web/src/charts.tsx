// Time series charts, drawn with uPlot. All charts of a node share one cursor and zoom range.

import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { css } from "./colour";
import { dark } from "./dom";
import * as u from "./units";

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
}

/** Timestamps in seconds, oldest first, and the matching values of each vital. */
export interface ChartData {
  times: number[];
  values: Map<string, (number | null)[]>;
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
}: {
  chart: Chart;
  samples: ChartData;
  zoom: Zoom | null;
  onZoom: (z: Zoom | null) => void;
  version: number;
}) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const onZoomRef = useRef(onZoom);
  onZoomRef.current = onZoom;

  useEffect(() => {
    const element = container.current!;
    const p = new uPlot(
      options(chart, element.clientWidth, (z) => onZoomRef.current(z)),
      data(chart, samples),
      element,
    );
    plot.current = p;
    const observer = new ResizeObserver(() => {
      if (element.clientWidth > 0 && element.clientWidth !== p.width)
        p.setSize({ width: element.clientWidth, height: HEIGHT });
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
  }, [version, zoom, chart, samples, dark.value]);

  const formatAt = (line: Line, i: number): string => {
    const v = samples.values.get(line.metric)?.[i] ?? null;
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
        role="img"
        aria-label={`${chart.title}: ${chart.lines.map((l) => `${l.label} ${last(l)}`).join(", ")}`}
      />
    </figure>
  );
}

function data(chart: Chart, samples: ChartData): uPlot.AlignedData {
  const lines = chart.lines.map((l) => {
    const values = samples.values.get(l.metric) ?? samples.times.map(() => null);
    return l.transform ? values.map((v) => (v === null ? null : l.transform!(v))) : values;
  });
  return [samples.times, ...lines];
}

/** Formats axis ticks, leaving out labels that round to the same text as the previous one. */
function tickLabels(ticks: number[], format: (v: number) => string): (string | null)[] {
  return ticks
    .map((tick) => format(tick))
    .map((label, i, labels) => (label === labels[i - 1] ? null : label));
}

function options(chart: Chart, width: number, onZoom: (z: Zoom | null) => void): uPlot.Options {
  const muted = css("--muted");
  const grid = css("--line");
  const font = `11px ${css("--font")}`;
  const axis = { stroke: muted, grid: { stroke: grid, width: 1 }, ticks: { show: false }, font };
  return {
    width: Math.max(width, 50),
    height: HEIGHT,
    padding: [8, 26, 0, 0],
    legend: { show: false },
    scales: {
      x: { time: true, auto: false },
      y: {
        range: (_, __, max) => {
          const top = Math.max(max ?? 0, chart.top ?? 0);
          return [0, top > 0 ? (top === chart.top ? top : top * 1.1) : 1];
        },
      },
    },
    axes: [
      { ...axis, size: 24, space: 70, values: (_, ticks) => tickLabels(ticks, formatTime) },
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
        points: { show: false },
        ...(i === 0 ? { fill: `${css(l.colour)}22` } : {}),
      })),
    ],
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
      setCursor: [updateTooltip],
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

const POWERS_OF_TWO = Array.from({ length: 60 }, (_, i) => 2 ** i);

const formatTime = (t: number) =>
  new Date(t * 1000).toLocaleTimeString("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
  });

/** Shows the time under the cursor. The values appear in the legends. */
function updateTooltip(p: uPlot): void {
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
  tip.textContent = formatTime(p.data[0][i]!);
  tip.style.display = "block";
  const max = p.over.clientWidth - tip.offsetWidth;
  tip.style.left = `${Math.max(0, Math.min(max, left - tip.offsetWidth / 2))}px`;
}
