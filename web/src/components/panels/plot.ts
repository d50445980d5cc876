// What time series and heat maps share: a uPlot with a time axis, one cursor and zooming.

import { useContext, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { dark } from "../../dom";
import { css } from "../colour";
import { type StoredEvent, setRange } from "../history/api";
import { DRAG_MIN_PIXELS, handleKey, selectByTouch } from "./input";
import {
  describeMarkers,
  drawMarkers,
  drawMoment,
  type Examined,
  type Marker,
  Markers,
  Moment,
  placeMarkers,
  STRIP_PIXELS,
} from "./markers";

/** The parts of a plot that differ between types. */
export type PlotOptions = Pick<uPlot.Options, "series" | "bands"> & {
  /** The vertical axes. Series name one by its `scale`, which is `y` by default. */
  axes: (uPlot.Axis & { scale: string; range: uPlot.Scale.Range; distr?: uPlot.Scale.Distr })[];
  draw?: (plot: uPlot) => void;
  /** Returns text about the position of the pointer, to show after its time. */
  describe?: (plot: uPlot) => string;
};

/** The side of an axis. */
export const RIGHT = 1;
const HIDDEN_CURSOR = { left: -10, top: -10 };

/**
 * Draws `data` in the element that gets `container`, and returns the index under the cursor. The
 * plot is recreated when `shape` changes.
 */
export function usePlot(options: () => PlotOptions, shape: string, data: uPlot.AlignedData) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [hover, setHover] = useState<number | null>(null);
  const events = useRef<StoredEvent[] | undefined>(undefined);
  events.current = useContext(Markers);
  const examined = useContext(Moment);

  useLayoutEffect(() => {
    const element = container.current!;
    const size = () => ({ width: element.clientWidth, height: element.clientHeight });
    const completed = complete(options(), events, examined, setHover);
    const created = new uPlot({ ...size(), ...completed }, data, element);
    plot.current = created;
    const observer = new ResizeObserver(() => {
      const { width, height } = size();
      if (width > 0 && (width !== created.width || height !== created.height))
        created.setSize(size());
    });
    observer.observe(element);

    const listeners = new AbortController();
    const { signal } = listeners;
    element.addEventListener("keydown", (key) => handleKey(created, key, examined), { signal });
    element.addEventListener("blur", () => created.setCursor(HIDDEN_CURSOR), { signal });
    return () => {
      listeners.abort();
      observer.disconnect();
      created.destroy();
    };
    // uPlot reads colours once.
  }, [shape, dark.value]);

  useLayoutEffect(() => plot.current!.setData(data), [data, events.current, examined?.time.value]);
  return { container, hover };
}

/** Resolves `var(--name)`, which a canvas cannot do. */
export const canvasColour = (colour: string) =>
  colour.startsWith("var(") ? css(colour.slice("var(".length, -1)) : colour;

/** Leaves out the labels that round to the same text as the previous one. */
export const distinct = (labels: string[]) =>
  labels.map((label, index) => (label === labels[index - 1] ? null : label));

function complete(
  { series, bands, axes, draw, describe }: PlotOptions,
  events: { current: StoredEvent[] | undefined },
  examined: Examined | undefined,
  setHover: (index: number | null) => void,
): Omit<uPlot.Options, "width" | "height"> {
  const common = {
    stroke: css("--muted"),
    grid: { stroke: css("--line"), width: 1 },
    ticks: { show: false },
    font: `11px ${css("--font")}`,
  };
  const tip = Object.assign(document.createElement("div"), { className: "chart-tip" });
  const eventTip = Object.assign(document.createElement("div"), { className: "chart-events" });
  let markers: Marker[] = [];

  function showMarkers(p: uPlot) {
    const width = p.bbox.width / devicePixelRatio;
    markers = placeMarkers(events.current ?? [], (time) => p.valToPos(time, "x"), width);
    drawMarkers(p, markers);
    const time = examined?.time.peek();
    if (time) drawMoment(p, time);
  }

  function addOverlays(p: uPlot) {
    p.over.append(tip, eventTip);
    let pressedAt = 0;
    p.over.addEventListener("mousedown", (event) => {
      pressedAt = event.clientX;
    });
    p.over.addEventListener("mouseup", ({ button, clientX }) => {
      if (button !== 0 || Math.abs(clientX - pressedAt) >= DRAG_MIN_PIXELS) return;
      examined?.choose(p.posToVal(clientX - p.over.getBoundingClientRect().left, "x"));
    });
  }

  function showCursor(p: uPlot) {
    const { idx, left = -1 } = p.cursor;
    const index = left < 0 ? null : (idx ?? null);
    setHover(index);
    eventTip.textContent = index === null ? "" : describeMarkers(markers, left);
    tip.style.display = index === null ? "none" : "block";
    if (index === null) return;
    tip.textContent = `${formatTime(p, p.data[0][index]!)} ${describe?.(p) ?? ""}`.trim();
    const max = p.over.clientWidth - tip.offsetWidth;
    tip.style.left = `${Math.max(0, Math.min(max, left - tip.offsetWidth / 2))}px`;
  }

  return {
    series,
    bands: bands ?? [],
    padding: [STRIP_PIXELS, axes.some(({ side }) => side === RIGHT) ? 0 : 26, 0, 0],
    legend: { show: false },
    scales: {
      x: { time: true },
      ...Object.fromEntries(axes.map(({ scale, range, distr = 1 }) => [scale, { range, distr }])),
    },
    axes: [
      { ...common, size: 24, space: 64, values: (_, ticks) => distinct(timeLabels(ticks)) },
      ...axes.map(({ range, distr, ...axis }) => ({ ...common, gap: 4, ...axis })),
    ],
    cursor: {
      y: false,
      sync: { key: "panels", scales: ["x", null], filters: { pub: isPointerMove } },
      drag: { x: true, y: false, setScale: false },
      points: { size: 6 },
    },
    hooks: {
      init: [addOverlays, selectByTouch],
      draw: draw ? [draw, showMarkers] : [showMarkers],
      setCursor: [showCursor],
      setSelect: [zoomToSelection],
    },
  };
}

const isPointerMove = (type: string) => type === "mousemove" || type === "mouseleave";

function zoomToSelection(p: uPlot) {
  const { left, width } = p.select;
  if (width < DRAG_MIN_PIXELS) return;
  p.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
  setRange({
    from: Math.floor(p.posToVal(left, "x")),
    to: Math.ceil(p.posToVal(left + width, "x")),
  });
}

const clock = { hour: "2-digit", minute: "2-digit" } as const;
const WITH_SECONDS = new Intl.DateTimeFormat("en-GB", { ...clock, second: "2-digit" });
const WITH_MINUTES = new Intl.DateTimeFormat("en-GB", clock);
const WITH_DATE = new Intl.DateTimeFormat("en-GB", { ...clock, day: "numeric", month: "short" });
const ONLY_DATE = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

/** Shows seconds only if the ticks have some, and the date in place of midnight. */
function timeLabels(ticks: number[]): string[] {
  const style = ticks.some((time) => time % 60) ? WITH_SECONDS : WITH_MINUTES;
  return ticks.map((time) => {
    const text = style.format(time * 1000);
    return text === "00:00" ? ONLY_DATE.format(time * 1000) : text;
  });
}

function formatTime(p: uPlot, time: number): string {
  const { min = 0, max = 0 } = p.scales.x!;
  const span = max - min;
  const style = span > 43_200 ? WITH_DATE : span > 7200 ? WITH_MINUTES : WITH_SECONDS;
  return style.format(time * 1000);
}
