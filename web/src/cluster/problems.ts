// Decides which nodes have a problem.

import * as u from "../units";
import { alertLevels } from "./alerts";
import { best, type Node } from "./store";

/** Usage from which a file system is a problem, even if the node runs no health probes. */
const FS_FULL = 0.95;

/** Returns the worse of a node's own problem and its alerts, or null if it needs no attention. */
export function troubleOf(node: Node): "critical" | "warning" | null {
  const problem = findProblem(node);
  const alert = alertLevels.value.get(node.view.name);
  if (problem?.severe || alert === "critical") return "critical";
  return problem || alert ? "warning" : null;
}

/** Returns whether an alert only says that its node is down, which the node's state shows. */
export const repeatsState = (alert: { name: string }, node: Node | undefined) =>
  alert.name === "node-down" && node?.view.state === "down";

/** Returns whether a node gets a star. One that is saturated or in critical trouble never does. */
export const isBest = (node: Node) =>
  best.value.some(({ id, busy }) => id === node.view.id && !busy) && troubleOf(node) !== "critical";

/** Returns a node's most important problem, or null if it has none. */
export function findProblem(n: Node): { message: string; severe: boolean } | null {
  const state = n.view.state;
  const since = u.seconds(n.since());
  if (state === "down") return { message: `down for ${since}`, severe: true };
  if (state === "suspect") return { message: "suspect: missed its last update", severe: false };
  if (state === "stale") return { message: `zone unreachable for ${since}`, severe: false };
  if (state === "left") return null;
  if (n.view.drained) return { message: `drained: ${n.view.drained}`, severe: false };

  const notices = (n.view.notices ?? []).filter((x) => x.topic.startsWith("health"));
  const health = n.vital("health");
  if (notices.length > 0 && health !== null && health < 1)
    return { message: notices.map((x) => x.text).join("; "), severe: health < 0.5 };
  const fullest = n.vital("fs.used.max");
  if (fullest !== null && fullest >= FS_FULL)
    return {
      message: `a file system is ${u.percent(fullest)} full`,
      severe: health !== null && health < 0.5,
    };
  if (health !== null && health < 1)
    return { message: `recovering, health score ${u.percent(health)}`, severe: health < 0.5 };
  if (n.view.avoided)
    return { message: `avoided by the local node: ${n.view.avoided}`, severe: false };
  if (n.staleness() === 2) return { message: "no recent data", severe: false };

  const memory = n.vital("pressure.memory");
  if (memory !== null && memory > 0.2)
    return { message: `memory pressure ${u.percent(memory)}`, severe: memory > 0.5 };
  const system = n.vital("cpu.system.max3m");
  if (system !== null && system > 0.95)
    return { message: "system CPU time exceeded 95 % in the last 3 minutes", severe: false };
  return null;
}
