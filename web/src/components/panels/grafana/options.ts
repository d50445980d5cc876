// The options of an imported panel, and what follows from them before its queries run.

import {
  type DataTransformerConfig,
  dateMath,
  dateTime,
  type FieldConfig,
  type FieldConfigSource,
  type ReduceDataOptions,
  rangeUtil,
} from "@grafana/data";
import type { Panel, Range } from "../types";
import { type Bindings, expandText } from "../variables";

/** The `options` of all panel types, as far as the importer keeps them. */
interface Options {
  reduceOptions?: Partial<ReduceDataOptions>;
  textMode?: "auto" | "value" | "value_and_name" | "name" | "none";
  colorMode?: string;
  showPercentChange?: boolean;
  prefix?: string;
  postfix?: string;
  legend?: { showLegend?: boolean; displayMode?: string; calcs?: string[] };
  xField?: string;
  stacking?: string;
  showHeader?: boolean;
  frameIndex?: number;
  sortBy?: { displayName?: string; index?: number; desc?: boolean }[];
  footer?: { show?: boolean; reducer?: string[]; fields?: string[] | ""; countRows?: boolean };
  cellValues?: { unit?: string; decimals?: number };
  yAxis?: { unit?: string; decimals?: number };
  filterValues?: { le?: number; ge?: number };
}

export interface View {
  type: string;
  options: Options;
  defaults: FieldConfig;
  overrides: FieldConfigSource["overrides"];
  transformations: DataTransformerConfig[];
  time_from?: string;
  time_shift?: string;
}

export const viewOf = ({ grafana }: Panel) =>
  ({ options: {}, defaults: {}, overrides: [], transformations: [], ...grafana }) as View;

export function calcsOf({ options }: View): string[] {
  const calcs = options.reduceOptions?.calcs;
  return calcs?.length ? calcs : ["lastNotNull"];
}

/** Returns whether the panel reduces each series to its last value, and so means the present. */
export function showsPresent(panel: Panel): boolean {
  const view = viewOf(panel);
  const isLast = (name: string) => ["last", "lastNotNull", "current"].includes(name);
  const reduction = view.transformations.find(({ id }) => id === "reduce" || id === "groupBy");
  if (reduction) {
    const { reducers, fields = {} } = reduction.options ?? {};
    const groups = Object.values<{ operation?: string; aggregations?: string[] }>(fields);
    const aggregated = groups.filter(({ operation }) => operation === "aggregate");
    const names: string[] = reducers ?? aggregated.flatMap((field) => field.aggregations ?? []);
    const keepsTime = reduction.id === "groupBy" && fields.Time?.operation === "groupby";
    if (!keepsTime) return names.length > 0 && names.every(isLast);
  }

  const { values, fields = "" } = view.options.reduceOptions ?? {};
  const isSingle = ["stat", "gauge", "bars"].includes(panel.type!) && view.type !== "barchart";
  return isSingle && !values && !fields.includes("Time") && calcsOf(view).every(isLast);
}

/** Returns whether earlier values can change how the last one is shown. */
export function readsHistory(panel: Panel): boolean {
  const { transformations, options, defaults } = viewOf(panel);
  const hasScale = panel.type !== "stat" || defaults.thresholds?.mode === "percentage";
  const hasLimit = panel.max != null || defaults.unit?.startsWith("percent");
  return transformations.length > 0 || !!options.showPercentChange || (hasScale && !hasLimit);
}

/**
 * Applies a panel's own range and shift to the dashboard's, in Unix seconds. As in Grafana, its own
 * range does not replace a fixed one.
 */
export function ownRange(
  panel: Panel,
  range: Range,
  bindings: Bindings,
  shared: { from: number; to: number },
): { from: number; to: number; label?: string } {
  const view = viewOf(panel);
  const labels: string[] = [];
  let { from, to } = shared;
  const at = (time: number, math: string, roundUp: boolean, text: string) => {
    const result = dateMath.parseDateMath(math, dateTime(time * 1000), roundUp);
    if (!result?.isValid()) throw new Error(`The panel's time range "${text}" is not understood.`);
    return Math.floor(result.valueOf() / 1000);
  };

  const own = expandText(view.time_from ?? "", bindings);
  if (own && "last" in range) {
    const described = rangeUtil.describeTextRange(own);
    from = at(shared.to, described.from.replace(/^now/, ""), false, own);
    to = at(shared.to, described.to.replace(/^now/, ""), true, own);
    labels.push(described.display);
  }
  const shift = expandText(view.time_shift ?? "", bindings);
  if (shift) {
    from = at(from, `-${shift}`, false, shift);
    to = at(to, `-${shift}`, true, shift);
    labels.push(`${shift} earlier`);
  }
  return { from: Math.min(from, to - 1), to, label: labels.join(", ") || undefined };
}
