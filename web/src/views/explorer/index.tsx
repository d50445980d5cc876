// The explorer, which charts a stored metric or any PromQL across nodes. Its state is in the URL.

import { useMemo } from "preact/hooks";
import { mayAdminister } from "../../api/session";
import { Command, shellQuote } from "../../components";
import { DataTable, numeric, wrapped } from "../../components/data-table";
import {
  currentRange,
  type History,
  type Range,
  type Series,
  setParameters,
  useEvents,
  useHistory,
} from "../../components/history/api";
import { EventList, NodesField, Notices, RangePicker } from "../../components/history/parts";
import { LivePanel, PANEL_TYPES, type Panel, PanelBox, PanelGroup } from "../../components/panels";
import { rate } from "../../components/panels/common";
import { dataStart, fittedSeconds } from "../../components/panels/lines";
import { isOverTime } from "../../components/panels/load";
import { Markers } from "../../components/panels/markers";
import type { PanelType } from "../../components/panels/types";
import { route } from "../../dom";
import * as u from "../../units";
import { AddToDashboard } from "./add";
import { groupByUnit, labeller, toFrame } from "./data";
import { downloadCsv } from "./export";
import { Histogram } from "./histogram";
import { QueryField } from "./query-field";
import { highestFirst, isRate, statistics } from "./statistics";

const ROWS_MAX = 100;
/** With more series than there are colours, the default is a heat map. */
const COLOURED_LINES_MAX = 12;
const SIZE = { width: 24, height: 10 };
/** A series that existed for a smaller part of the period is marked. */
const WHOLE_SHARE_MIN = 0.95;

export function Explorer() {
  const { query } = route.value;
  const metric = query.get("metric") || "cpu.busy";
  const nodes = query.get("nodes") || null;
  const range = currentRange() ?? { last: 600 };

  const { data, error } = useHistory(metric, nodes, range);
  const { events } = useEvents(nodes, range);
  const series = data?.series ?? [];
  const fits = !currentRange();
  const fitted = useMemo(() => (data && fits ? fittedStart(data) : undefined), [data, fits]);
  const style = query.get("as") || (series.length > COLOURED_LINES_MAX ? "heatmap" : "timeseries");
  const panel: Panel = {
    title: metric,
    type: Object.hasOwn(PANEL_TYPES, style) ? (style as PanelType) : "timeseries",
    stacked: style === "stacked",
    queries: expressions(metric, series).map((expr) => ({ expr })),
    nodes: nodes ?? "",
  };

  return (
    <div class="explorer">
      <h1 class="hidden">Metric explorer</h1>
      <section class="panel" aria-label="Query">
        <QueryField value={metric} onSubmit={(text) => setParameters({ metric: text })} />
        <div class="explorer-actions">
          <NodesField />
          <select
            aria-label="Chart type"
            value={style}
            onChange={(event) => setParameters({ as: event.currentTarget.value })}
          >
            {Object.entries(PANEL_TYPES).map(([type, { title }]) => (
              <option key={type} value={type}>
                {title}
              </option>
            ))}
            <option value="stacked">Stacked</option>
          </select>
          <button type="button" disabled={!series.length} onClick={() => downloadCsv(series)}>
            Export CSV
          </button>
          <RangePicker range={range} />
        </div>
      </section>
      <Notices data={data} error={error} />
      {data && mayAdminister.value && <AddToDashboard key={`${metric} ${nodes}`} panel={panel} />}
      {data && !isOverTime(panel) && (
        <PanelGroup>
          <div class="panel-grid">
            <LivePanel panel={{ ...panel, ...SIZE }} scope={{ range, bindings: new Map() }} />
          </div>
        </PanelGroup>
      )}
      <Markers.Provider value={events}>
        {data &&
          groupByUnit(series).map(([unit, series]) => (
            <Comparison
              key={unit}
              panel={panel}
              history={data}
              series={series}
              from={fitted ?? data.from}
              live={"last" in range}
            />
          ))}
      </Markers.Provider>
      {events && <EventList events={events} />}
      <Command text={command(metric, nodes, range)} description="for this query" />
    </div>
  );
}

/** Returns the PromQL for a panel. The Explorer shows a counter as its rate without being asked. */
function expressions(text: string, series: Series[]): string[] {
  if (!series.some(({ kind }) => kind === "counter")) return [text];
  const kinds = new Map(series.map(({ metric, kind }) => [metric, kind]));
  const matchers = /\{(.*)\}/s.exec(text)?.[1];
  if (kinds.size === 1 && !/^[^{]*\*/.test(text)) return [rate(text)];

  // A function accepts neither a wildcard nor series that differ only in their names.
  return [...kinds].map(([metric, kind]) => {
    const selector = `{__name__=${JSON.stringify(metric)}${matchers ? `,${matchers}` : ""}}`;
    return kind === "counter" ? rate(selector) : selector;
  });
}

function command(metric: string, nodes: string | null, range: Range): string {
  const period = "last" in range ? { last: duration(range.last) } : range;
  const flags = Object.entries({ nodes, ...period })
    .filter(([, value]) => value)
    .map(([name, value]) => `--${name} ${shellQuote(String(value))}`);
  const words = metric.startsWith("-")
    ? [...flags, "--", shellQuote(metric)]
    : [shellQuote(metric), ...flags];
  return `peermon history ${words.join(" ")}`;
}

function duration(seconds: number): string {
  const units = Object.entries({ d: 86_400, h: 3600, m: 60 });
  const [unit, size] = units.find(([, size]) => seconds % size === 0) ?? ["s", 1];
  return `${seconds / size}${unit}`;
}

/** Returns the start of a time axis that is fitted to the series of all charts. */
function fittedStart(history: History): number {
  const frame = toFrame(history, history.series);
  const start = dataStart(frame);
  if (!Number.isFinite(start)) return history.from;
  const end = frame.times.at(-1)!;
  return frame.times.findLast((time) => time <= end - fittedSeconds(start, end)) ?? history.from;
}

function Comparison(props: {
  panel: Panel;
  history: History;
  series: Series[] /** The start of the time axis. */;
  from: number;
  live: boolean;
}) {
  const { history, series, from } = props;
  const frame = useMemo(() => toFrame({ ...history, from }, series), [history, from]);
  const areRates = isRate(props.panel.title, series);
  const rows = useMemo(() => {
    const label = labeller(series);
    const rows = statistics(history, series, areRates).map((row, index) => ({
      ...row,
      name: label(series[index]!),
    }));
    return series.length > COLOURED_LINES_MAX ? rows.sort(highestFirst).slice(0, ROWS_MAX) : rows;
  }, [history]);
  const panel = { ...props.panel, ...SIZE };
  const isPartial = rows.some(({ share }) => share < WHOLE_SHARE_MIN);
  const text = (value: number) => u.optional(value, (known) => u.inUnit(known, series[0]!.unit));

  return (
    <>
      {isOverTime(panel) && (
        <div class="panel-grid">
          <PanelBox panel={panel} loaded={{ frame, warnings: [] }} />
        </div>
      )}
      <div class="columns-2">
        <section class="panel explorer-table" aria-label="Statistics">
          <DataTable
            columns={[
              wrapped("Series"),
              ...["Min", "Mean", "Max", "Last", ...(isPartial ? ["Existed"] : [])].map(numeric),
            ]}
            rows={rows.map(({ name, min, mean, max, last, share }) => [
              name,
              ...[min, mean, max].map(text),
              last === null ? <span class="dim">ended</span> : text(last),
              ...(isPartial ? [u.percent(share)] : []),
            ])}
          />
          {isPartial && (
            <p class="dim">
              {areRates
                ? "Mean counts the time in which a series did not exist as zero."
                : "Mean covers only the time in which a series existed."}
            </p>
          )}
          {series.length > ROWS_MAX && (
            <p class="dim">The CSV export has all {series.length} series.</p>
          )}
        </section>
        <Histogram query={panel.title} history={history} series={series} live={props.live} />
      </div>
    </>
  );
}
