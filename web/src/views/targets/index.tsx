// The Targets view: polled devices and hosts, and the sources that report them.

import { Command, Empty, Loading } from "../../components";
import { route } from "../../dom";
import { useQuery } from "../../api/endpoints";
import * as u from "../../units";
import { POLL_INTERVAL_MS, targetUrl } from "./api";
import { TargetPage } from "./page";
import { DataTable, Unanswered, UpMark } from "./parts";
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
  const { data, error } = useQuery("targets", {}, POLL_INTERVAL_MS);
  return (
    <section class="panel" aria-label="Targets">
      <h1>Polled devices and hosts</h1>
      {!data && !error && <Loading />}
      <Unanswered error={error} nodes={data?.unanswered} />
      {data?.targets.length === 0 && (
        <Empty title="Nothing is polled yet">
          <Command text="peermon source add snmp switch1" description="to poll a switch" />
        </Empty>
      )}
      <DataTable
        headings={["target", "state", "kind", "polled by", "ports up", "series", "detail"]}
        numeric={["ports up", "series"]}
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
  const { data, error } = useQuery("sources", {}, POLL_INTERVAL_MS);
  if (!error && !data?.sources.length) return null;
  return (
    <section class="panel" aria-label="Sources">
      <h2>Sources</h2>
      <Unanswered error={error} nodes={data?.unanswered} />
      <DataTable
        headings={["source", "state", "kind", "reads", "node", "interval", "series", "error"]}
        numeric={["interval", "series"]}
        rows={data?.sources.map((source) => [
          source.name,
          <span class={`source-${source.state}`}>{source.state}</span>,
          source.kind,
          <code>{source.target}</code>,
          source.node ?? u.DASH,
          source.interval == null ? u.DASH : u.seconds(source.interval),
          u.integer(source.series),
          source.error,
        ])}
      />
    </section>
  );
}
