// The responses of the `targets` and `sources` endpoints.

import type { Get } from "../../api/types";

export const POLL_INTERVAL_MS = 3_000;

export type TargetList = Get["targets"];
export type Target = TargetList["targets"][number];
export type Port = Target["ports"][number];
export type Source = Get["sources"]["sources"][number];

export const targetUrl = (name: string) => `#/targets/${encodeURIComponent(name)}`;

export const chartUrl = (nodes: string, metric: string) =>
  `#/explorer?${new URLSearchParams({ metric, nodes })}`;
