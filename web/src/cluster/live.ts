// The live event stream: connects, applies batches, detects stalls and reconnects.

import { signal } from "@preact/signals";
import { ApiError, REQUEST_TIMEOUT_MS, readEvents, toApiError } from "../api/client";
import { query } from "../api/endpoints";
import { authorization } from "../api/session";
import type { LiveUpdate } from "../api/types";
import { TRACES, type TraceName } from "./levels";
import { pollProblems } from "./problems";
import {
  backfillTrace,
  best,
  CELL_SECONDS,
  CELLS,
  TRACE_METRICS,
  table,
  tick,
  zones,
} from "./store";

export type Connection =
  | { state: "loading" }
  | { state: "live" }
  /** Connected, but no batch has arrived recently. */
  | { state: "stalled"; since: number }
  /** Disconnected. `reason` holds the daemon's error message, if there was one. */
  | { state: "lost"; since: number; reason: string; retryAt: number };

/**
 * Time without a batch after which the stream counts as stalled, and after which it is reopened.
 * Batches normally arrive every second.
 */
const STALLED_MS = 3_000;
const DEAD_MS = 10_000;
/** Bounds of the exponential backoff between connection attempts. */
const RETRY_MIN_MS = 500;
const RETRY_MAX_MS = 8_000;
/**
 * Time after which a hidden tab disconnects. Browsers allow only six connections per host across
 * all tabs.
 */
const HIDDEN_MS = 20_000;
/** Polling interval for the best nodes, the zones and the problems. */
const POLL_MS = 3_000;
/** Number of nodes marked as best. */
export const BEST_COUNT = 3;

export const connection = signal<Connection>({ state: "loading" });
/** Incremented on every connection, so that charts can reload the history they missed. */
export const streamCount = signal(0);
/** The active filter expression, and the error for the last one that the daemon rejected. */
export const where = signal("");
export const filterError = signal("");
/** Bytes streamed per second, and the time taken to apply the last batch. */
export const cost = signal({ bytes: 0, applyMs: 0 });

const now = () => performance.now();
let lastBatch = 0;
let activeStream: AbortController | undefined;
/** Set once the tab has been hidden for HIDDEN_MS. */
let suspended = false;
let bytes = 0;

/** Keeps the table up to date for the lifetime of the tab. */
export function startLiveUpdates(): void {
  void reconnectLoop();
  setInterval(checkConnection, 500);

  let hiddenTimer = 0;
  const onVisibilityChange = () => {
    clearTimeout(hiddenTimer);
    suspended = false;
    const suspend = () => {
      suspended = true;
      activeStream?.abort("hidden");
    };
    if (document.hidden) hiddenTimer = window.setTimeout(suspend, HIDDEN_MS);
  };
  document.addEventListener("visibilitychange", onVisibilityChange);
  // A tab opened in the background gets no initial event.
  onVisibilityChange();

  setInterval(poll, POLL_MS);
  setInterval(() => {
    cost.value = { ...cost.value, bytes };
    bytes = 0;
  }, 1_000);
}

async function reconnectLoop(): Promise<void> {
  let delay = RETRY_MIN_MS;
  for (;;) {
    if (suspended) await untilVisible();
    try {
      await stream(where.value, () => {
        delay = RETRY_MIN_MS;
      });
      markLost("", delay);
    } catch (e) {
      if (e instanceof ApiError && e.status === 400 && where.value) {
        // The daemon rejects the current filter, so reconnect without it.
        filterError.value = e.message;
        where.value = "";
        continue;
      }
      if (activeStream?.signal.reason === "changed") continue;
      if (activeStream?.signal.reason === "hidden") {
        await untilVisible();
        continue;
      }
      markLost(e instanceof ApiError ? e.message : "", delay);
    }

    await new Promise((resolve) => setTimeout(resolve, delay));
    delay = Math.min(delay * 2, RETRY_MAX_MS);
  }
}

/** Resolves when the tab is visible. */
function untilVisible(): Promise<void> {
  return new Promise((resolve) => {
    const onVisibilityChange = () => {
      if (document.hidden) return;
      document.removeEventListener("visibilitychange", onVisibilityChange);
      lastBatch = now();
      resolve();
    };
    document.addEventListener("visibilitychange", onVisibilityChange);
    onVisibilityChange();
  });
}

function markLost(reason: string, delay: number): void {
  const c = connection.value;
  const since = c.state === "lost" ? c.since : lastBatch || now();
  connection.value = { state: "lost", since, reason, retryAt: now() + delay };
}

/** Opens one stream and reads it until it ends. */
async function stream(filter: string, onOpen: () => void): Promise<void> {
  const controller = new AbortController();
  activeStream = controller;
  // Browsers wait for minutes on an unreachable host, so apply a shorter timeout.
  let timer = 0;
  const resetTimeout = () => {
    clearTimeout(timer);
    timer = window.setTimeout(() => controller.abort("timeout"), REQUEST_TIMEOUT_MS);
  };
  resetTimeout();
  try {
    await readStream(controller.signal, filter, onOpen, resetTimeout, () => clearTimeout(timer));
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Reads and applies batches. Calls `onProgress` for each chunk of the first batch, and
 * `onFirstBatch` and `onOpen` once it is complete.
 */
async function readStream(
  signal: AbortSignal,
  filter: string,
  onOpen: () => void,
  onProgress: () => void,
  onFirstBatch: () => void,
): Promise<void> {
  const response = await fetch(streamUrl(filter), {
    signal,
    headers: { accept: "text/event-stream", ...authorization() },
  });
  if (!response.ok || !response.body) throw await toApiError(response);

  let first = true;
  const onBatch = (live: LiveUpdate) => {
    const started = now();
    const changesState = table.changesState(live);
    table.applyBatch(live, first);
    lastBatch = now();
    cost.value = { ...cost.value, applyMs: lastBatch - started };
    connection.value = connection.value.state === "live" ? connection.value : { state: "live" };
    tick.value += 1;

    if (first) {
      onFirstBatch();
      streamCount.value += 1;
      onOpen();
      void backfill();
    }
    if (first || changesState) poll();
    first = false;
  };
  await readEvents(response, onBatch, (length) => {
    if (first) onProgress();
    bytes += length;
  });
}

const streamUrl = (filter: string) =>
  `/api/v1/live?${new URLSearchParams(filter ? { where: filter } : {})}`;

/** Detects a stalled stream and keeps the displayed ages advancing during an outage. */
function checkConnection(): void {
  if (document.hidden) return;
  const idleMs = now() - lastBatch;
  const c = connection.value;
  if (c.state === "live" && idleMs > STALLED_MS)
    connection.value = { state: "stalled", since: lastBatch };
  if (c.state === "stalled" && idleMs > DEAD_MS) activeStream?.abort("dead");
  if (c.state === "lost" || c.state === "stalled") tick.value += 1;
}

/** Updates what the daemon derives from the table. */
function poll(): void {
  if (connection.value.state !== "live" || document.hidden) return;
  // The stream reports connection problems.
  const ignore = () => {};
  query("best", { n: BEST_COUNT, top_tier: true }).then((list) => (best.value = list.best), ignore);
  query("zones").then((list) => (zones.value = list), ignore);
  void pollProblems();
}

let latestBackfill = 0;

/** Loads sparkline history, one metric at a time to keep responses small. */
async function backfill(): Promise<void> {
  latestBackfill += 1;
  const run = latestBackfill;
  const traces: TraceName[] = TRACES;
  for (const name of traces) {
    if (TRACE_METRICS[name].some((a) => table.metricIndex(a) === undefined)) continue;
    try {
      const responses = [];
      for (const metric of TRACE_METRICS[name]) {
        responses.push(
          await query("series", { metric, seconds: CELLS * CELL_SECONDS, points: CELLS }),
        );
      }
      if (run !== latestBackfill) return;
      backfillTrace(name, responses);
    } catch {
      // Without history, the sparklines fill up from live updates.
      return;
    }
  }
  tick.value += 1;
}

let latestFilterRequest = 0;

/**
 * Applies a filter expression. If it is invalid, sets `filterError` and keeps the current filter.
 */
export async function filter(expression: string): Promise<void> {
  latestFilterRequest += 1;
  const request = latestFilterRequest;
  if (expression === where.value) {
    filterError.value = "";
    return;
  }

  if (expression) {
    // Validate the expression with a query that returns few nodes.
    try {
      await query("nodes", { where: expression, state: "suspect" });
    } catch (e) {
      if (e instanceof ApiError && e.status === 400) {
        if (request === latestFilterRequest) filterError.value = e.message;
        return;
      }
    }
    if (request !== latestFilterRequest) return;
  }

  filterError.value = "";
  where.value = expression;
  activeStream?.abort("changed");
}
