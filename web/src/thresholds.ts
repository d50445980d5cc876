// The values from which cards, tables and charts show trouble. Utilisation alone is none.
//
// `peermon top` has the same numbers, which a Rust test checks.

import values from "./thresholds.json";

export type Trouble = "warning" | "critical";
export type Thresholds = Record<Trouble, number>;

export const THRESHOLDS: Record<keyof typeof values, Thresholds> = values;

/** Returns how much trouble a value means. An unknown value means none. */
export function troubleAt(value: number | null | undefined, limits: Thresholds): Trouble | null {
  if (value == null) return null;
  return value >= limits.critical ? "critical" : value >= limits.warning ? "warning" : null;
}

/** Returns the CSS class for text that is in this much trouble. */
export const troubleClass = (trouble: string | null | undefined) =>
  trouble === "critical" ? "severe" : trouble === "warning" ? "warn" : "";
