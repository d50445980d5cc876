// Which alerts a rule has raised, and what that says about it.

import type { Alert } from "../../api/types";
import * as u from "../../units";
import type { Labels, Rule } from "./api";

export const alertName = (rule: Rule) => rule.alert_name ?? rule.name;

/** Returns the labels that all alerts of a rule have, unless they are relabelled. */
export const fixedLabels = (rule: Rule) =>
  Object.entries(rule.labels ?? {}).filter(([, value]) => value && !value.includes("{{"));

/** Returns the rules that have the same name for their alerts as `rule`, and can raise any. */
export const namesakes = (rule: Rule, rules: Rule[]) =>
  rules.filter(
    (one) => one !== rule && one.enabled && !one.record && alertName(one) === alertName(rule),
  );

/** An alert does not name its rule, so rules that share a name are told apart by their labels. */
function fits(rule: Rule, { labels, relabelled, severity }: Alert): boolean {
  const hasLabel = ([name, value]: [string, string]) =>
    (relabelled?.[name] ?? labels[name]) === value;
  const hasSeverity = rule.labels?.severity?.includes("{{") || severity === rule.severity;
  return hasSeverity && fixedLabels(rule).every(hasLabel);
}

/**
 * Returns the labels for a silence of one alert. It leaves out those that every rule of that name
 * sets to the same value, because they identify nothing and an edit of the rule can change them.
 */
export function identifyingLabels(alert: Alert, rules: Rule[], alerts: Alert[]): Labels {
  const fixed = rules
    .filter((rule) => rule.enabled && !rule.record && alertName(rule) === alert.name)
    .map((rule) => new Map(Object.entries({ severity: rule.severity, ...rule.labels })));
  const isFixed = ([name, value]: [string, string]) =>
    name !== "alertname" && fixed.length > 0 && fixed.every((one) => one.get(name) === value);
  const all = Object.entries(alert.labels);
  const kept = all.filter((label) => !isFixed(label));
  const selected = (matchers: typeof all) =>
    alerts.filter(({ labels }) => matchers.every(([name, value]) => labels[name] === value)).length;
  return selected(kept) > selected(all) ? alert.labels : Object.fromEntries(kept);
}

/** Returns an alert's severity, and the label that filters and routes see if that differs. */
export const describeSeverity = ({ severity, labels }: Alert) =>
  (labels.severity ?? severity) === severity
    ? severity
    : `${severity} (severity=${labels.severity})`;

/** `alerts` is undefined while they are unknown. A lower rank needs more attention. */
export function stateOf(rule: Rule, rules: Rule[], alerts: Alert[] | undefined) {
  const named = (rule.enabled && alerts?.filter(({ name }) => name === alertName(rule))) || [];
  const others = named.length ? namesakes(rule, rules) : [];
  const own = others.length ? named.filter((alert) => fits(rule, alert)) : named;
  const isShared = own.some((alert) => others.some((other) => fits(other, alert)));
  const count = (alerts: number) => `${isShared ? "≤ " : ""}${u.integer(alerts)}`;
  const firing = own.filter(({ state }) => state !== "pending").length;
  const state = (rank: number, text: string, style = "") => ({
    rank,
    text,
    style,
    hasAlerts: own.length > 0,
    isShared,
  });

  if (!rule.enabled) return state(4, "disabled");
  if (rule.error) return state(0, "error", "critical");
  if (rule.unmatched && !own.length) return state(2, "no series", "warning");
  if (rule.record) return state(3, "recording");
  if (!alerts) return state(3, u.DASH);
  if (firing) return state(1, `${count(firing)} firing`, rule.severity);
  return own.length ? state(2, `${count(own.length)} pending`) : state(3, "inactive");
}
