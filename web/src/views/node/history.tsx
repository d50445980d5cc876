// The stored history of one node: its main charts, its devices, its events and its processes.

import { useMemo } from "preact/hooks";
import { type Chart, ChartView } from "../../components/charts";
import { useQuery } from "../../api/endpoints";
import { Processes } from "./processes";
import {
  type Range,
  type StoredEvent,
  useEvents,
  useHistory,
} from "../../components/history/api";
import { align, groupBy, highestFirst, statistics } from "../../components/history/data";
import { EventList, LINES_MAX, Notices, SeriesChart, zoomTo } from "../../components/history/parts";
import { shortName } from "../../series";
import { localTime } from "../../units";

/** The title of each metric's chart, and the label that has one line per value. */
const DEVICE_CHARTS: Record<string, { title: string; label: string }> = {
  peermon_cpu_thread_busy_ratio: { title: "Each CPU", label: "cpu" },
  peermon_disk_read_bytes_per_second: { title: "Reads by disk", label: "device" },
  peermon_disk_write_bytes_per_second: { title: "Writes by disk", label: "device" },
  peermon_filesystem_used_ratio: { title: "File systems", label: "mountpoint" },
  peermon_gpu_device_busy_ratio: { title: "Each GPU", label: "gpu" },
  peermon_network_receive_bytes_per_second: { title: "Received by interface", label: "device" },
  peermon_network_transmit_bytes_per_second: { title: "Sent by interface", label: "device" },
  peermon_user_cpus: { title: "CPUs by user", label: "user" },
  peermon_user_memory_bytes: { title: "Memory by user", label: "user" },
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
  const samples = useMemo(
    () => data && align(data, data.series, (one) => shortName(one.metric)),
    [data],
  );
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
  const groups = useMemo(() => groupBy(data?.series ?? [], (one) => one.metric), [data]);
  return (
    <>
      {data &&
        groups.map(([metric, series]) => {
          let { title, label } = DEVICE_CHARTS[metric]!;
          if (series.length > LINES_MAX) {
            series.sort((a, b) => highestFirst(statistics(a), statistics(b)));
            title += ` (top ${LINES_MAX} of ${series.length})`;
          }
          return (
            <SeriesChart
              key={title}
              title={title}
              history={data}
              series={series}
              events={events}
              label={(one) => one.labels[label] ?? ""}
            />
          );
        })}
    </>
  );
}

function StoredProcesses({ name, at }: { name: string; at: number }) {
  const { data } = useQuery("history/processes", {
    node: name,
    at,
  });
  return data ? <Processes response={data} title={`Processes at ${localTime(data.time)}`} /> : null;
}
