// The Targets view: polled devices and hosts, and the sources that report them.

import { useQuery } from "../../api/endpoints";
import { Command, Empty, Status } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { route } from "../../dom";
import * as u from "../../units";
import { POLL_INTERVAL_MS, targetUrl } from "./api";
import { TargetPage } from "./page";
import { Unanswered, UpMark } from "./parts";
import "./style.css";

export function Targets() {
  const name = route.value.param;
  return (
    <div class="targets">
      {name ? (
        <TargetPage key={name} name={name} />
      ) : (
        <>
          <TargetTable />
          <SourceTable />
        </>
      )}
    </div>
  );
}

function TargetTable() {
  const { data, ...status } = useQuery("targets", {}, POLL_INTERVAL_MS);
  return (
    <section class="panel" aria-label="Targets">
      <h1>Polled devices and hosts</h1>
      <Status {...status} />
      <Unanswered nodes={data?.unanswered} />
      {data?.targets.length === 0 && (
        <Empty title="Nothing is polled yet">
          <Command text="peermon source add snmp switch1" description="to poll a switch" />
        </Empty>
      )}
      <DataTable
        columns={[
          "Target",
          "State",
          wideOnly("Kind"),
          wideOnly("Polled by"),
          numeric("Ports up"),
          secondary("Series"),
          wrapped("Detail"),
        ]}
        rows={data?.targets.map((target) => [
          <a href={targetUrl(target.name)}>{target.name}</a>,
          <UpMark up={target.up} />,
          target.kind,
          target.node,
          target.ports_total ? `${target.ports_up} of ${target.ports_total}` : u.DASH,
          u.integer(target.series),
          target.error ?? target.facts.description,
        ])}
      />
    </section>
  );
}

function SourceTable() {
  const { data, ...status } = useQuery("sources", {}, POLL_INTERVAL_MS);
  if (!status.error && !data?.sources.length) return null;
  return (
    <section class="panel" aria-label="Sources">
      <h2>Sources</h2>
      <Status {...status} />
      <Unanswered nodes={data?.unanswered} />
      <DataTable
        columns={[
          "Source",
          "State",
          wideOnly("Kind"),
          wrapped("Reads"),
          wideOnly("Node"),
          secondary("Interval"),
          secondary("Series"),
          wrapped("Error"),
        ]}
        rows={data?.sources.map((source) => [
          source.name,
          <span class={`source-${source.state}`}>{source.state}</span>,
          source.kind,
          <code>{source.target}</code>,
          source.node ?? u.DASH,
          u.optional(source.interval, u.seconds),
          u.integer(source.series),
          source.error,
        ])}
      />
    </section>
  );
}
