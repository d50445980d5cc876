// The current state of a node's devices: CPUs, memory, disks, file systems, network interfaces and GPUs.

import type { ComponentType } from "preact";
import type { DeviceStats } from "../../api/types";
import { colour } from "../../components/colour";
import { DataTable, numeric, secondary, wrapped } from "../../components/data-table";
import { dark } from "../../dom";
import { THRESHOLDS, troubleAt, troubleClass } from "../../thresholds";
import * as u from "../../units";
import type { Reports } from "./reports";

/** With more CPUs than this, the bars are narrow and unlabelled. */
const LABELLED_CPUS_MAX = 32;

type Props = { reports: Reports | null };

export const ComputeDevices = (props: Props) => <Devices {...props} parts={[Cpus, Memory, Gpus]} />;
export const StorageDevices = (props: Props) => <Devices {...props} parts={[FileSystems, Disks]} />;
export const NetworkDevices = (props: Props) => <Devices {...props} parts={[Interfaces]} />;

function Devices({
  reports,
  parts,
}: Props & { parts: ComponentType<{ response: DeviceStats }>[] }) {
  const response = reports?.devices;
  if (!response) return null;
  // Replayed nodes have no device statistics.
  if (response.cpus.length + response.disks.length + response.interfaces.length === 0)
    return <p class="dim">The node has not reported any devices.</p>;
  return (
    <section class="panel devices" aria-label="Devices">
      <div class="panel-head">
        <h2>Devices</h2>
        <span class="dim">over the last second</span>
      </div>
      {parts.map((Part, index) => (
        <Part key={index} response={response} />
      ))}
    </section>
  );
}

function Cpus({ response: { cpus } }: { response: DeviceStats }) {
  const busiest = cpus.reduce((a, b) => ((b.busy ?? -1) > (a?.busy ?? -1) ? b : a), cpus[0]);
  if (!busiest || busiest.busy == null) return null;

  const kernel = busiest.system == null ? "" : `, ${u.percent(busiest.system)} system`;
  const frequencies = cpus.map((c) => c.frequency).filter((f) => f != null);
  const ghz = (f: number) => (f / 1e9).toFixed(1);
  const [low, high] = [ghz(Math.min(...frequencies)), ghz(Math.max(...frequencies))];
  const summary = `${u.count(cpus.length, "CPU")}, busiest: CPU ${busiest.name} at ${u.percent(busiest.busy)}${kernel}`;

  return (
    <div class="cores">
      <div
        class={cpus.length > LABELLED_CPUS_MAX ? "strip" : "bars"}
        role="img"
        aria-label={summary}
      >
        {cpus.map((c) => (
          <span
            key={c.name}
            title={`CPU ${c.name}: ${u.optional(c.busy, u.percent)} busy, ${u.optional(c.system, u.percent)} system, ${u.optional(c.iowait, u.percent)} I/O wait`}
          >
            {cpus.length <= LABELLED_CPUS_MAX && <small>{c.name}</small>}
            <i>
              {c.busy != null && (
                <b
                  style={{
                    height: `${Math.max(2, c.busy * 100)}%`,
                    background: colour(c.busy, dark.value).fill,
                  }}
                />
              )}
            </i>
          </span>
        ))}
      </div>
      <p class="dim">
        {summary}
        {frequencies.length > 0 && `, ${low === high ? high : `${low} to ${high}`} GHz`}
      </p>
    </div>
  );
}

function Memory({ response: { memory: m } }: { response: DeviceStats }) {
  const cached = m.cached == null ? null : m.cached + (m.buffers ?? 0);
  const swapping = (m.swap_in ?? 0) + (m.swap_out ?? 0) >= 1;
  const kinds: [string, number | null | undefined][] = [
    ["available", m.available],
    ["cache", cached],
    ["free", m.free],
    ["kernel", m.kernel],
    ["shared", m.shared],
    ["dirty", m.dirty],
    ["swap used", m.swap_total ? m.swap_used : null],
  ];
  const breakdown = kinds.filter(([, v]) => v != null).map(([name, v]) => `${name} ${u.bytes(v!)}`);
  if (m.total == null || breakdown.length === 0) return null;
  return (
    <p>
      Memory <b>{u.bytes(m.total)}</b>: {breakdown.join(", ")}
      {swapping && (
        <span class="warn">
          ; swapping {u.rate(m.swap_in ?? 0)} in and {u.rate(m.swap_out ?? 0)} out
        </span>
      )}
    </p>
  );
}

function Disks({ response: { disks } }: { response: DeviceStats }) {
  return (
    <DataTable
      columns={[
        "Disk",
        ...["Busy", "Reads", "Writes"].map(numeric),
        secondary("Operations/s"),
        numeric("Latency"),
      ]}
      rows={disks.map((d) => [
        d.name,
        u.optional(d.busy, u.percent),
        u.optional(d.read, u.rate),
        u.optional(d.written, u.rate),
        d.reads == null || d.writes == null ? u.DASH : u.integer(d.reads + d.writes),
        u.optional(d.latency_seconds, u.seconds),
      ])}
    />
  );
}

function FileSystems({ response: { file_systems } }: { response: DeviceStats }) {
  // Unresponsive file systems come first, then the fullest.
  const urgency = (f: DeviceStats["file_systems"][number]) => (f.responsive ? (f.used ?? -1) : 2);
  const sorted = [...file_systems].sort((a, b) => urgency(b) - urgency(a));
  return (
    <DataTable
      columns={[
        wrapped("File system"),
        ...["Used", "Free", "Size"].map(numeric),
        secondary("Type"),
      ]}
      rows={sorted.map((f) => [
        <span title={f.device}>{f.mountpoint}</span>,
        f.responsive ? (
          <span class={troubleClass(troubleAt(f.used, THRESHOLDS.capacity))}>
            {u.optional(f.used, u.percent)}
          </span>
        ) : (
          <span class="severe">no response</span>
        ),
        u.optional(f.available, u.bytes),
        u.optional(f.size, u.bytes),
        f.read_only ? `${f.kind}, read-only` : f.kind,
      ])}
    />
  );
}

function Gpus({ response: { gpus = [] } }: { response: DeviceStats }) {
  return (
    <DataTable
      columns={["GPU", ...["Busy", "Used", "Memory", "Temperature", "Power"].map(numeric)]}
      rows={gpus.map((gpu) => [
        gpu.name,
        u.optional(gpu.busy, u.percent),
        u.optional(gpu.mem_used, u.bytes),
        u.optional(gpu.mem_total, u.bytes),
        <span class={troubleClass(troubleAt(gpu.temperature, THRESHOLDS.temperature))}>
          {u.optional(gpu.temperature, u.celsius)}
        </span>,
        u.optional(gpu.power, (watts) => u.inUnit(watts, "watts")),
      ])}
    />
  );
}

function Interfaces({ response: { interfaces } }: { response: DeviceStats }) {
  // Sort by total traffic. Interfaces without a link come last.
  const totalBytes = (i: DeviceStats["interfaces"][number]) =>
    i.link === false ? -1 : (i.received_bytes ?? 0) + (i.sent_bytes ?? 0);
  const sorted = [...interfaces].sort((a, b) => totalBytes(b) - totalBytes(a));
  return (
    <DataTable
      columns={[
        "Interface",
        numeric("Received"),
        numeric("Sent"),
        secondary("Speed"),
        numeric("Drops/s"),
        secondary("Errors/s"),
      ]}
      rows={sorted.map((i) => [
        <>
          {i.name} {i.link === false && <span class="dim">no link</span>}
        </>,
        u.optional(i.received, u.rate),
        u.optional(i.sent, u.rate),
        u.optional(i.speed, u.bits),
        ...[i.drops, i.errors].map((rate) => (
          <span class={rate ? "warn" : ""}>{u.optional(rate, u.number)}</span>
        )),
      ])}
    />
  );
}
