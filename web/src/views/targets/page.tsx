// One target: its facts, ports and series.

import { useQuery } from "../../api/endpoints";
import { isOnOffNode } from "../../cluster/off";
import { Bar, Command, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import * as u from "../../units";
import { chartUrl, POLL_INTERVAL_MS, type Port, type Target } from "./api";
import { Metrics } from "./metrics";
import { UpMark } from "./parts";

export function TargetPage({ name }: { name: string }) {
  const { data, ...status } = useQuery("targets", { name }, POLL_INTERVAL_MS);
  const ports = data?.targets.flatMap((target) => target.ports) ?? [];
  return (
    <>
      <section class="panel" aria-label="Target">
        <h1>
          <a href="#/targets">Targets</a> / {name}
        </h1>
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {[...(data?.targets ?? []), ...(data?.pending ?? [])].map((target) => (
          <Summary key={`${target.node} ${JSON.stringify(target.labels)}`} target={target} />
        ))}
        {data?.dropped?.map((target) => (
          <div key={JSON.stringify(target.discovered_labels)}>
            <p>
              Dropped by source {target.source}: {target.error}
            </p>
            <Relabelling target={target} />
          </div>
        ))}
        <Command
          text={`peermon source targets ${shellQuote(name)}`}
          description="for this target"
        />
      </section>
      {ports.length > 0 && (
        <section class="panel" aria-label="Ports">
          <h2>Ports</h2>
          <DataTable
            columns={[
              "Port",
              "State",
              wideOnly("Alias"),
              secondary("Speed"),
              ...["Received", "Sent"].map(numeric),
              "Use",
              ...["Errors", "Drops"].map(numeric),
            ]}
            rows={ports.map((port) => portCells(name, port))}
          />
        </section>
      )}
      <Metrics name={name} />
    </>
  );
}

function Summary({ target }: { target: Target }) {
  return (
    <>
      <p>
        {target.node ? <UpMark up={target.up} expected={isOnOffNode(target.name)} /> : "pending"}
        {target.node && ` · polled by ${target.node}`} · source {target.source} ({target.kind})
        {target.address && ` · ${target.address}`}
        {!target.up && target.last_seen != null && ` · last seen ${u.localTime(target.last_seen)}`}
      </p>
      {target.error && (
        <p class="field-error">
          <Prose text={target.error} />
        </p>
      )}
      <dl>
        {Object.entries(target.facts).map(([name, value]) => (
          <div key={name}>
            <dt class="dim">{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      <Relabelling target={target} />
    </>
  );
}

function Relabelling({ target }: { target: Target }) {
  const { discovered_labels: before = {}, labels: after = {} } = target;
  const names = [...new Set([...Object.keys(before), ...Object.keys(after)])].sort();
  if (Object.keys(before).length === 0) return null;
  return (
    <details open={!target.up}>
      <summary>Labels</summary>
      <DataTable
        columns={["Label", wrapped("Discovered"), wrapped("After relabelling")]}
        rows={names.map((name) => [name, before[name] ?? u.DASH, after[name] ?? u.DASH])}
      />
    </details>
  );
}

function portCells(target: string, port: Port) {
  const faults = (rate: number | null | undefined) => (
    <span class={rate ? "warn" : ""}>{u.optional(rate, (value) => `${u.number(value)}/s`)}</span>
  );
  const { speed, rx_bytes: received, tx_bytes: sent } = port;
  const use = speed && received != null && sent != null ? Math.max(received, sent) / speed : null;
  return [
    <a href={chartUrl(target, `port.*.bytes{port=${JSON.stringify(port.port)}}`)}>{port.port}</a>,
    port.up == null ? u.DASH : <UpMark up={port.up} expected />,
    port.alias,
    ...[speed, received, sent].map((bytes) => u.optional(bytes, (value) => u.bits(value * 8))),
    use != null && <Bar level={Math.min(use, 1)} label={`${u.percent(use)} of the speed`} />,
    faults(port.errors),
    faults(port.drops),
  ];
}
