// The problems that the daemon lists, polled once for all views.

import { computed, signal } from "@preact/signals";
import { daemonTime, errorMessage } from "../api/client";
import { query } from "../api/endpoints";
import type { Get } from "../api/types";
import type { Trouble } from "../thresholds";
import { best, type Node } from "./store";

export type ProblemList = Get["problems"];
export type Problem = ProblemList["problems"][number];

/** The severities, the worst first. */
export const LEVELS = ["critical", "warning", "info"];

/** `list` is undefined until the first response, and out of date if there is an `error`. */
export const problems = signal<{ list?: ProblemList; time?: number; error?: string }>({});

/** The problems that are more than a silenced or inhibited alert, the worst first. */
export const unsuppressed = computed(() =>
  (problems.value.list?.problems ?? []).filter(
    ({ severity, alert }) => !(severity === "info" && alert?.suppressed),
  ),
);

const byNode = computed(() => Map.groupBy(unsuppressed.value, ({ node_id }) => node_id));

/** Returns a node's problems, the worst first. */
export const problemsOf = (node: Node): Problem[] => byNode.value.get(node.view.id) ?? [];

/** Returns the severity of a node's worst problem, or null if it needs no attention. */
export function troubleOf(node: Node): Trouble | null {
  const severity = problemsOf(node)[0]?.severity;
  return !severity || severity === "info" ? null : severity;
}

/** Returns whether a node gets a star. */
export const isBest = (node: Node) => best.value.some(({ id }) => id === node.view.id);

let isPolling = false;

/** Updates `problems`, unless a request is under way. */
export async function pollProblems(): Promise<void> {
  if (isPolling) return;
  isPolling = true;
  try {
    problems.value = { list: await query("problems"), time: daemonTime() };
  } catch (e) {
    problems.value = { ...problems.value, error: errorMessage(e) };
  }
  isPolling = false;
}
