// The alerts that need attention, polled once for all views.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { useQuery } from "../api/endpoints";
import type { Alert } from "../api/types";
import { nodeUrl } from "../dom";
import { table } from "./store";

const REFRESH_MS = 5_000;

/** `alerts` is ordered by severity, and undefined until the first response. */
export const firing = signal<{ alerts?: Alert[]; error?: string }>({});

/** Returns a link from an annotation, unless it could run code. */
export const webUrl = (text: string | undefined) =>
  text && /^https?:\/\/\S+$/i.test(text.trim()) ? text.trim() : undefined;

export const runbookUrl = ({ annotations }: Pick<Partial<Alert>, "annotations">) =>
  webUrl(annotations?.runbook_url ?? annotations?.runbook);

export const needsAttention = (alert: Alert) => alert.state !== "pending" && !alert.suppressed;

/** Keeps `firing` up to date. */
export function useAlertPolling(): void {
  const { data, error } = useQuery("alerts", {}, REFRESH_MS);
  useEffect(() => {
    firing.value = { alerts: data?.alerts.filter(needsAttention), error };
  }, [data, error]);
}

/** Returns the page of an alert's node, or null if it is about a target or the whole cluster. */
export function diagnosisUrl({ node }: Alert): string | null {
  return table.list().some(({ view }) => view.name === node) ? nodeUrl(node) : null;
}
