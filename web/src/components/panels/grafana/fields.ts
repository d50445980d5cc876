// Applies an imported panel's defaults and overrides to its fields, and formats their values.

import {
  applyFieldOverrides,
  type DataFrame,
  type DisplayValue,
  type Field,
  type FieldConfig,
  FieldConfigOptionsRegistry,
  type FieldConfigPropertyItem,
  type FieldConfigSource,
  type FieldOverrideContext,
  FieldType,
  fieldMatchers,
  formatLabels,
  formattedValueToString,
  type GrafanaTheme2,
  getFieldDisplayName,
  getFrameDisplayName,
  stringToJsRegex,
  type ThresholdsConfig,
  ThresholdsMode,
} from "@grafana/data";
import { DASH } from "../../../units";
import { format } from "../lines";
import type { Panel, Shown } from "../types";
import { viewOf } from "./options";

/** The library mixes colours, so it gets real ones. These stand for the colours of our themes. */
const HUES = new Map([
  ["green", "#56a64b"],
  ["yellow", "#f2cc0c"],
  ["orange", "#ff780a"],
  ["red", "#e02f44"],
  ["blue", "#3274d9"],
  ["purple", "#a352cc"],
  ["grey", "#8e8e8e"],
]);
const HUE_NAMES = new Map([...HUES].map(([name, hex]) => [hex, name]));
/** What the library uses if nothing gives a colour. */
const NO_COLOUR = "#808080";
/** Stands for a unit that was chosen in the panel editor. */
const OWN_UNIT = "suffix:peermon";

const OPTIONS =
  "unit numberUnit decimals min max fieldMinMax displayName noValue nullValueMode color mappings thresholds";
const CUSTOM_OPTIONS =
  "stacking transform axisPlacement axisSoftMin axisSoftMax scaleDistribution hideFrom hideFrom.viz hidden lineStyle thresholdsStyle cellOptions displayMode footer footer.reducers";
const NUMERIC_OPTIONS = ["min", "max", "decimals", "fieldMinMax"];

export const THEME = {
  visualization: { getColorByName: toHex, palette: [NO_COLOUR] },
} as GrafanaTheme2;

/** Converts a name such as `dark-red`, `#rgb`, `#rrggbb` or `rgba(…)`. */
function toHex(colour: string): string {
  const text = String(colour).toLowerCase();
  const [, r, g, b, alpha] = /^rgba?\((\d+), *(\d+), *(\d+)(?:, *([\d.]+))?\)$/.exec(text) ?? [];
  if (r && Number(alpha) !== 0)
    return `#${[r, g, b].map((n) => Math.min(255, Number(n)).toString(16).padStart(2, "0")).join("")}`;
  if (/^#[\da-f]{3}$/.test(text)) return text.replace(/\w/g, "$&$&");
  return /^#[\da-f]{6}(?!00)/.exec(text)?.[0] ?? HUES.get(text.split("-").at(-1)!) ?? NO_COLOUR;
}

/** Converts one of Grafana's colours to the dashboard format. */
export function toColour(colour: string | undefined): string | undefined {
  const hex = toHex(colour ?? "");
  return hex === NO_COLOUR ? undefined : (HUE_NAMES.get(hex) ?? hex);
}

export const shown = (value: DisplayValue): Shown => ({
  text: formattedValueToString(value),
  colour: toColour(value.color),
});

/** Returns the function that formats the values of a field. */
export const displayOf = (field: Field) => (value: unknown) => {
  const result = shown(field.display!(value));
  return result.text === "" && field.type === FieldType.number ? { ...result, text: DASH } : result;
};

/** Returns Grafana's field options, with the panel's own in the place of their defaults. */
export function fieldConfigOf(panel: Panel): FieldConfigSource {
  const view = viewOf(panel);
  const defaults = { ...view.defaults };
  if (panel.unit || panel.scale != null) defaults.unit = OWN_UNIT;
  defaults.min = panel.min ?? defaults.min;
  defaults.max = panel.max ?? defaults.max;
  defaults.decimals = panel.decimals ?? defaults.decimals;
  if (panel.thresholds?.length) {
    const steps = panel.thresholds.map(({ from, colour }) => ({
      value: from ?? -Infinity,
      color: colour,
    }));
    if (steps[0]!.value > -Infinity) steps.unshift({ value: -Infinity, color: "text" });
    defaults.thresholds = { mode: ThresholdsMode.Absolute, steps };
    defaults.custom = { ...defaults.custom, thresholdsStyle: { mode: "line" } };
    if (panel.type !== "timeseries") defaults.color = { mode: "thresholds" };
  } else if (defaults.thresholds) {
    defaults.thresholds = withBase(defaults.thresholds);
  }
  return { defaults, overrides: view.overrides };
}

/** The first step has no lower limit, whatever its value. */
function withBase({ mode = ThresholdsMode.Absolute, steps = [] }: ThresholdsConfig) {
  const limitOf = (value: unknown, index: number) => (index ? Number(value ?? NaN) : -Infinity);
  const all = steps.map(({ value, color }, index) => ({ value: limitOf(value, index), color }));
  return { mode, steps: all.filter(({ value }) => !Number.isNaN(value)) };
}

export function configure(
  frames: DataFrame[],
  panel: Panel,
  interpolate: (text: string) => string,
): DataFrame[] {
  const { defaults, overrides } = fieldConfigOf(panel);
  const rules = overrides.flatMap(({ matcher, properties }) => {
    // The library would skip it, and a file of peermon's format can name any.
    if (!fieldMatchers.getIfExists(matcher.id))
      throw new Error(`An override that matches "${matcher.id}" is not supported.`);
    const { options } = matcher;
    const expanded = typeof options === "string" ? interpolate(options) : options;
    if (matcher.id === "byRegexp" && !isPattern(expanded)) return [];
    return { matcher: { ...matcher, options: expanded }, properties };
  });
  const result = applyFieldOverrides({
    data: frames,
    fieldConfig: { defaults, overrides: rules },
    fieldConfigRegistry: REGISTRY,
    replaceVariables: interpolate,
    theme: THEME,
  });

  for (const field of result.flatMap(({ fields }) => fields)) {
    if (field.config.unit !== OWN_UNIT || field.type === FieldType.time) continue;
    const display = field.display!;
    field.display = (value) => {
      const result = display(value);
      if (!result.suffix) return result;
      const text = field.type === FieldType.number ? format(result.numeric, panel, panel) : value;
      return { ...result, text: String(text), suffix: undefined };
    };
  }
  return result;
}

/** An invalid pattern matches nothing in Grafana, and the library would log it on each refresh. */
function isPattern(text: string): boolean {
  try {
    return !!stringToJsRegex(text);
  } catch {
    return false;
  }
}

const REGISTRY = new FieldConfigOptionsRegistry(() => [
  ...OPTIONS.split(" ").map((path) => option(path, false)),
  ...CUSTOM_OPTIONS.split(" ").map((path) => option(path, true)),
]);

function option(path: string, isCustom: boolean) {
  const id = isCustom ? `custom.${path}` : path;
  return {
    id,
    name: id,
    path: path === "numberUnit" ? "unit" : path,
    isCustom,
    shouldApply: ({ type }: Field) =>
      path !== "numberUnit" && (type === FieldType.number || !NUMERIC_OPTIONS.includes(path)),
    process: (value: unknown, context: FieldOverrideContext) =>
      value == null ? undefined : process(path, structuredClone(value), context),
  } as FieldConfigPropertyItem;
}

function process(path: string, value: unknown, context: FieldOverrideContext): unknown {
  switch (path) {
    case "displayName":
      return displayName(String(value), context);
    case "unit":
    case "noValue":
      return context.replaceVariables!(String(value));
    case "numberUnit":
      return context.field!.type === FieldType.number ? value : undefined;
    case "thresholds":
      return withBase(value as ThresholdsConfig);
    case "color": {
      // The charts have a palette of their own.
      const colour = value as NonNullable<FieldConfig["color"]>;
      if (colour.mode === "shades") return { ...colour, mode: "fixed" };
      return colour.mode?.startsWith("palette") ? { mode: "fixed", fixedColor: "text" } : colour;
    }
    default:
      return value;
  }
}

/** Expands references such as `${__field.labels.job}`. */
function displayName(template: string, context: FieldOverrideContext): string {
  const { data, dataFrameIndex, replaceVariables } = context;
  const field = context.field!;
  const frame = data[dataFrameIndex!]!;
  const labels = field.labels ?? {};
  const name = template.replace(/\$\{(__(?:field|series)[^}]*)\}/g, (reference, path: string) => {
    const [, dotted, quoted] = /^__field\.labels(?:\.(.+)|\[["'](.+)["']\])$/.exec(path) ?? [];
    const label = dotted ?? quoted;
    if (label) return Object.hasOwn(labels, label) ? labels[label]! : "";
    if (path === "__field.labels") return formatLabels(labels, "", true);
    if (path === "__field.name") return field.name;
    if (path === "__field.displayName") return getFieldDisplayName(field, frame, data);
    if (path === "__series.name") return getFrameDisplayName(frame);
    throw new Error(`The reference ${reference} in a display name is not supported.`);
  });
  // Later overrides match the new name.
  if (field.state) field.state.displayName = null;
  return replaceVariables!(name);
}
