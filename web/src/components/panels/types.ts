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

/** One series of a panel. */
export interface Line extends Style {
  name: string;
  labels: Labels;
  /** The index of the query that returned it. */
  query: number;
  values: Values;
  /** The minima and maxima around the values. */
  band?: [Values, Values];
}

/** Series on one time axis, in Unix seconds. */
export interface Frame {
  times: number[];
  lines: Line[];
}

export interface ViewProps {
  panel: Panel;
  frame: Frame;
}
