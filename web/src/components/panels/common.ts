// Parts of panels that several built-in pages use.

import { THRESHOLDS, type Thresholds } from "../../thresholds";
import type { Panel } from "./types";

/** Only values that need attention get a colour of their own. */
const steps = ({ warning, critical }: Thresholds) => [
  { from: warning, colour: "yellow" },
  { from: critical, colour: "red" },
];

export const NEARLY_FULL = steps(THRESHOLDS.capacity);
export const TOO_HOT = steps(THRESHOLDS.temperature);

/** Draws the series "total" as the limit of the others. */
export const TOTAL_LINE = { series: "total", dashed: true, colour: "grey" };

/** The rate of a counter over the step of the chart. */
export const rate = (selector: string) => `rate(${selector}[$__rate_interval])`;

/** A panel with one query. */
export const chart = (title: string, expr: string, options: Partial<Panel> = {}): Panel => ({
  title,
  queries: [{ expr }],
  ...options,
});

/** The traffic of each port. */
export const PORT_PANELS: Panel[] = ["rx", "tx"].map((direction) => ({
  title: `${direction === "rx" ? "Received" : "Sent"} by port`,
  type: "heatmap",
  unit: "bits/s",
  scale: 8,
  queries: [{ expr: rate(`port.${direction}.bytes`), legend: "{{instance}} {{port}}" }],
}));
