// The Targets view: polled devices and hosts, and the sources that report them.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { Command, Empty, Status, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { route } from "../../dom";
import * as u from "../../units";
import { POLL_INTERVAL_MS, targetUrl } from "./api";
import { TargetPage } from "./page";
import { UpMark } from "./parts";
import "./style.css";

export function Targets() {
  const name = route.value.param;
  const [filter, setFilter] = useState("");
  return (
    <div class="targets">
      {name ? (
        <TargetPage key={name} name={name} />
      ) : (
        <>
          <TargetTable filter={filter} onFilter={setFilter} />
          <SourceTable filter={filter} />
        </>
      )}
    </div>
  );
}

const matches = (filter: string, texts: (string | null | undefined)[]) =>
  texts.some((text) => text?.includes(filter.trim()));

function TargetTable({ filter, onFilter }: { filter: string; onFilter(text: string): void }) {
  const { data, ...status } = useQuery("targets", {}, POLL_INTERVAL_MS);
  const targets = data?.targets
    .filter(({ name, kind, node, source }) => matches(filter, [name, kind, node, source]))
    .sort((a, b) => Number(a.up) - Number(b.up));
  return (
    <section class="panel" aria-label="Targets">
      <h1>Polled devices and hosts</h1>
      {!!data?.targets.length && (
        <input
          type="search"
          aria-label="Filter targets and sources"
          placeholder="Filter by name, kind or node"
          value={filter}
          onInput={(event) => onFilter(event.currentTarget.value)}
        />
      )}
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
        rows={targets?.map((target) => [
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

function SourceTable({ filter }: { filter: string }) {
  const { data, ...status } = useQuery("sources", {}, POLL_INTERVAL_MS);
  const sources = data?.sources
    .filter(({ name, kind, node, target }) => matches(filter, [name, kind, node, target]))
    .sort((a, b) => Number(!a.error) - Number(!b.error));
  if (!status.error && !sources?.length) return null;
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
        rows={sources?.map((source) => [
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
