// Makes the fields of an imported panel into stats, gauges, bars and tables.

import {
  type DataFrame,
  type Field,
  type FieldConfig,
  type FieldDisplay,
  FieldType,
  fieldReducers,
  getDisplayProcessor,
  getFieldDisplayName,
  getFieldDisplayValues,
  getFrameDisplayName,
  reduceField,
} from "@grafana/data";
import { DASH, percent } from "../../../units";
import { isNumber, levelOf } from "../lines";
import type { Column, Item, Panel, Shown, Table } from "../types";
import { displayOf, fieldConfigOf, shown, THEME } from "./fields";
import { calcsOf, type View, viewOf } from "./options";

/** With `isPresent`, an earlier value does not stand in for one that is not a number. */
export function itemsOf(frames: DataFrame[], panel: Panel, isPresent: boolean): Item[] {
  const view = viewOf(panel);
  if (view.type === "barchart") return bars(frames, view);

  const { options, type } = view;
  const isUnchanged = isPresent && view.transformations.length === 0;
  const calcs = isUnchanged ? ["last"] : calcsOf(view);
  const values = getFieldDisplayValues({
    data: type === "piechart" ? frames.map(withoutHidden) : frames,
    reduceOptions: { ...options.reduceOptions, calcs },
    fieldConfig: fieldConfigOf(panel),
    replaceVariables: (text) => text,
    theme: THEME,
    percentChange: options.showPercentChange,
  }).filter((value) => value.view);

  const total = values.reduce((sum, { display }) => sum + (display.numeric || 0), 0);
  if (type === "piechart") values.sort((a, b) => b.display.numeric - a.display.numeric);
  return values.map((value) => {
    const item = itemOf(value, view, values.length, calcs.length);
    if (type !== "piechart" || !total) return item;
    const level = value.display.numeric / total || 0;
    return { ...item, text: `${item.text} (${percent(level)})`, level };
  });
}

function itemOf(value: FieldDisplay, { type, options }: View, count: number, calcs: number): Item {
  const { display, field } = value;
  const { prefix = "", postfix = "", colorMode } = options;
  const { text: number, colour } = shown(display);
  const change = isNumber(display.percentChange) && ` (${percent(display.percentChange / 100)})`;
  const text = `${prefix}${number || DASH}${postfix}${change || ""}`;
  const name = `${display.title ?? ""}${calcs > 1 ? ` ${value.name}` : ""}`;

  const source = value.view!.dataFrame.fields[value.colIndex!]!;
  const mode = type === "stat" ? options.textMode : undefined;
  const isNamed = count > 1 || !!field.displayName || type === "piechart";
  return {
    name,
    text: mode === "name" ? name : mode === "none" ? "■" : text,
    hasName: mode === "value_and_name" || ((mode ?? "auto") === "auto" && isNamed),
    colour: type === "stat" && colorMode === "none" ? undefined : colour,
    level: levelOf(display.numeric, limitsOf(source.config, field)),
  };
}

/** `range` has the limits of the data where the options have none. */
function limitsOf({ unit, min, max }: FieldConfig, range: FieldConfig): [number, number] {
  const whole = unit === "percent" ? 100 : unit === "percentunit" ? 1 : undefined;
  return [min ?? Math.min(0, range.min ?? 0), max ?? whole ?? range.max ?? 1];
}

const isHidden = ({ config: { custom } }: Field) => !!(custom?.hidden || custom?.hideFrom?.viz);

const withoutHidden = (frame: DataFrame) => ({
  ...frame,
  fields: frame.fields.filter((field) => !isHidden(field)),
});

/** A bar chart has a bar for each row and numeric field. */
function bars(frames: DataFrame[], { options }: View): Item[] {
  const isBar = (field: Field) => field.type === FieldType.number && !isHidden(field);
  const count = frames.flatMap(({ fields }) => fields.filter(isBar)).length;
  return frames.flatMap((frame) => {
    const nameOf = (field: Field) => getFieldDisplayName(field, frame, frames);
    const x =
      frame.fields.find((field) => [field.name, nameOf(field)].includes(options.xField!)) ??
      frame.fields.find(({ type }) => type === FieldType.string) ??
      frame.fields.find(({ type }) => type === FieldType.time && frame.length > 1);
    const fields = frame.fields.filter((field) => field !== x && isBar(field));
    return Array.from({ length: frame.length }, (_, row) =>
      fields.map((field): Item => {
        const value = field.values[row];
        const parts = [x && displayOf(x)(x.values[row]).text, (count > 1 || !x) && nameOf(field)];
        return {
          ...displayOf(field)(value),
          name: parts.filter(Boolean).join(" "),
          hasName: true,
          level: levelOf(value, limitsOf(field.config, field.state?.range ?? {})),
        };
      }),
    ).flat();
  });
}

/** Returns what the author wants to be shown if there is no data. */
export function placeholderOf(panel: Panel): Shown | undefined {
  const { mappings, noValue } = viewOf(panel).defaults;
  const config = { mappings, noValue, color: { mode: "fixed", fixedColor: "text" } };
  const value = shown(
    getDisplayProcessor({ field: { type: FieldType.other, config }, theme: THEME })(null),
  );
  return value.text ? value : undefined;
}

/** Returns a table for each frame that has rows. The reader sees the first, and can choose. */
export function tablesOf(frames: DataFrame[], view: View): Table[] {
  const tables = frames.map((frame, index): Table => {
    const all = frame.fields.map((field) => columnOf(field, frame, frames, view));
    const columns = all.filter((_, position) => !isHidden(frame.fields[position]!));
    const [order] = view.options.sortBy ?? [];
    const sorted = all.find(({ name }) => name === order?.displayName) ?? all[order?.index ?? -1];
    const { show, countRows } = view.options.footer ?? {};
    if (show && countRows)
      for (const [position, column] of columns.entries())
        column.footer = position ? undefined : `Count ${frame.length}`;
    return {
      name: getFrameDisplayName(frame, index),
      length: frame.length,
      columns,
      hidesHeader: view.options.showHeader === false,
      sort: sorted && { name: sorted.name, sign: order?.desc ? -1 : 1 },
    };
  });
  const first = tables.splice(view.options.frameIndex ?? 0, 1);
  return [...first, ...tables].filter(({ length, columns }) => length > 0 && columns.length > 0);
}

function columnOf(field: Field, frame: DataFrame, frames: DataFrame[], view: View): Column {
  const { cellOptions, displayMode, footer } = field.config.custom ?? {};
  const isColoured = /color|gauge|basic|pill/.test(cellOptions?.type ?? displayMode ?? "");
  const isNumeric = field.type === FieldType.number;
  const name = getFieldDisplayName(field, frame, frames);
  const display = displayOf(field);

  const { show, reducer = ["sum"], fields } = view.options.footer ?? {};
  const isChosen = !fields?.length || fields.includes(field.name) || fields.includes(name);
  const reducers: string[] = footer?.reducers ?? (show && isChosen ? reducer : []);
  const totals = reducers.flatMap((reducer) => {
    const { id, name } = fieldReducers.get(reducer);
    const value = reduceField({ field, reducers: [id] })[id];
    if (/count/i.test(id)) return `${name} ${value}`;
    return isNumeric ? `${name} ${display(value).text}` : [];
  });
  return {
    name,
    isNumeric,
    footer: totals.join(", ") || undefined,
    cell(row) {
      const value = field.values[row];
      const { text, colour } = display(value);
      const order = isNumber(value) ? value : isNumeric ? -Number.MAX_VALUE : text;
      return { order, text, colour: isColoured && value != null ? colour : undefined };
    },
  };
}
