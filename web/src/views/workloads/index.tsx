// The Workloads view: what runs on all nodes or ran in a period, and the totals of each user.

import { useMemo } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { Command, Empty, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { narrow, nodeUrl } from "../../dom";
import * as u from "../../units";
import { jobUrl } from "../jobs/parts";
import { Choice, parameter, TextFilter } from "./controls";
import { formatCpus, Usage } from "./parts";
import {
  filterRows,
  periodQuery,
  periodRows,
  periodTerm,
  presentRows,
  type Row,
  sortRows,
  sumByUser,
} from "./rows";
import "./workloads.css";

const KINDS = Object.entries({
  "": "All kinds",
  job: "Jobs",
  container: "Containers",
  vm: "Virtual machines",
  service: "Services",
  user: "Users",
});
const PERIODS: [string, string][] = [
  ["", "Now"],
  ["3600", "Last hour"],
  ["86400", "Last day"],
  ["604800", "Last 7 days"],
  ["2592000", "Last 30 days"],
];
const ORDERS = Object.entries({
  "": "Most CPU first",
  memory: "Most memory first",
  gpus: "Most GPUs first",
  read: "Most reads first",
  written: "Most writes first",
  name: "By name",
  user: "By user",
  node: "By node",
});
const POLL_INTERVAL_MS = 5_000;
/** A period makes every node read its history. */
const PERIOD_POLL_INTERVAL_MS = 120_000;
const USERS_MAX = 20;

/** The headings and formats of the amounts, which are rates now and sums over a period. */
const PRESENT = {
  cpus: "CPUs",
  memory: "Memory",
  gpus: "GPUs",
  disk: ["Reads", "Writes"],
  formatCpus,
  formatDisk: u.rate,
};
const PERIOD: typeof PRESENT = {
  cpus: "CPU time",
  memory: "Peak memory",
  gpus: "Most GPUs",
  disk: ["Read", "Written"],
  formatCpus: u.seconds,
  formatDisk: u.bytes,
};

export function Workloads() {
  const [kind, last, order] = [parameter("kind"), parameter("last"), parameter("order")];
  const seconds = Number(last);
  const present = useQuery(last ? null : "workloads", { kind: kind || null }, POLL_INTERVAL_MS);
  const question = { query: periodQuery(seconds, kind), brief: true };
  const past = useQuery(last ? "query" : null, question, PERIOD_POLL_INTERVAL_MS);
  const { data, ...status } = last ? past : present;

  const all = useMemo(
    () => (data ? ("workloads" in data ? presentRows(data) : periodRows(data)) : []),
    [data],
  );
  const rows = sortRows(filterRows(all, parameter("filter")), order);
  const amounts = last ? PERIOD : PRESENT;
  const command = last
    ? `peermon query ${shellQuote(`sum by (user, kind) (${periodTerm("cpus", seconds, kind)})`)}`
    : `peermon workloads${kind ? ` --kind ${shellQuote(kind)}` : ""}`;
  const lacksRows = last
    ? !!past.data?.warnings.length
    : !!present.data?.omitted || Object.keys(present.data?.unanswered ?? {}).length > 0;
  return (
    <div class="workloads">
      <section class="panel" aria-label="Workloads">
        <h1>Workloads</h1>
        <div class="workloads-controls">
          <TextFilter name="filter" label="Name, user, node" id="filter" />
          <Choice name="kind" label="Kind" options={KINDS} />
          <Choice name="last" label="Period" options={PERIODS} />
          <Choice name="order" label="Order" options={ORDERS} />
        </div>
        <Status {...status} />
        {!last && <Unanswered nodes={present.data?.unanswered} />}
        {!last && !!present.data?.omitted && (
          <p class="warn">A limit leaves out {u.count(present.data.omitted, "workload")}.</p>
        )}
        {last &&
          past.data?.warnings.map((warning) => (
            <p class="warn">
              <Prose text={warning} />
            </p>
          ))}
        {data && rows.length === 0 && <Empty title="No workload matches" />}
        <List rows={rows} amounts={amounts} />
        <Command text={command} description="for this list" />
      </section>
      {rows.length > 0 && (
        <Totals sums={sortRows(sumByUser(rows), order)} amounts={amounts} lacksRows={lacksRows} />
      )}
    </div>
  );
}

function List({ rows, amounts }: { rows: Row[]; amounts: typeof PRESENT }) {
  const columns = [
    narrow.value ? wrapped("Workload") : "Workload",
    wideOnly("Kind"),
    amounts.cpus,
    amounts.memory,
    wideOnly("User"),
    wideOnly("Node"),
    ...amounts.disk.map(secondary),
    secondary(amounts.gpus),
    secondary("Problems"),
  ];
  const cells = (row: Row) => [
    <>
      <Name row={row} />
      {narrow.value && (
        <>
          <p class="dim">
            {row.user ?? row.kind} on {row.node}
          </p>
          <p class="warn">{row.problems.join(", ")}</p>
        </>
      )}
    </>,
    row.kind,
    <Usage used={row.cpus} limit={row.cpu_limit} format={amounts.formatCpus} />,
    <Usage used={row.memory} limit={row.memory_limit} format={u.bytes} />,
    row.user ?? u.DASH,
    <a href={nodeUrl(row.node)}>{row.node}</a>,
    u.optional(row.read, amounts.formatDisk),
    u.optional(row.written, amounts.formatDisk),
    u.optional(row.gpus, u.integer),
    <span class="warn">{row.problems.join(", ")}</span>,
  ];
  return <DataTable columns={columns} rows={rows.map(cells)} />;
}

function Name({ row: { kind, id, name } }: { row: Row }) {
  if (kind !== "job")
    return <span title={id}>{name ?? id.replace(/^([0-9a-f-]{12})[0-9a-f-]{20,}$/, "$1")}</span>;
  return (
    <>
      <a href={jobUrl(id)}>{id}</a> <span class="dim">{name}</span>
    </>
  );
}

function Totals(props: { sums: Row[]; amounts: typeof PRESENT; lacksRows: boolean }) {
  const { sums, amounts, lacksRows } = props;
  const total = (value: Row["cpus"], format: (value: number) => string) =>
    u.optional(value, (value) => (lacksRows ? "≥ " : "") + format(value));
  // The peaks of a period came at different times, so they have no sum.
  const hasLevels = amounts === PRESENT;
  return (
    <section class="panel" aria-label="Totals by user">
      <h2>Totals by user</h2>
      <DataTable
        initialRows={USERS_MAX}
        columns={[
          "User",
          "Kind",
          numeric(amounts.cpus),
          ...(hasLevels ? [numeric(amounts.memory), secondary(amounts.gpus)] : []),
          ...amounts.disk.map(secondary),
        ]}
        rows={sums.map((sum) => [
          sum.user ?? <span class="dim">no user</span>,
          sum.kind,
          total(sum.cpus, amounts.formatCpus),
          ...(hasLevels ? [total(sum.memory, u.bytes), total(sum.gpus, u.integer)] : []),
          total(sum.read, amounts.formatDisk),
          total(sum.written, amounts.formatDisk),
        ])}
      />
      <p class="dim">
        These cover the list above. Kinds are not added up, because a user's usage includes their
        containers.
      </p>
    </section>
  );
}
