// Lists what is wrong with a node. A fault shows in vitals, probes and alerts, and is listed once.

import type { Alert } from "../api/types";
import { THRESHOLDS, type Trouble, troubleAt } from "../thresholds";
import * as u from "../units";
import { alertsByNode } from "./alerts";
import { best, type Node, tick } from "./store";

export interface Problem {
  /** The same on all nodes that have this problem, and a heading for them. */
  kind: string;
  /** One word, for a small tile. */
  tag: string;
  /** What is wrong, without the node's name. */
  message: string;
  level: Trouble | "info";
  /** How long it has lasted, if the message does not say. */
  seconds?: number;
  alert?: Alert;
}

/** Matches the topics of notices that report self-probe failures. */
export const PROBE_TOPIC = /^health(\.|$)/;
const SYSTEM_TIME_HIGH = 0.95;
export const LEVELS = ["critical", "warning", "info"];
const TAGS: [RegExp, string][] = [
  [/gpu/i, "GPU"],
  [/file ?system|disk|raid|drive|mount/i, "disk"],
  [/memory|oom|ecc/i, "mem"],
  [/overheat|temperature/i, "temp"],
  [/clock/i, "clock"],
  [/node-stopped/, "stop"],
];

const cache = new WeakMap<Node, { tick: number; alerts?: Alert[]; problems: Problem[] }>();

/** Returns a node's problems, the worst first. */
export function problemsOf(node: Node): Problem[] {
  const alerts = alertsByNode.value.get(node.view.name);
  let known = cache.get(node);
  if (known?.tick !== tick.peek() || known.alerts !== alerts) {
    known = { tick: tick.peek(), alerts, problems: findProblems(node, alerts ?? []) };
    cache.set(node, known);
  }
  return known.problems;
}

/** Returns the level of a node's worst problem, or null if it needs no attention. */
export function troubleOf(node: Node): Trouble | null {
  const level = problemsOf(node)[0]?.level;
  return !level || level === "info" ? null : level;
}

/** Returns whether a node gets a star. */
export const isBest = (node: Node) => best.value.some(({ id }) => id === node.view.id);

export function alertProblem(alert: Alert): Problem {
  const message = withoutName(alert.message, alert.node);
  const tag = tagOf(alert.name, tagOf(message, "alert"));
  return { kind: alert.name, tag, message, level: alert.severity, alert };
}

function findProblems(node: Node, alerts: Alert[]): Problem[] {
  const isDown = node.view.state === "down" || node.view.state === "stale";
  const reported = alerts.filter(({ name }) => !(isDown && name === "node-down"));
  const problems = [...stateProblems(node), ...reported.map(alertProblem)];
  if (node.up) {
    problems.push(...probeProblems(node, alerts));
    problems.push(...vitalProblems(node, problems));
  }
  const distinct = problems.filter(
    ({ message }, index) => problems.findIndex((other) => other.message === message) === index,
  );
  return distinct.sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
}

function stateProblems(node: Node): Problem[] {
  const { state, avoided } = node.view;
  const since = u.seconds(node.since());
  const warning = (kind: string, tag: string, message = kind): Problem[] => [
    { kind, tag, message, level: "warning" },
  ];
  if (state === "down")
    return [{ kind: "down", tag: "down", message: `down for ${since}`, level: "critical" }];
  if (state === "suspect") return warning("suspect", "late", "suspect: missed its last update");
  if (state === "stale") return warning("stale", "stale", `stale: zone unreachable for ${since}`);
  if (state === "stopped" || state === "off") return [];
  if (avoided) return warning("avoided", "avoid", `avoided by the local node: ${avoided}`);
  return node.staleness() === 2 ? warning("no recent data", "late") : [];
}

/** Returns the failing self-probes that no alert is about. */
function probeProblems(node: Node, alerts: Alert[]): Problem[] {
  const health = node.vital("health");
  const level = troubleAt(1 - (health ?? 1), THRESHOLDS.healthLoss) ?? "warning";
  return (node.view.notices ?? []).flatMap(({ topic, text, seconds }) => {
    const probe = topic.split(".")[1];
    const isAbout = ({ labels = {} }: Alert) =>
      labels.probe === probe ||
      (probe === "hardware" && !!labels.effect) ||
      (probe === "space" && text.split(/,? /).includes(labels.mountpoint ?? " "));
    if (!PROBE_TOPIC.test(topic) || alerts.some(isAbout)) return [];
    return {
      kind: `${probe || "health"} probe failing`,
      tag: tagOf(text, "probe"),
      message: text,
      level: probe === "space" ? "critical" : level,
      seconds: seconds == null ? undefined : node.currentDuration(seconds),
    };
  });
}

/** Returns what the vitals show, unless a `known` problem says more about it. */
function vitalProblems(node: Node, known: Problem[]): Problem[] {
  const found: Problem[] = [];
  const add = (kind: string, tag: string, message: string, level: Trouble | null) => {
    if (level && !known.some((problem) => problem.tag === tag))
      found.push({ kind, tag, message, level });
  };

  const fullest = node.vital("fs.used.max") ?? 0;
  if (troubleAt(fullest, THRESHOLDS.capacity) === "critical")
    add("file system full", "disk", `a file system is ${u.percent(fullest)} full`, "critical");
  const failed = node.fact("gpu.failed");
  if (failed) add("GPU failed", "GPU", `${u.count(failed, "GPU")} faulty or lost`, "critical");
  const memory = node.vital("pressure.memory") ?? 0;
  const pressure = troubleAt(memory, THRESHOLDS.memoryPressure);
  add("memory pressure", "mem", `memory pressure ${u.percent(memory)}`, pressure);
  if ((node.vital("cpu.system.max3m") ?? 0) > SYSTEM_TIME_HIGH)
    add("system time", "CPU", "system CPU time exceeded 95 % in the last 3 minutes", "warning");

  const health = node.vital("health") ?? 1;
  const isExplained = node.view.notices?.some(({ topic }) => PROBE_TOPIC.test(topic));
  const loss = isExplained ? null : troubleAt(1 - health, THRESHOLDS.healthLoss);
  add("recovering", "health", `recovering, health score ${u.percent(health)}`, loss);
  return found;
}

const tagOf = (text: string, otherwise: string) =>
  TAGS.find(([pattern]) => pattern.test(text))?.[1] ?? otherwise;

/** Removes the node from "n1 has no memory" or "sshd failed on n1", which follow its name. */
function withoutName(message: string, name: string): string {
  if (message.startsWith(`${name} `)) return message.slice(name.length + 1);
  return `${message} `.replace(` on ${name} `, " ").replace(` on ${name}: `, ": ").trimEnd();
}
