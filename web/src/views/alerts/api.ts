// The types of the alert endpoints.

import type { Alert, Get } from "../../api/types";

export const REFRESH_MS = 2_000;
export const SEVERITIES = ["info", "warning", "critical"] as const;
export type Severity = Alert["severity"];
export type Labels = Record<string, string>;
export type Rule = Get["alerts/rules"][number];
export type Silence = Get["alerts/silences"][number];
export type Receiver = Get["alerts/receivers"][number];
export type Preview = Get["alerts/preview"];

/** Returns a link to the chart of an alert's metric, from half an hour before it began. */
export function chartUrl({ evidence, node, since }: Alert): string {
  const last = String(Math.round(Date.now() / 1000 - since + 1800));
  const metric = evidence.metric === "peermon_cluster_isolated" ? null : evidence.metric;
  return `#/explorer?${new URLSearchParams({ metric: metric ?? "cpu.busy", nodes: node, last })}`;
}

/** Returns a link to the story of an alert. */
export function storyUrl({ name, node }: Alert): string {
  return `#/alerts/why?${new URLSearchParams(node ? { name, nodes: node } : { name })}`;
}
