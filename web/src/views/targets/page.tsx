// One target: its facts, ports and series.

import { useQuery } from "../../api/endpoints";
import { Bar, Command, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly } from "../../components/data-table";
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
        {data?.targets.map((target) => (
          <Summary key={`${target.source} ${target.node}`} target={target} />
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
        <UpMark up={target.up} /> · polled by {target.node} · source {target.source} ({target.kind})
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
    </>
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
