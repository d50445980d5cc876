// The stored history of one node: its main charts, its devices, its events and its processes.

import { useMemo } from "preact/hooks";
import { type Chart, ChartView } from "../../components/charts";
import { useQuery } from "../../api/endpoints";
import { Processes } from "./processes";
import {
  type Range,
  type Series,
  type StoredEvent,
  useEvents,
  useHistory,
} from "../../components/history/api";
import { align, groupBy, statistics } from "../../components/history/data";
import { EventList, LINES_MAX, Notices, SeriesChart, zoomTo } from "../../components/history/parts";
import { localTime } from "../../units";

/** Selectors and the titles of their charts, which have one line per device or user. */
const DEVICE_CHARTS: Record<string, string> = {
  "cpu.*.busy": "Each CPU",
  "disk.*.read.rate": "Reads by disk",
  "disk.*.write.rate": "Writes by disk",
  "fs.*.used": "File systems",
  "gpu.*.busy": "Each GPU",
  "net.*.rx.rate": "Received by interface",
  "net.*.tx.rate": "Sent by interface",
  "user.cpus": "CPUs by user",
  "user.mem": "Memory by user",
};

export function NodeHistory({
  name,
  charts,
  range,
}: {
  name: string;
  charts: Chart[];
  range: Range;
}) {
  const metrics = charts.flatMap((chart) => chart.lines.map((line) => line.metric));
  const { data, error } = useHistory(metrics, name, range);
  const events = useEvents(name, range);
  const samples = useMemo(() => data && align(data, data.series, (one) => one.metric), [data]);
  return (
    <>
      <Notices data={data} error={error} />
      <div class="chart-grid">
        {samples &&
          charts.map((chart) => (
            <ChartView
              key={chart.title}
              chart={chart}
              samples={samples}
              zoom={null}
              onZoom={zoomTo}
              events={events ?? []}
            />
          ))}
        <DeviceCharts name={name} range={range} events={events ?? []} />
      </div>
      {events && <EventList events={events} />}
      {"to" in range && <StoredProcesses name={name} at={(range.from + range.to) / 2} />}
    </>
  );
}

function DeviceCharts({
  name,
  range,
  events,
}: {
  name: string;
  range: Range;
  events: StoredEvent[];
}) {
  const { data } = useHistory(Object.keys(DEVICE_CHARTS), name, range);
  const groups = useMemo(() => groupBy(data?.series ?? [], (one) => describe(one).title), [data]);
  return (
    <>
      {data &&
        groups.map(([title, series]) => {
          if (series.length > LINES_MAX) {
            series.sort((a, b) => statistics(b).mean - statistics(a).mean);
            title += ` (top ${LINES_MAX} of ${series.length})`;
          }
          return (
            <SeriesChart
              key={title}
              title={title}
              history={data}
              series={series}
              events={events}
              label={(one) => describe(one).device}
            />
          );
        })}
    </>
  );
}

function describe({ metric, labels }: Series) {
  for (const [selector, title] of Object.entries(DEVICE_CHARTS)) {
    const match = metric.match(`^${selector.replace("*", "(.*)")}$`);
    if (match) return { title, device: labels["mountpoint"] ?? labels["user"] ?? match[1] ?? "" };
  }
  return { title: metric, device: "" };
}

function StoredProcesses({ name, at }: { name: string; at: number }) {
  const { data } = useQuery("history/processes", {
    node: name,
    at,
  });
  return data ? <Processes response={data} title={`Processes at ${localTime(data.time)}`} /> : null;
}
