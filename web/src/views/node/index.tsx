// The node view. Its first tab has the problems, the current values, a diagnosis and charts.

import { type ComponentType, Fragment } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { useQuery } from "../../api/endpoints";
import { isBest } from "../../cluster/problems";
import { type Node, table, tick } from "../../cluster/store";
import { Age, Command, Empty, Prose, Status, shellQuote } from "../../components";
import { currentRange, type Range, useEvents } from "../../components/history/api";
import { EventList, RangePicker } from "../../components/history/parts";
import { NoNodes } from "../../components/no-nodes";
import { NodeMark } from "../../components/node-table";
import { type Panel, PanelGrid, WithMarkers } from "../../components/panels";
import { Moment } from "../../components/panels/markers";
import { navigate, nodeUrl, route } from "../../dom";
import * as u from "../../units";
import { COMPUTE, NETWORK, STORAGE, SUMMARY, USAGE } from "./charts";
import { HistoryCopies } from "./copies";
import { ComputeDevices, NetworkDevices, StorageDevices } from "./devices";
import { type Diagnosis, EXAMINED, useDiagnosis } from "./diagnosis";
import { tabUrl } from "./moment";
import { ProbePanel } from "./probes";
import { NodeProblems } from "./problems";
import { Processes } from "./processes";
import { type Reports, staleSeconds, useReports } from "./reports";
import { Usage } from "./usage";
import { CurrentValues } from "./values";
import { Why, WhyBar } from "./why";

const DEFAULT_RANGE = { last: 600 };
const CLAIMS_MS = 2_000;
const STATUS_MS = 60_000;

interface TabProps {
  node: Node;
  range: Range;
  reports: Reports | null;
  diagnosis: Diagnosis;
}

interface Tab {
  /** The value of `tab` in the URL. */
  name: string;
  title: string;
  /** What comes before the charts. */
  content: ComponentType<TabProps>;
  panels: Panel[];
  /** What comes after them. */
  footer?: ComponentType<TabProps>;
}

const TABS: Tab[] = [
  { name: "summary", title: "Summary", content: Summary, panels: SUMMARY, footer: Present },
  { name: "processes", title: "Processes", content: ProcessTables, panels: USAGE },
  { name: "compute", title: "Compute", content: ComputeDevices, panels: COMPUTE },
  { name: "storage", title: "Storage", content: StorageDevices, panels: STORAGE },
  { name: "network", title: "Network", content: NetworkDevices, panels: NETWORK },
  { name: "events", title: "Events", content: Events, panels: [] },
  { name: "system", title: "System", content: System, panels: [] },
];

export function NodePage() {
  void tick.value;
  const nameOrId = route.value.param;
  const nodes = table.list();
  if (nodes.length === 0) return <NoNodes />;

  const node =
    table.nodes.get(nameOrId) ??
    only(
      nodes.filter(
        (n) => n.view.name === nameOrId || (nameOrId.length >= 4 && n.view.id.startsWith(nameOrId)),
      ),
    );
  const sameName = nodes.filter((n) => n.view.name === nameOrId);
  if (!node && sameName.length > 1)
    return (
      <Empty title={`${sameName.length} nodes are named ${nameOrId}`}>
        {sameName.map((n) => (
          <p key={n.view.id}>
            <a href={`${nodeUrl(n.view.id)}?${route.value.query}`}>{n.view.id.slice(0, 16)}…</a>{" "}
            {n.view.state}, {n.view.addresses[0] ?? ""}
          </p>
        ))}
      </Empty>
    );
  if (!node)
    return (
      <Empty title="Node not found">
        <p>
          No node has the name or ID prefix <code>{nameOrId.slice(0, 80)}</code>. It may have been
          removed from the cluster.
        </p>
        <a href="#/nodes">Show all nodes</a>
      </Empty>
    );
  return <NodeDetails key={node.view.id} node={node} />;
}

const only = (nodes: Node[]) => (nodes.length === 1 ? nodes[0] : undefined);

function NodeDetails({ node }: { node: Node }) {
  void tick.value;
  const { view } = node;
  const reports = useReports(view.id, node.up);
  const range = currentRange() ?? DEFAULT_RANGE;
  const diagnosis = useDiagnosis(node, range);
  const props = { node, range, reports, diagnosis };
  const tab = TABS.find(({ name }) => name === route.value.query.get("tab")) ?? TABS[0]!;
  // What was loaded while the node was down, or before, is loaded again, even for a fixed range.
  const run = node.up ? view.incarnation : view.state;
  useEffect(() => {
    document.title = `${view.name}, peermon`;
  }, [view.name]);
  return (
    <>
      <div class="node-head">
        <h1>
          {isBest(node) && (
            <span class="star" title="One of the best nodes">
              ★{" "}
            </span>
          )}
          {view.name}
        </h1>
        <p>
          <NodeMark node={node} /> {view.state} for {u.seconds(node.since())}, updated{" "}
          <Age node={node} /> ago, zone <b>{view.zone}</b>
          {view.this && ", local node"}
        </p>
        {view.drained && <p class="note">Drained: {view.drained}</p>}
        {node.textFact("source") && <p class="note">Data source: {node.textFact("source")}.</p>}
        {reports && (node.up || tab !== TABS[0]) && <ReportWarning reports={reports} />}
        {node.up && <Omitted id={view.id} />}
      </div>
      <div class="dashboard-controls">
        <nav aria-label="Tabs">
          {TABS.map(({ name, title }) => (
            <a key={name} href={tabUrl(name)} aria-current={name === tab.name ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <RangePicker range={range} />
      </div>
      <Fragment key={`${tab.name} ${run}`}>
        <tab.content {...props} />
        {tab.panels.length > 0 && <Charts node={node} panels={tab.panels} />}
      </Fragment>
      {tab.footer && <tab.footer {...props} />}
      {tab !== TABS[0] && tab.panels.length > 0 && (diagnosis.at ?? diagnosis.time) && (
        <WhyBar diagnosis={diagnosis} onDetails={() => navigate(tabUrl("summary"))} />
      )}
    </>
  );
}

/** Keeps the updates of the live table from rendering the panels again. */
function Charts({ node, panels }: { node: Node; panels: Panel[] }) {
  const { name, id } = node.view;
  const gossipOf = panels === SUMMARY ? id : undefined;
  const range = currentRange() ?? DEFAULT_RANGE;
  return useMemo(
    () => (
      <WithMarkers nodes={name} range={range}>
        <Moment.Provider value={EXAMINED}>
          <PanelGrid panels={panels} range={range} nodes={name} gossipOf={gossipOf} hideEmpty />
        </Moment.Provider>
      </WithMarkers>
    ),
    [panels, name, id, JSON.stringify(range)],
  );
}

function Summary({ node, range, diagnosis }: TabProps) {
  return (
    <>
      <NodeProblems node={node} />
      <CurrentValues node={node} />
      <Why diagnosis={diagnosis} range={range} />
    </>
  );
}

function Present({ node, reports }: TabProps) {
  return (
    <div class="columns-2 node-summary">
      <Usage name={node.view.name} up={node.up} reports={reports} />
      <ProbePanel node={node} report={reports?.health} />
    </div>
  );
}

/**
 * Shows the processes that were stored for the diagnosed moment. Without one, it shows those at the
 * end of the range, which for a node that is down are its last.
 */
function ProcessTables({ node, range, reports, diagnosis }: TabProps) {
  const [opened] = useState(daemonTime);
  const end = "to" in range ? range.to : node.up ? null : opened;
  const past = diagnosis.time ?? diagnosis.at ?? end;
  const [dismissed, setDismissed] = useState<number | null>(null);
  const at = past === dismissed ? null : past;
  const isPending = diagnosis.loading && !diagnosis.at;
  const path = at && !isPending ? "history/processes" : null;
  const { data, error } = useQuery(path, { node: node.view.name, at });

  const toggle = past && node.up && (
    <button type="button" onClick={() => setDismissed(at)}>
      {at ? "Show the current ones" : `Show those at ${u.localTime(past)}`}
    </button>
  );
  const response = at ? data : reports?.processes;
  if (response?.processes.length || response?.users.length)
    return (
      <Processes response={response} title={data && `Processes at ${u.localTime(data.time)}`}>
        {toggle}
      </Processes>
    );

  const isLoading = at ? !data : !reports;
  return (
    <div class="panel panel-head no-processes">
      <Status loading={isLoading} error={error} />
      {!isLoading && <p class="dim">The node has not reported any processes.</p>}
      {toggle}
    </div>
  );
}

function Events({ node, range }: TabProps) {
  const { events, error } = useEvents(node.view.name, range);
  return events ? <EventList events={events} /> : <Status loading error={error} />;
}

function System({ node }: TabProps) {
  const name = shellQuote(node.view.name);
  return (
    <div class="columns-2">
      <Facts node={node} />
      <div>
        <HistoryCopies node={node} />
        <Claims node={node} />
        <section class="panel" aria-label="Commands">
          <h2>Commands</h2>
          <Command text={`peermon status ${name} --info`} description="to show this node" />
          <Command text={`peermon ps ${name}`} description="to list its processes" />
          <Command
            text={`peermon history cpu.busy --nodes ${name}`}
            description="to show its history"
          />
          <Command text={`ssh ${name}`} description="to log in" />
        </section>
      </div>
    </div>
  );
}

/** Warns if a limit leaves devices or processes out of the node's metrics. */
function Omitted({ id }: { id: string }) {
  const { data } = useQuery("nodes/{node}/status", { node: id }, STATUS_MS);
  const counts = Object.entries(data?.omitted ?? {}).filter(([, count]) => count > 0);
  if (counts.length === 0) return null;
  const list = counts.map(([collector, count]) => `${collector} (${u.integer(count)})`);
  return <p class="warn">A limit leaves out some devices or processes: {list.join(", ")}.</p>;
}

/** Warns if the node's reports are unavailable or out of date. */
function ReportWarning({ reports }: { reports: Reports }) {
  void tick.value;
  const age = staleSeconds(reports);
  const text = reports.error ?? (age !== null && `last updated ${u.seconds(age)} ago`);
  return text ? (
    <p class="warn">
      Processes, devices and probes: <Prose text={text} />
    </p>
  ) : null;
}

const GROUPS: [string, (name: string) => boolean][] = [
  ["Labels", (n) => n.startsWith("label.")],
  ["Machine", (n) => /^(host|os|cpu|mem|swap|boot)\./.test(n)],
  ["GPUs", (n) => n.startsWith("gpu.")],
  ["Network", (n) => /^(nic|tcp|net)\./.test(n)],
  ["Other", () => true],
];

function Facts({ node }: { node: Node }) {
  const metrics = useQuery("facts").data;
  const patterns = useMemo(
    () =>
      (metrics ?? []).map((a) => ({
        a,
        pattern: new RegExp(
          `^${a.name.replace(/[.*+?^$()|[\]\\]/g, "\\$&").replace("{}", "(.+)")}$`,
        ),
      })),
    [metrics],
  );
  const findMetric = (name: string) => patterns.find((p) => p.pattern.test(name))?.a;
  const facts = Object.entries(node.view.facts).filter(([name]) => name !== "source");
  const remaining = new Set(facts.map(([name]) => name));

  return (
    <section class="panel" aria-label="System">
      <h2>System</h2>
      {GROUPS.map(([title, belongs]) => {
        const groupFacts = facts.filter(([name]) => remaining.has(name) && belongs(name));
        for (const [name] of groupFacts) remaining.delete(name);
        return (
          groupFacts.length > 0 && (
            <details key={title} open={title !== "Network" && title !== "Other"}>
              <summary>
                {title} <span class="dim">{groupFacts.length}</span>
              </summary>
              <table class="facts">
                <tbody>
                  {groupFacts.map(([name, value]) => (
                    <tr key={name}>
                      <th scope="row" title={findMetric(name)?.help}>
                        {name}
                      </th>
                      <td>{formatFact(name, value, findMetric(name)?.unit)}</td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </details>
          )
        );
      })}
      <p class="dim addresses">
        {node.view.addresses.join(", ")} · ID {node.view.id.slice(0, 16)}… · incarnation{" "}
        {node.view.incarnation} · gossip period {u.seconds(node.view.period_seconds)}
      </p>
    </section>
  );
}

function formatFact(name: string, value: number | string, unit: string | undefined): string {
  if (typeof value === "string") return value;
  // The timestamp comes from the node's own clock.
  if (name === "boot.time") return u.localTime(value);
  return u.inUnit(value, unit ?? "none");
}

function Claims({ node }: { node: Node }) {
  const all = useQuery("claims", {}, CLAIMS_MS);
  const claims = all.data?.filter((c) => c.node_id === node.view.id);

  return (
    <section class="panel" aria-label="Claims">
      <h2>Claims</h2>
      <Status {...all} />
      {claims?.length === 0 ? (
        <p class="dim">No resources are reserved on this node.</p>
      ) : (
        <ul class="claims">
          {claims?.map((c) => (
            <li key={`${c.by} ${c.number}`}>
              <b>
                {[
                  c.cpus && `${u.number(c.cpus)} CPUs`,
                  c.mem && u.bytes(c.mem),
                  c.gpus && `${u.number(c.gpus)} GPUs`,
                ]
                  .filter(Boolean)
                  .join(", ")}
              </b>{" "}
              by {c.owner && `${c.owner} on `}
              {c.by ?? "an unknown node"}, {u.seconds(c.left_seconds)} left
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}
