// Lets a finger and the keyboard do on a chart what a mouse does.

import type uPlot from "uplot";
import { daemonTime } from "../../api/client";
import { setRange } from "../history/api";
import type { Examined } from "./markers";

/** Shorter drags are clicks. */
export const DRAG_MIN_PIXELS = 5;
/** A finger moves further than a mouse during a tap. */
const TOUCH_DRAG_MIN_PIXELS = 16;
/** The presses of an arrow key that cross a chart, without and with Shift. */
const KEY_STEPS = 100;
const SHIFTED_KEY_STEPS = 10;
const ZOOM_FACTOR = 4;

/** Makes a horizontal drag with one finger select a period. A vertical one scrolls the page. */
export function selectByTouch(plot: uPlot): void {
  const { over } = plot;
  let start: number | null = null;
  const positionOf = ({ clientX }: PointerEvent) =>
    clamp(clientX - over.getBoundingClientRect().left, over.clientWidth);
  const select = (from: number, to: number, isFinal: boolean) => {
    const width = Math.abs(to - from) < TOUCH_DRAG_MIN_PIXELS ? 0 : Math.abs(to - from);
    plot.setSelect({ left: Math.min(from, to), top: 0, width, height: over.clientHeight }, isFinal);
  };

  over.addEventListener("pointerdown", (event) => {
    start = event.pointerType === "touch" && event.isPrimary ? positionOf(event) : null;
  });
  over.addEventListener("pointermove", (event) => {
    if (start !== null) select(start, positionOf(event), false);
  });
  over.addEventListener("pointerup", (event) => {
    if (start !== null) select(start, positionOf(event), true);
    start = null;
  });
  over.addEventListener("pointercancel", () => {
    start = null;
    select(0, 0, false);
  });
}

/** Moves the cursor with the arrow keys, examines its time with Enter, and zooms with + and -. */
export function handleKey(plot: uPlot, event: KeyboardEvent, examined: Examined | undefined): void {
  if (event.ctrlKey || event.altKey || event.metaKey) return;
  const width = plot.over.clientWidth;
  const left = cursorPosition(plot, examined);
  const step = width / (event.shiftKey ? SHIFTED_KEY_STEPS : KEY_STEPS);
  const moveTo = (x: number) => plot.setCursor({ left: clamp(x, width), top: 0 });

  if (event.key === "ArrowLeft") moveTo(left - step);
  else if (event.key === "ArrowRight") moveTo(left + step);
  else if (event.key === "Home") moveTo(0);
  else if (event.key === "End") moveTo(width);
  else if (event.key === "Enter") examined?.choose(plot.posToVal(left, "x"));
  else if (event.key === "+") zoom(plot, left, 1 / ZOOM_FACTOR);
  else if (event.key === "-") zoom(plot, left, ZOOM_FACTOR);
  else return;
  event.preventDefault();
}

/** A hidden cursor starts at the examined moment, or else at the end. */
function cursorPosition(plot: uPlot, examined: Examined | undefined): number {
  const { left = -1 } = plot.cursor;
  if (left >= 0) return left;
  const time = examined?.time.peek();
  const width = plot.over.clientWidth;
  return time ? clamp(plot.valToPos(time, "x"), width) : width;
}

/** Multiplies the length of the time axis, and keeps the time at `left` in its place. */
function zoom(plot: uPlot, left: number, factor: number): void {
  const time = plot.posToVal(left, "x");
  const { min = time, max = time } = plot.scales.x!;
  setRange({
    from: Math.max(1, Math.floor(time - (time - min) * factor)),
    to: Math.ceil(Math.min(daemonTime(), time + (max - time) * factor)),
  });
}

const clamp = (x: number, max: number) => Math.max(0, Math.min(max, x));
