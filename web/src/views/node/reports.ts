// Polls the probes, processes and devices of the open node.

import { useEffect, useState } from "preact/hooks";
import { errorMessage, get } from "../../api/client";
import type { DeviceStats, HealthResponse, ProcessesResponse } from "../../api/types";

const POLL_INTERVAL_MS = 1_000;
/** Age after which reports are marked as out of date. */
const STALE_SECONDS = 3;

export interface Reports {
  health?: HealthResponse;
  processes?: ProcessesResponse;
  devices?: DeviceStats;
  /** The error of the request that failed, if any. */
  error?: string;
  /** The value of `performance.now()` when the last request ended. */
  receivedAt: number;
}

/** Returns the latest reports of the node `id`, or null while they are loading. */
export function useReports(id: string): Reports | null {
  const [latest, setLatest] = useState<{ id: string; reports: Reports } | null>(null);
  useEffect(() => {
    const controller = new AbortController();
    let timer: number | undefined;
    const poll = async () => {
      const reports = document.hidden ? null : await fetchReports(id, controller.signal);
      if (controller.signal.aborted) return;
      if (reports) setLatest({ id, reports });
      timer = window.setTimeout(poll, POLL_INTERVAL_MS);
    };
    void poll();
    return () => {
      clearTimeout(timer);
      controller.abort();
    };
  }, [id]);
  return latest?.id === id ? latest.reports : null;
}

/** Returns the age of the reports in seconds if they are out of date, and null otherwise. */
export function staleSeconds(reports: Reports): number | null {
  const age = (performance.now() - reports.receivedAt) / 1000;
  return age > STALE_SECONDS ? age : null;
}

/** Sends one request at a time, so that a slow node cannot use up the browser's connections. */
async function fetchReports(id: string, signal: AbortSignal): Promise<Reports> {
  const reports: Partial<Reports> = {};
  try {
    reports.health = await get("nodes/{node}/health", [], signal, id);
    reports.processes = await get("nodes/{node}/processes", [], signal, id);
    reports.devices = await get("nodes/{node}/devices", [], signal, id);
  } catch (e) {
    reports.error = errorMessage(e);
  }
  return { ...reports, receivedAt: performance.now() };
}
