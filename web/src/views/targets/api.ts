// The responses of the `targets` and `sources` endpoints.

export const POLL_INTERVAL_MS = 3_000;

export interface TargetList {
  targets: Target[];
  unanswered: Record<string, string>;
}

export interface Target {
  name: string;
  up: boolean;
  error: string | null;
  source: string;
  kind: string;
  node: string;
  last_seen: number | null;
  series: number;
  facts: Record<string, string>;
  ports_total: number;
  ports_up: number;
  ports: Port[];
}

export interface Port {
  port: string;
  alias: string | null;
  up: boolean | null;
  speed: number | null;
  rx_bytes: number | null;
  tx_bytes: number | null;
  errors: number | null;
  drops: number | null;
}

export interface Source {
  name: string;
  kind: string;
  target: string;
  node: string | null;
  state: "pending" | "ok" | "warning" | "failed";
  error: string | null;
  interval: number | null;
  series: number;
}

export const targetUrl = (name: string) => `#/targets/${encodeURIComponent(name)}`;

export const chartUrl = (nodes: string, metric: string) =>
  `#/explorer?${new URLSearchParams({ metric, nodes })}`;
