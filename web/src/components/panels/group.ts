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

/** The warnings of one panel. */
interface PanelWarnings {
  title: string;
  warnings: string[];
  /** Whether the panel is on screen, and so repeats its queries. */
  isActive: boolean;
}

/** Finds the warnings that several panels have, so that the page can show them once. */
export class SharedWarnings {
  private readonly panels = signal(new Map<PanelId, PanelWarnings>());

  /** The titles of the panels that have each warning, if there are at least two. */
  readonly titles = computed(() => {
    const titles = new Map<string, string[]>();
    for (const { title, warnings } of this.panels.value.values())
      for (const text of warnings) titles.set(text, [...(titles.get(text) ?? []), title]);
    return new Map([...titles].filter(([, all]) => all.length > 1));
  });

  /**
   * Records the warnings of a panel. One that has ended for it also ends for the panels that are
   * off screen, because those would not notice until the reader scrolls to them.
   */
  report(id: PanelId, report: PanelWarnings): void {
    const panels = new Map(this.panels.peek());
    const ended = new Set(panels.get(id)?.warnings);
    for (const text of report.warnings) ended.delete(text);

    for (const [other, panel] of panels) {
      if (panel.isActive) continue;
      panels.set(other, { ...panel, warnings: panel.warnings.filter((text) => !ended.has(text)) });
    }
    this.panels.value = panels.set(id, report);
  }

  remove(id: PanelId): void {
    const panels = new Map(this.panels.peek());
    if (panels.delete(id)) this.panels.value = panels;
  }
}

export const newGroup = () => ({ axis: new SharedAxis(), warnings: new SharedWarnings() });

export const Group = createContext(newGroup());
