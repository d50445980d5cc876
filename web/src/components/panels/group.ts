// The state that the panels of a page share.

import { computed, signal } from "@preact/signals";
import { createContext } from "preact";

/** Identifies a panel while it is on the page. */
export type PanelId = string;

/** Chooses one start for the time axes of several charts. */
export class SharedAxis {
  private readonly starts = signal(new Map<PanelId, number>());

  /** The start of the earliest data, or undefined if the charts show their whole range. */
  readonly start = computed(() => {
    const earliest = Math.min(...this.starts.value.values());
    return Number.isFinite(earliest) ? earliest : undefined;
  });

  /**
   * Records the `dataStart` of a chart. A change of less than `step` is ignored, because the steps
   * move with the clock, and each new start makes all charts load again.
   */
  report(id: PanelId, start: number, step: number): void {
    const previous = this.starts.peek().get(id) ?? Infinity;
    if (start === previous || Math.abs(start - previous) < step) return;
    this.starts.value = new Map(this.starts.peek()).set(id, start);
  }

  remove(id: PanelId): void {
    const starts = new Map(this.starts.peek());
    if (starts.delete(id)) this.starts.value = starts;
  }
}

export const Axis = createContext(new SharedAxis());
