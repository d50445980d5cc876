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
}

export type Bindings = Map<string, Binding>;

const REFERENCE = /\$(\w+)|\$\{(\w+)(?::(\w+))?\}|\[\[(\w+)\]\]/g;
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

/** Expands a query. */
export function expandQuery(text: string, bindings: Bindings, period: Period): string {
  const { from, to, step, scrape = SAMPLE_INTERVAL_SECONDS } = period;
  const span = Math.max(1, Math.round(to - from));
  const times = bind({
    __interval: `${step}s`,
    __interval_ms: `${step * 1000}`,
    __rate_interval: `${Math.max(RATE_WINDOW_MIN_SECONDS, 4 * scrape, step + scrape)}s`,
    __range: `${span}s`,
    __range_s: `${span}`,
    __range_ms: `${span * 1000}`,
    __from: `${from * 1000}`,
    __to: `${to * 1000}`,
  });
  // The value of a variable can be one of these.
  return replace(replace(text, bindings, inQuery), times, inQuery);
}

export const expandText = (text: string, bindings: Bindings) =>
  replace(text, bindings, (binding) => binding.text ?? binding.values.join(", "));

/** Expands a regular expression that the browser evaluates. */
export const expandPattern = (text: string, bindings: Bindings) =>
  replace(text, bindings, ({ literal, values }) => literal ?? alternatives(values));

/** Compiles `/pattern/flags`, or returns null if the text has another form or is invalid. */
export function parsePattern(text: string): RegExp | null {
  const [, pattern, flags = ""] = /^\/(.*)\/([a-z]*)$/s.exec(text) ?? [];
  try {
    return pattern === undefined ? null : new RegExp(pattern, flags.replace(/[^ims]/g, ""));
  } catch {
    return null;
  }
}

function replace(
  text: string,
  bindings: Bindings,
  format: (binding: Binding, format?: string) => string,
): string {
  return text.replace(REFERENCE, (reference, plain, braced, formatName, bracketed) => {
    const binding = bindings.get(plain ?? braced ?? bracketed);
    return binding ? format(binding, formatName) : reference;
  });
}

function inQuery({ values, isPattern, literal }: Binding, format?: string): string {
  if (literal !== undefined) return literal;
  if (format === "raw" || format === "csv") return values.join(",");
  if (format === "pipe") return values.join("|");
  const text = isPattern || format === "regex" ? alternatives(values) : values.join(",");
  return text.replace(/[\\"]/g, "\\$&");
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
