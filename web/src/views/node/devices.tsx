// The devices panel: CPUs, memory, disks, file systems, network interfaces and GPUs.

import { colour } from "../../components/colour";
import { dark } from "../../dom";
import * as u from "../../units";
import type { DeviceStats } from "../../api/types";

/** With more CPUs than this, the bars are narrow and unlabelled. */
const LABELLED_CPUS_MAX = 32;
/** Maximum rows per table. */
const ROWS_MAX = 12;

const formatOrDash = (v: number | null | undefined, format: (v: number) => string) =>
  v == null ? u.DASH : format(v);

export function Devices({ response }: { response: DeviceStats }) {
  // Replayed nodes have no device statistics.
  if (response.cpus.length === 0 && response.disks.length === 0 && response.interfaces.length === 0)
    return null;
  return (
    <section class="panel devices" aria-label="Devices">
      <div class="panel-head">
        <h2>Devices</h2>
        <span class="dim">over the last second</span>
      </div>
      <Cpus response={response} />
      <Memory response={response} />
      <div class="columns-2">
        <Disks response={response} />
        <Interfaces response={response} />
        <FileSystems response={response} />
        <Gpus response={response} />
      </div>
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
  const summary = `${cpus.length} CPU${cpus.length === 1 ? "" : "s"}, busiest: CPU ${busiest.name} at ${u.percent(busiest.busy)}${kernel}`;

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
            title={`CPU ${c.name}: ${formatOrDash(c.busy, u.percent)} busy, ${formatOrDash(c.system, u.percent)} system, ${formatOrDash(c.iowait, u.percent)} I/O wait`}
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

/** Columns that are hidden on narrow screens. */
const WIDE_ONLY_COLUMNS = new Set(["operations/s", "speed", "errors/s", "type"]);

/** Shows the first ROWS_MAX items and counts the rest. */
function Table<T>({
  title,
  columns,
  items,
  row,
}: {
  title: string;
  columns: string[];
  items: T[];
  row: (t: T) => preact.JSX.Element;
}) {
  if (items.length === 0) return null;
  return (
    <div class="scroll" tabIndex={0} role="group" aria-label={title}>
      <table class="plain">
        <thead>
          <tr>
            <th scope="col">{title}</th>
            {columns.map((c) => (
              <th
                key={c}
                scope="col"
                class={WIDE_ONLY_COLUMNS.has(c) ? "number wide-only" : "number"}
              >
                {c}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{items.slice(0, ROWS_MAX).map(row)}</tbody>
      </table>
      {items.length > ROWS_MAX && <p class="dim">and {u.integer(items.length - ROWS_MAX)} more</p>}
    </div>
  );
}

function Disks({ response: { disks } }: { response: DeviceStats }) {
  return (
    <Table
      title="disk"
      columns={["busy", "reads", "writes", "operations/s", "latency"]}
      items={disks}
      row={(d) => (
        <tr key={d.name}>
          <th scope="row">{d.name}</th>
          <td class="number">{formatOrDash(d.busy, u.percent)}</td>
          <td class="number">{formatOrDash(d.read, u.rate)}</td>
          <td class="number">{formatOrDash(d.written, u.rate)}</td>
          <td class="number wide-only">
            {formatOrDash(
              d.reads == null || d.writes == null ? null : d.reads + d.writes,
              u.integer,
            )}
          </td>
          <td class="number">{formatOrDash(d.latency_seconds, u.seconds)}</td>
        </tr>
      )}
    />
  );
}

function FileSystems({ response: { file_systems } }: { response: DeviceStats }) {
  // Unresponsive file systems come first, then the fullest.
  const urgency = (f: DeviceStats["file_systems"][number]) => (f.responsive ? (f.used ?? -1) : 2);
  return (
    <Table
      title="file system"
      columns={["used", "free", "size", "type"]}
      items={[...file_systems].sort((a, b) => urgency(b) - urgency(a))}
      row={(f) => (
        <tr key={f.mountpoint} title={f.device}>
          <th scope="row">{f.mountpoint}</th>
          <td class={f.responsive ? "number" : "number severe"}>
            {f.responsive ? formatOrDash(f.used, u.percent) : "no response"}
          </td>
          <td class="number">{formatOrDash(f.available, u.bytes)}</td>
          <td class="number">{formatOrDash(f.size, u.bytes)}</td>
          <td class="number wide-only">
            {f.kind}
            {f.read_only && ", read-only"}
          </td>
        </tr>
      )}
    />
  );
}

function Gpus({ response: { gpus = [] } }: { response: DeviceStats }) {
  return (
    <Table
      title="GPU"
      columns={["busy", "used", "memory", "temperature", "power"]}
      items={gpus}
      row={(gpu) => (
        <tr key={gpu.name}>
          <th scope="row">{gpu.name}</th>
          <td class="number">{formatOrDash(gpu.busy, u.percent)}</td>
          <td class="number">{formatOrDash(gpu.mem_used, u.bytes)}</td>
          <td class="number">{formatOrDash(gpu.mem_total, u.bytes)}</td>
          <td class="number">{formatOrDash(gpu.temperature, (t) => `${u.integer(t)} °C`)}</td>
          <td class="number">{formatOrDash(gpu.power, (w) => `${u.integer(w)} W`)}</td>
        </tr>
      )}
    />
  );
}

function Interfaces({ response: { interfaces } }: { response: DeviceStats }) {
  // Sort by total traffic. Interfaces without a link come last.
  const totalBytes = (i: DeviceStats["interfaces"][number]) =>
    i.link === false ? -1 : (i.received_bytes ?? 0) + (i.sent_bytes ?? 0);
  return (
    <Table
      title="interface"
      columns={["received", "sent", "speed", "drops/s", "errors/s"]}
      items={[...interfaces].sort((a, b) => totalBytes(b) - totalBytes(a))}
      row={(i) => (
        <tr key={i.name}>
          <th scope="row">
            {i.name} {i.link === false && <span class="dim">no link</span>}
          </th>
          <td class="number">{formatOrDash(i.received, u.rate)}</td>
          <td class="number">{formatOrDash(i.sent, u.rate)}</td>
          <td class="number wide-only">{formatOrDash(i.speed, u.bits)}</td>
          <td class={i.drops ? "number warn" : "number"}>{formatOrDash(i.drops, u.number)}</td>
          <td class={i.errors ? "number wide-only warn" : "number wide-only"}>
            {formatOrDash(i.errors, u.number)}
          </td>
        </tr>
      )}
    />
  );
}
