// Replaces the variables in queries and titles, as Grafana's Prometheus data source does.

export const ALL = "$__all";

export interface Binding {
  values: string[];
  /** Whether the values expand to a regular expression. */
  isPattern?: boolean;
  /** Replaces the values in queries, without escaping. */
  literal?: string;
  /** Replaces the values in titles. */
  text?: string;
  /** What titles show for some of the values. */
  names?: Map<string, string>;
}

export type Bindings = Map<string, Binding>;

const REFERENCE = /\$(\w+)|\$\{(\w+)(?::([^}]+))?\}|\[\[(\w+)(?::(\w+))?\]\]/g;
/** The value of a variable that divides the time range into a number of steps, with a minimum. */
const AUTO_INTERVAL = /\$\{__auto:([\d.]+):([^}]*)\}/g;
/** Grafana rounds a step that is below the first number of seconds to the second. */
const ROUND_STEPS = [
  [1.5, 1],
  [3.5, 2],
  [7.5, 5],
  [12.5, 10],
  [17.5, 15],
  [25, 20],
  [45, 30],
  [90, 60],
  [210, 120],
  [450, 300],
  [750, 600],
  [1050, 900],
  [1500, 1200],
  [2700, 1800],
  [5400, 3600],
  [9000, 7200],
  [16_200, 10_800],
  [32_400, 21_600],
  [86_400, 43_200],
  [604_800, 86_400],
  [1_814_400, 604_800],
  [3_628_800, 2_592_000],
  [Infinity, 31_536_000],
] as const;
/** A rate needs two samples, and old history has one per minute. */
const RATE_WINDOW_MIN_SECONDS = 120;
/** The longest interval between the samples of a host metric. */
const SAMPLE_INTERVAL_SECONDS = 30;
const UNIT_SECONDS: Record<string, number> = {
  ms: 0.001,
  s: 1,
  m: 60,
  h: 3600,
  d: 86_400,
  w: 7 * 86_400,
  y: 365 * 86_400,
};

export const bind = (values: Record<string, string>): Bindings =>
  new Map(Object.entries(values).map(([name, value]) => [name, { values: [value] }]));

/** A time range and the step of a query, in seconds. */
export interface Period {
  from: number;
  to: number;
  step: number;
  /** The time between the samples that the query reads, if the query gives it. */
  scrape?: number;
}

/**
 * Applies minimum intervals as Grafana does. That of the query replaces that of its panel, and also
 * counts as the scrape interval.
 */
export function withMinInterval(
  period: Period,
  bindings: Bindings,
  ofPanel = "",
  ofQuery = "",
): Period {
  const atLeast = (text: string, base: Period) =>
    Math.max(period.step, parseInterval(expandQuery(text, bindings, base)) ?? 0);
  const inPanel = { ...period, step: atLeast(ofPanel, period) };
  // An interval that follows from the time range is not a duration yet.
  const scrape = parseInterval(replace(ofQuery, bindings, inQuery));
  if (scrape) return { ...period, step: Math.max(period.step, scrape), scrape };
  return { ...period, step: Math.max(inPanel.step, atLeast(ofQuery, inPanel)) };
}

/** Parses a duration such as `1h30m`, or a number of seconds, and rounds it up to a second. */
function parseInterval(text: string): number | undefined {
  const rest = text.replace(/^\s*>?\s*|\s+$/g, "");
  const parts = [...rest.matchAll(/(\d+(?:\.\d+)?)(ms|[smhdwy]|$)/gy)];
  if (!rest || parts.map(([part]) => part).join("") !== rest) return undefined;
  const seconds = parts.map(([, count, unit]) => Number(count) * UNIT_SECONDS[unit || "s"]!);
  return Math.ceil(seconds.reduce((a, b) => a + b));
}

/** Rounds a step in seconds as Grafana does. */
export const roundStep = (seconds: number) => ROUND_STEPS.find(([limit]) => seconds < limit)![1];

/** Returns the variables that describe a period. */
export function timeBindings(period: Period): Bindings {
  const { from, to, step, scrape = SAMPLE_INTERVAL_SECONDS } = period;
  const span = Math.max(1, Math.round(to - from));
  const rateWindow = Math.max(RATE_WINDOW_MIN_SECONDS, 4 * scrape, step + scrape);
  return bind({
    __interval: `${step}s`,
    __interval_ms: `${step * 1000}`,
    __rate_interval: `${rateWindow}s`,
    __rate_interval_ms: `${rateWindow * 1000}`,
    __range: `${span}s`,
    __range_s: `${span}`,
    __range_ms: `${span * 1000}`,
    __from: `${from * 1000}`,
    __to: `${to * 1000}`,
  });
}

/** Expands a query. */
export function expandQuery(text: string, bindings: Bindings, period: Period): string {
  const span = period.to - period.from;
  // The value of a variable can be one of these.
  const expanded = replace(text, bindings, inQuery).replace(
    AUTO_INTERVAL,
    (_, count, shortest) =>
      `${Math.max(roundStep(span / (Number(count) || 1)), parseInterval(shortest) ?? 1)}s`,
  );
  return replace(expanded, timeBindings(period), inQuery);
}

export const expandText = (text: string, bindings: Bindings) =>
  replace(text, bindings, (binding, format) => formatted(binding, format) ?? textOf(binding));

const textOf = ({ text, values, names }: Binding) =>
  text ?? values.map((value) => names?.get(value) ?? value).join(", ");

/** Expands a regular expression that the browser evaluates. */
export const expandPattern = (text: string, bindings: Bindings) =>
  replace(text, bindings, ({ literal, values }) => literal ?? alternatives(values));

/** Compiles `/pattern/flags`, or returns null if the text has another form or is invalid. */
export function parsePattern(text: string, keepsGlobal = false): RegExp | null {
  const dropped = keepsGlobal ? /[^gims]/g : /[^ims]/g;
  const [, pattern, flags = ""] = /^\/(.*)\/([a-z]*)$/s.exec(text) ?? [];
  try {
    return pattern === undefined ? null : new RegExp(pattern, flags.replace(dropped, ""));
  } catch {
    return null;
  }
}

function replace(
  text: string,
  bindings: Bindings,
  format: (binding: Binding, format?: string) => string,
): string {
  return text.replace(REFERENCE, (reference, plain, braced, inBraces, bracketed, inBrackets) => {
    const binding = bindings.get(plain ?? braced ?? bracketed);
    return binding ? format(binding, inBraces ?? inBrackets) : reference;
  });
}

function inQuery(binding: Binding, format?: string): string {
  const { values, isPattern, literal } = binding;
  if (literal !== undefined && format !== "text") return literal;
  const chosen = formatted(binding, format);
  if (chosen !== undefined && format !== "regex") return chosen;
  return (chosen ?? (isPattern ? alternatives(values) : values.join(","))).replace(
    /[\\"]/g,
    "\\$&",
  );
}

/** Applies the format in `${name:format}`, if there is one. */
function formatted(binding: Binding, format?: string): string | undefined {
  const { values } = binding;
  switch (format) {
    case "raw":
    case "csv":
      return values.join(",");
    case "pipe":
      return values.join("|");
    case "regex":
      return alternatives(values);
    case "text":
      return textOf(binding);
    case "date:seconds":
      return String(Math.round(Number(values[0]) / 1000));
    default:
      return undefined;
  }
}

/** Writes a series as Grafana's `query_result` does. */
export function resultText(all: Record<string, string>, value: unknown, time: number): string {
  const { __name__: name = "", ...labels } = all;
  const pairs = Object.entries(labels).map(([label, value]) => `${label}="${value}"`);
  return `${name}{${pairs.join(",")}} ${value} ${time * 1000}`;
}

/**
 * Returns the value and text of each option that matches a regular expression. They are the groups
 * named `value` and `text`, or else the first group, or else the whole option.
 */
export function filterOptions(options: string[], regex: string): Map<string, string> {
  if (!regex) return new Map(options.map((option) => [option, option]));
  const pattern = parsePattern(regex.startsWith("/") ? regex : `/^${regex}$/`, true);
  if (!pattern) throw new Error(`${regex} is not a valid regular expression`);

  const entries = options.flatMap((option): [string, string][] => {
    const first = pattern.global ? null : pattern.exec(option);
    const matches = pattern.global ? [...option.matchAll(pattern)] : first ? [first] : [];
    const named = (name: string) => matches.find(({ groups }) => groups?.[name])?.groups?.[name];
    const [value, text] = [named("value"), named("text")];
    if (value || text) return [[(value ?? text)!, (text ?? value)!]];
    return matches.map((match) => [match[1] ?? option, match[1] ?? option]);
  });
  return new Map(entries);
}

function alternatives(values: string[]): string {
  const escaped = values.map((value) => value.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return escaped.length === 1 ? escaped[0]! : `(${escaped.join("|")})`;
}

/** Returns the times at which a query is evaluated. The last is the end of the period. */
export function timesOf({ from, to, step }: Period): number[] {
  const count = Math.floor((to - from) / step + 1e-6);
  return Array.from({ length: count + 1 }, (_, i) => to - (count - i) * step);
}
