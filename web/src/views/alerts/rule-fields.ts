// Converts between a rule and the fields of its form.

import { type Labels, type Rule, SEVERITIES, type Severity } from "./api";
import { changedFields } from "./edits";

export type Pairs = [name: string, value: string][];

export interface RuleFields {
  name: string;
  enabled: boolean;
  when: string;
  clear: string;
  for: string;
  severity: Severity;
  message: string;
  advice: string;
  labels: Pairs;
  annotations: Pairs;
  record: string;
  interval: string;
}

/** Formats seconds without rounding. */
export const exactDuration = (seconds: number) =>
  seconds > 0 && seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;

/** Returns the fields of a rule, or those of a new one. */
export function ruleFields(rule: Rule | undefined): RuleFields {
  return {
    name: rule?.name ?? "",
    enabled: rule?.enabled ?? true,
    when: rule?.when ?? "",
    clear: rule?.clear ?? "",
    for: exactDuration(rule?.for ?? 0),
    severity: rule?.severity ?? "warning",
    message: rule?.message ?? "",
    advice: rule?.advice ?? "",
    labels: Object.entries(rule?.labels ?? {}),
    annotations: Object.entries(rule?.annotations ?? {}),
    record: rule?.record ?? "",
    interval: rule?.interval == null ? "" : exactDuration(rule.interval),
  };
}

/**
 * Returns the edits for another severity. Routes match the label `severity`, which the alerts of a
 * Prometheus rule get only from the rule's labels, and in which any rule's own label wins.
 */
export function withSeverity(rule: Rule | undefined, { labels }: RuleFields, severity: Severity) {
  const index = labels.findIndex(([name]) => name === "severity");
  if (index < 0 && rule?.group == null) return { severity };
  const label: Pairs[number] = ["severity", severity];
  return { severity, labels: index < 0 ? [...labels, label] : labels.with(index, label) };
}

/** Returns the edits for other labels, with the severity that a changed label `severity` names. */
export function withLabels(fields: RuleFields, labels: Pairs): Partial<RuleFields> {
  const label = (pairs: Pairs) => pairs.find(([name]) => name === "severity")?.[1];
  const severity = SEVERITIES.find((one) => one === label(labels) && one !== label(fields.labels));
  return severity ? { labels, severity } : { labels };
}

/**
 * Returns the request that applies `edits` to `rule`, and that fails if the rule has changed.
 *
 * @throws If a label or annotation has no name, or the name of another.
 */
export function ruleRequest(rule: Rule | undefined, edits: Partial<RuleFields>) {
  const { name = "", labels, annotations, ...plain } = changedFields(ruleFields(rule), edits);
  const stored = rule ? definition(rule) : null;
  const saved: Record<string, unknown> = { ...stored, ...plain };
  for (const field of ["clear", "message", "interval"] as const)
    if (plain[field]?.trim() === "") saved[field] = null;
  if (plain.for?.trim() === "") saved.for = 0;
  if (labels) saved.labels = toMap(labels, "label");
  if (annotations) saved.annotations = toMap(annotations, "annotation");

  const key = rule?.name ?? name.trim();
  return { rules: { [key]: saved }, expected: { [key]: stored } };
}

/** Returns a rule without what the daemon says about it. */
function definition(rule: Rule) {
  const { name: _, source: __, error: ___, unmatched: ____, notes: _____, ...fields } = rule;
  return fields;
}

function toMap(pairs: Pairs, noun: string): Labels {
  const map = new Map<string, string>();
  for (const [written, value] of pairs) {
    const name = written.trim();
    if (!name && !value) continue;
    if (!name) throw new Error(`The ${noun} with the value "${value}" needs a name.`);
    if (map.has(name)) throw new Error(`The ${noun} ${name} is there twice.`);
    map.set(name, value);
  }
  return Object.fromEntries(map);
}
