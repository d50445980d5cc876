// The Targets view: polled devices and hosts, and the sources that report them.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { isOnOffNode } from "../../cluster/off";
import { Command, Empty, Status, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { matchesFilter } from "../../components/filter";
import { narrow, route } from "../../dom";
import * as u from "../../units";
import { POLL_INTERVAL_MS, type Target, targetUrl } from "./api";
import { TargetPage } from "./page";
import { LabelList, UpMark } from "./parts";
import "./style.css";

/** A longer table takes seconds to draw. */
const ROWS_MAX = 200;
/** The dropped targets come with the labels of all others. */
const DROPPED_INTERVAL_MS = 30_000;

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

/** A phone has no room for a column of errors, so they go below the name. */
function withError(name: ComponentChildren, error: string | null | undefined) {
  return (
    <>
      {name}
      {narrow.value && error && <div class="dim">{error}</div>}
    </>
  );
}

const wideText = (title: string) => ({ title, class: "wrap wide-only" });

function TargetTable({ filter, onFilter }: { filter: string; onFilter(text: string): void }) {
  const { data, ...status } = useQuery("targets", {}, POLL_INTERVAL_MS);
  const [showsAll, setShowsAll] = useState(false);
  const all = [...(data?.targets ?? []), ...(data?.pending ?? [])];
  const targets = all
    .filter((target) => matchesTarget(filter, target))
    .sort((a, b) => Number(a.up) - Number(b.up));
  const hasPorts = all.some((target) => target.ports_total > 0);
  return (
    <>
      <section class="panel" aria-label="Targets">
        <h1>
          Targets{" "}
          {all.length > 0 && (
            <span class="dim">
              {u.integer(all.filter(({ up }) => up).length)} of {u.integer(all.length)} up
            </span>
          )}
        </h1>
        {all.length > 0 && (
          <input
            type="search"
            aria-label="Filter targets and sources"
            placeholder="Filter by name, label or node"
            value={filter}
            onInput={(event) => onFilter(event.currentTarget.value)}
          />
        )}
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {data && all.length === 0 && (
          <Empty title="Nothing is polled yet">
            <Command text="peermon import prometheus.yml" description="to scrape exporters" />
            <Command text="peermon source add snmp switch1" description="to poll a switch" />
          </Empty>
        )}
        <DataTable
          columns={[
            wrapped("Target"),
            "State",
            wideOnly("Source"),
            wideOnly("Polled by"),
            ...(hasPorts ? [numeric("Ports up")] : []),
            secondary("Series"),
            wideText("Labels"),
            wideText("Detail"),
          ]}
          rows={(showsAll ? targets : targets.slice(0, ROWS_MAX)).map((target) => [
            withError(<a href={targetUrl(target.name)}>{target.name}</a>, target.error),
            target.node ? (
              <UpMark up={target.up} expected={isOnOffNode(target.name)} />
            ) : (
              <span class="dim">pending</span>
            ),
            target.source,
            target.node || u.DASH,
            ...(hasPorts ? [portsUp(target)] : []),
            u.integer(target.series),
            <LabelList labels={otherLabels(target)} />,
            target.error ?? target.facts.description,
          ])}
        />
        {!showsAll && targets.length > ROWS_MAX && (
          <button type="button" onClick={() => setShowsAll(true)}>
            Show all {u.integer(targets.length)}
          </button>
        )}
      </section>
      {!!data?.dropped_total && <DroppedTable filter={filter} count={data.dropped_total} />}
    </>
  );
}

const portsUp = (target: Target) =>
  target.ports_total ? `${target.ports_up} of ${target.ports_total}` : u.DASH;

/** Leaves out the labels that other columns show. */
function otherLabels({ labels = {}, source }: Target) {
  const isShown = ([name, value]: [string, string]) =>
    name === "instance" || (name === "job" && value === source);
  return Object.fromEntries(Object.entries(labels).filter((label) => !isShown(label)));
}

function matchesTarget(filter: string, { name, kind, node, source, labels = {} }: Target) {
  const pairs = Object.entries(labels).map(([label, value]) => `${label}=${value}`);
  return matchesFilter(filter, [name, kind, node, source, ...pairs]);
}

function DroppedTable({ filter, count }: { filter: string; count: number }) {
  const { data, ...status } = useQuery("targets", { details: true }, DROPPED_INTERVAL_MS);
  const dropped = data?.dropped?.filter((target) => matchesTarget(filter, target));
  return (
    <section class="panel" aria-label="Dropped targets">
      <h2>
        Dropped <span class="dim">{u.integer(count)}</span>
      </h2>
      <Status {...status} />
      <DataTable
        columns={[wrapped("Address"), wideOnly("Source"), wrapped("Reason")]}
        rows={dropped
          ?.slice(0, ROWS_MAX)
          .map(({ name, source, error }) => [<a href={targetUrl(name)}>{name}</a>, source, error])}
      />
      {dropped && dropped.length > ROWS_MAX && (
        <p class="dim">These are the first {ROWS_MAX}. Use the filter to find others.</p>
      )}
    </section>
  );
}

function SourceTable({ filter }: { filter: string }) {
  const { data, ...status } = useQuery("sources", {}, POLL_INTERVAL_MS);
  const sources = data?.sources
    .filter(({ name, kind, node, target }) => matchesFilter(filter, [name, kind, node, target]))
    .sort((a, b) => Number(!a.error) - Number(!b.error));
  if (!status.error && !sources?.length) return null;
  return (
    <section class="panel" aria-label="Sources">
      <h2>Sources</h2>
      <Status {...status} />
      <Unanswered nodes={data?.unanswered} />
      <DataTable
        columns={[
          wrapped("Source"),
          "State",
          wideOnly("Kind"),
          wideText("Reads"),
          "Node",
          secondary("Interval"),
          secondary("Targets"),
          secondary("Series"),
          wideText("Error"),
        ]}
        rows={sources?.map((source) => [
          withError(source.name, source.error),
          <span class={`source-${source.state}`}>{source.state}</span>,
          source.kind,
          <code>{source.target}</code>,
          source.node ?? u.DASH,
          u.optional(source.interval, u.seconds),
          u.integer(source.targets ?? 0),
          u.integer(source.series),
          source.error,
        ])}
      />
    </section>
  );
}
