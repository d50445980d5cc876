// The dashboard format, which docs/guides/dashboards.md describes, and the data that panels draw.

import type { Get } from "../../api/types";
import type { Labels } from "../../series";

export type Dashboard = Get["dashboards/get"]["dashboard"];
export type Variable = NonNullable<Dashboard["variables"]>[number];
export type Row = Dashboard["rows"][number];
export type Panel = Row["panels"][number];
export type PanelType = NonNullable<Panel["type"]>;
export type Reducer = NonNullable<Panel["reduce"]>;
/** How a series or column is shown, after the panel's overrides. */
export type Style = Omit<NonNullable<Panel["overrides"]>[number], "series">;

export type { Range } from "../history/api";

/** Null is a gap. Undefined is a time between the samples of a slow series. */
export type Values = (number | null | undefined)[];

export type Threshold = NonNullable<Panel["thresholds"]>[number];

/** The result of a query. Its variables are expanded, and times are in Unix seconds. */
export interface Answer {
  query: Panel["queries"][number];
  /** The times at which it was evaluated. */
  times: number[];
  series: { labels: Labels; unit?: string; points: [time: number, value: number][] }[];
}

/** A value as the reader sees it, with a colour of the dashboard format. */
export interface Shown {
  text: string;
  colour?: string;
}

/** A vertical axis of a time series. Lines with the same key share it. */
export interface Axis {
  key: string;
  isRight?: boolean;
  min?: number | null;
  max?: number | null;
  /** Limits that the data can exceed. */
  softMin?: number;
  softMax?: number;
  thresholds?: Threshold[];
  /** Whether its ticks are powers of two. */
  isBinary?: boolean;
  isLogarithmic?: boolean;
  /** Whether each line is drawn as its share of its stack. */
  hasShares?: boolean;
}

/** One series of a panel. */
export interface Line extends Style {
  name: string;
  labels: Labels;
  /** The index of the query that returned it. */
  query: number;
  values: Values;
  /** The minima and maxima around the values. */
  band?: [Values, Values];
  /** Replaces the unit and the panel's options for formatting. */
  display?: (value: number | null) => Shown;
  /** The default is the axis of the panel. */
  axis?: Axis;
  /** The name of its stack, if the panel as a whole is not stacked. */
  stack?: string;
  /** Replaces the panel's columns of the legend. */
  summary?: string[];
  /** Whether it is only in the legend. */
  undrawn?: boolean;
  /** Whether it is left out of the legend. */
  unlisted?: boolean;
}

/** A stat, gauge or bar. */
export interface Item extends Shown {
  name: string;
  /** Whether a stat or gauge shows the name. */
  hasName: boolean;
  /** The position of the value on its scale, from 0 to 1. */
  level: number;
}

export interface Table {
  name: string;
  length: number;
  columns: Column[];
  hidesHeader?: boolean;
  sort?: { name: string; sign: number };
}

export interface Column {
  name: string;
  isNumeric: boolean;
  footer?: string;
  cell(row: number): Shown & { order: string | number };
}

/** Series on one time axis, in Unix seconds. Imported panels can have values in their place. */
export interface Frame {
  times: number[];
  lines: Line[];
  items?: Item[];
  tables?: Table[];
  /** The rows of a heat map keep their order. States also have the colours of their values. */
  rows?: "ordered" | "states";
  /** Replaces "No data". */
  placeholder?: Shown;
}

export interface ViewProps {
  panel: Panel;
  frame: Frame;
}
