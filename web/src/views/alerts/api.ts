// The types of the alert endpoints.

export const REFRESH_MS = 2_000;
export const SEVERITIES = ["info", "warning", "critical"] as const;
export type Severity = (typeof SEVERITIES)[number];
export type Labels = Record<string, string>;

export interface Alert {
  id: string;
  name: string;
  node: string;
  state: "pending" | "firing" | "flapping" | "resolved";
  severity: Severity;
  labels: Labels;
  since: number;
  message: string;
  advice: string;
  value: number | null;
  unit: string | null;
  evidence: { trend: number[]; processes: string[]; metric: string | null };
  suppressed: string | null;
}

export interface AlertList {
  alerts: Alert[];
  unreachable: string[];
}

/** The fields that the editor shows. It passes the others on unchanged. */
export interface Rule {
  name: string;
  source: "default" | "modified" | "custom";
  when: string;
  for: number;
  clear: string | null;
  severity: Severity;
  message: string | null;
  advice: string;
  enabled: boolean;
}

export interface Silence {
  id: string;
  match: Labels;
  nodes: string[];
  until: number;
  author: string;
  comment: string;
}

export interface Receiver {
  name: string;
  kind: string;
  target: string;
  owner: string | null;
  standbys: string[];
  error: string | null;
}

export interface Preview {
  from: number;
  to: number;
  episodes: { fired: number; resolved: number | null; alert: Alert }[];
  warnings: string[];
}

/** Returns a link to the chart of an alert's metric, from half an hour before it began. */
export function chartUrl({ evidence, node, since }: Alert): string {
  const last = String(Math.round(Date.now() / 1000 - since + 1800));
  const metric = evidence.metric === "cluster.isolated" ? null : evidence.metric;
  return `#/explorer?${new URLSearchParams({ metric: metric ?? "cpu.busy", nodes: node, last })}`;
}
