// Marks the events that explain a change in a chart, such as an alert or a node going down.

import type { Signal } from "@preact/signals";
import { createContext } from "preact";
import type uPlot from "uplot";
import * as u from "../../units";
import { css } from "../colour";
import type { StoredEvent } from "../history/api";

/** The events for the charts inside the provider. */
export const Markers = createContext<StoredEvent[] | undefined>(undefined);

/** The moment that a page examines, in Unix seconds, and how a click on a chart chooses another. */
export interface Examined {
  time: Signal<number | null>;
  choose(time: number): void;
}

export const Moment = createContext<Examined | undefined>(undefined);

/** The height of the strip above a plot that holds the markers. */
export const STRIP_PIXELS = 14;
/** Markers that are closer than this are drawn as one, and the pointer finds them within it. */
const NEAR_PIXELS = 8;
const DESCRIBED_MAX = 3;

/** The kinds of events that are marked, most serious first. */
const KINDS = [
  { kind: "member.down", label: "down", colour: "--hot" },
  { kind: "hardware.fault", label: "fault", colour: "--hot" },
  { kind: "alert.firing", label: "alert", colour: "--warm" },
  { kind: "health.failing", label: "unhealthy", colour: "--warm" },
  { kind: "member.restarted", label: "restart", colour: "--muted" },
  { kind: "member.left", label: "stopped", colour: "--muted" },
  { kind: "member.off", label: "off", colour: "--muted" },
  { kind: "member.alive", label: "alive", colour: "--muted" },
  { kind: "alert.resolved", label: "resolved", colour: "--muted" },
];

/** One or more events at the same place. */
export interface Marker {
  /** CSS pixels from the left edge of the plot. */
  x: number;
  label: string;
  colour: string;
  events: StoredEvent[];
}

/** Places events from left to right. A marker of several events is named by the most serious. */
export function placeMarkers(
  events: StoredEvent[],
  positionOf: (time: number) => number,
  width: number,
): Marker[] {
  const marked = events.filter((event) => KINDS.some(({ kind }) => kind === event.kind));
  const groups: Pick<Marker, "x" | "events">[] = [];
  for (const event of marked.sort((a, b) => a.time - b.time)) {
    const x = positionOf(event.time);
    if (!(x >= 0 && x <= width)) continue;
    const last = groups.at(-1);
    if (last && x - last.x < NEAR_PIXELS) last.events.push(event);
    else groups.push({ x, events: [event] });
  }

  return groups.map(({ x, events }) => {
    const { label, colour } = KINDS.find(({ kind }) => events.some((e) => e.kind === kind))!;
    const others = events.length - 1;
    return { x, events, colour, label: others ? `${label} +${others}` : label };
  });
}

/** Draws a triangle for each marker, and its label where there is room beside it. */
export function drawMarkers(plot: uPlot, markers: Marker[]) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.translate(bbox.left, bbox.top);
  ctx.scale(devicePixelRatio, devicePixelRatio);
  ctx.font = `10px ${css("--font")}`;
  ctx.textAlign = "left";
  ctx.textBaseline = "bottom";

  const end = plot.width - bbox.left / devicePixelRatio;
  let usedUntil = 0;
  for (const [index, { x, label, colour }] of markers.entries()) {
    ctx.fillStyle = css(colour);
    ctx.fill(new Path2D(`M${x} -2l-4 -8h8z`));
    const width = ctx.measureText(label).width;
    const right = x + 6;
    const left = x - 6 - width;
    const fitsRight = right + width < (markers[index + 1]?.x ?? end) - 5;
    if (fitsRight || left > usedUntil) ctx.fillText(label, fitsRight ? right : left, -1);
    usedUntil = fitsRight ? right + width + 5 : x + 6;
  }
  ctx.restore();
}

/** Draws a line at the examined moment. */
export function drawMoment(plot: uPlot, time: number) {
  const { ctx, bbox } = plot;
  const x = plot.valToPos(time, "x", true);
  if (!(x >= bbox.left && x <= bbox.left + bbox.width)) return;
  ctx.save();
  ctx.fillStyle = css("--accent");
  ctx.fillRect(x - devicePixelRatio, bbox.top, 2 * devicePixelRatio, bbox.height);
  ctx.restore();
}

/** Returns the times and messages of the events at the pointer, one per line. */
export function describeMarkers(markers: Marker[], pointer: number): string {
  const near = markers.filter(({ x }) => Math.abs(x - pointer) < NEAR_PIXELS);
  const events = near.flatMap(({ events }) => events);
  const lines = events.slice(0, DESCRIBED_MAX).map(({ time, node, message }) => {
    return `${u.localTime(time)} ${message.includes(node) ? "" : `${node}: `}${message}`;
  });
  if (events.length > DESCRIBED_MAX) lines.push(`and ${events.length - DESCRIBED_MAX} more`);
  return lines.join("\n");
}
