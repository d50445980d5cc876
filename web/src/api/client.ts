// The HTTP API client. The types mirror the parts of /api/v1/openapi.json that the UI uses.

import { authorization, setToken } from "./session";

export type State = "alive" | "suspect" | "stale" | "down" | "left";

export interface NodeView {
  name: string;
  id: string;
  zone: string;
  addresses: string[];
  state: State;
  state_seconds: number;
  age_seconds: number | null;
  incarnation: number;
  period_seconds: number;
  facts: Record<string, number | string>;
  vitals: Record<string, number>;
  notices: { topic: string; text: string; seconds?: number | null }[];
  this: boolean;
  /** The reason why the local node avoids this node, if it does. */
  avoided?: string;
  drained?: string;
}

export interface LiveUpdate {
  metrics?: string[];
  removed?: number[];
  nodes?: { index: number; node: NodeView }[];
  rows: [number, (number | null)[]][];
  ages: (number | null)[];
  matches?: number[];
}

export interface BestNode {
  name: string;
  id: string;
  address: string;
  score: number;
  reasons: string[];
  /** Whether the node is saturated. */
  busy: boolean;
  age_seconds: number;
}

export interface BestResponse {
  best: BestNode[];
  left_out: { name: string; id: string; reason: string }[];
}

export interface ZoneView {
  name: string;
  this: boolean;
  stale: boolean;
  age_seconds: number | null;
  period_seconds: number;
  partial: boolean;
  nodes: number;
  relays: string[];
  totals: null | {
    up: number;
    down: number;
    threads: number;
    gpus: number;
    mem_total: number;
    mem_available: number;
    cpu_busy: number;
  };
}

export interface ClaimView {
  number: number;
  node: string;
  node_id: string;
  by: string | null;
  own: boolean;
  owner: string | null;
  cpus: number;
  mem: number;
  gpus: number;
  age_seconds: number;
  left_seconds: number;
}

export interface SeriesResponse {
  step_seconds: number;
  end_seconds_ago: number;
  retention_seconds: number;
  series: { node: string; id: string; metric: string; values: (number | null)[] }[];
}

export interface Status {
  name: string;
  id: string;
  version: string;
  incarnation: number;
  uptime_seconds: number;
  listen: string[];
  api: string[];
  period_seconds: number;
  pace: {
    budget_bytes: number | null;
    cost_bytes: number;
    age_mean_seconds: number;
    age_max_seconds: number;
  };
  nodes: Record<string, number>;
  links: { name: string; address: string; rtt_seconds: number | null; role: string }[];
  age_mean_seconds: number | null;
  age_max_seconds: number | null;
  cpu_ratio: number | null;
  resident_bytes: number | null;
  clock_locked: boolean;
  clock_error_seconds: number;
  seeds_waiting: string[];
  counters: Record<string, number>;
  problems: Record<string, string>;
  collectors: { name: string; seconds: number; failure: string | null }[];
}

export interface Reason {
  probe: string;
  text: string;
  severity: string;
  seconds: number;
}

export interface HealthResponse {
  name: string;
  score: number;
  reasons: Reason[];
  probes: {
    probe: string;
    instance: string | null;
    history: string;
    attempts: number;
    seconds: number;
    mean_seconds: number | null;
    reason: Reason | null;
  }[];
  outbound: { reachable: number; total: number };
  inbound: { reachable: number; total: number };
  peers: {
    name: string;
    id: string;
    reachable: boolean | null;
    reason: string | null;
    seconds: number;
    history: string;
    rtt_seconds: number | null;
    reachable_ratio: number;
    reaches_local: boolean | null;
  }[];
}

export interface ProcessesResponse {
  name: string;
  processes: {
    pid: number;
    user: string | null;
    command: string | null;
    cpus: number | null;
    mem: number;
    read: number | null;
    written: number | null;
    age_seconds: number;
    state?: string | null;
    parent?: number | null;
    threads?: number | null;
    running_seconds?: number | null;
  }[];
  users: {
    user: string;
    processes: number;
    cpus: number;
    mem: number;
    read: number;
    written: number;
  }[];
  gpus: {
    gpu: number;
    pid: number;
    user: string | null;
    command: string | null;
    mem: number | null;
  }[];
  tracked: number;
}

export interface DeviceStats {
  name: string;
  age_seconds: number;
  cpus: {
    name: string;
    busy: number | null;
    system: number | null;
    iowait: number | null;
    frequency: number | null;
  }[];
  memory: Record<
    | "total"
    | "available"
    | "free"
    | "buffers"
    | "cached"
    | "shared"
    | "kernel"
    | "dirty"
    | "swap_total"
    | "swap_used"
    | "swap_in"
    | "swap_out",
    number | null
  >;
  disks: {
    name: string;
    busy: number | null;
    read: number | null;
    written: number | null;
    reads: number | null;
    writes: number | null;
    latency_seconds: number | null;
    queue: number | null;
  }[];
  file_systems: {
    mountpoint: string;
    device: string;
    kind: string;
    size: number | null;
    available: number | null;
    used: number | null;
    read_only: boolean;
    responsive: boolean;
  }[];
  gpus: {
    name: string;
    busy: number | null;
    mem_used: number | null;
    mem_total: number | null;
    temperature: number | null;
    power: number | null;
  }[];
  interfaces: {
    name: string;
    received: number | null;
    sent: number | null;
    received_bytes: number | null;
    sent_bytes: number | null;
    drops: number | null;
    errors: number | null;
    speed: number | null;
    link: boolean | null;
  }[];
}

export interface Metric {
  name: string;
  unit: string;
  kind: string;
  help: string;
}

/** An error response from the daemon. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly status: number,
  ) {
    super(message);
  }
}

/** Converts an unsuccessful response to an error. */
export async function toApiError(response: Response): Promise<ApiError> {
  if (response.status === 401) {
    // Reloading shows the login form.
    setToken(null);
    location.reload();
  }

  let message = `the daemon returned HTTP ${response.status}`;
  try {
    const body = (await response.json()) as { error?: { message?: string } };
    message = body.error?.message ?? message;
  } catch {
    // The body is not JSON, so it probably came from a proxy.
  }
  return new ApiError(message, response.status);
}

/** Longer than the daemon's own request timeout. */
export const REQUEST_TIMEOUT_MS = 12_000;

export async function get<T>(
  path: string,
  query: [string, string][] = [],
  signal?: AbortSignal,
): Promise<T> {
  const params = new URLSearchParams(query).toString();
  const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch(`/api/v1/${path}${params ? `?${params}` : ""}`, {
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    headers: { accept: "application/json", ...authorization() },
  });
  if (!response.ok) throw await toApiError(response);
  return (await response.json()) as T;
}

/** Returns a message for the user that describes a failed request. */
export function errorMessage(e: unknown): string {
  if (e instanceof ApiError) return e.message;
  return "cannot reach the daemon";
}
