// The jobs that match the filters in the URL, each user's share, and what each leaves unused.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command, Empty, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wrapped } from "../../components/data-table";
import { narrow, route } from "../../dom";
import * as u from "../../units";
import { Choice, parameter, TextFilter } from "../workloads/controls";
import { Usage } from "../workloads/parts";
import { formatRequest, formatTime, JOB_STATES, jobUrl, StateText } from "./parts";

type List = Get["jobs"];
type Job = List["jobs"][number];

const DAY = 86_400;
const PERIODS: [string, string][] = [
  ["", "Last day"],
  [`${7 * DAY}`, "Last 7 days"],
  [`${30 * DAY}`, "Last 30 days"],
];
const ORDERS: [string, string][] = [
  ["", "Most recent first"],
  ["unused", "Most unused first"],
];
const STATES: [string, string][] = [
  ["", "All states"],
  ["waiting,running", "waiting or running"],
  ["failed,lost", "failed or lost"],
  ...JOB_STATES.map((state): [string, string] => [state, state]),
];
const COLUMNS = [
  "Job",
  "User",
  "State",
  wrapped("Detail"),
  "Nodes",
  "Request",
  "Start",
  numeric("Time"),
  "CPU hours",
  numeric("Peak memory"),
  numeric("OOM kills"),
];
const PHONE_COLUMNS = [wrapped("Job"), numeric("State")];
const POLL_INTERVAL_MS = 15_000;
/** A period of over a day makes every node read many summaries. */
const SLOW_POLL_INTERVAL_MS = 120_000;
const JOBS_MAX = 500;
const USERS_MAX = 20;
const GIB = 2 ** 30;

export function JobList() {
  const value = (name: string) => parameter(name) || null;
  const filters = { user: value("user"), name: value("name"), state: value("state") };
  const [last, order] = [value("last"), value("order")];
  const interval = Number(last) > DAY ? SLOW_POLL_INTERVAL_MS : POLL_INTERVAL_MS;
  const params = { ...filters, last, order, limit: JOBS_MAX };
  const { data, ...status } = useQuery("jobs", params, interval);

  const users = data ? [...data.jobs, ...data.users, ...(data.shares ?? [])] : [];
  const options = Object.entries({ ...filters, last: last && formatPeriod(Number(last)) })
    .map(([name, value]) => (value ? ` --${name} ${shellQuote(value)}` : ""))
    .join("");
  return (
    <>
      <section class="panel job-list" aria-label="Jobs">
        <h1>Jobs</h1>
        <div class="workloads-controls">
          <TextFilter name="name" label="Name or ID" id="filter" />
          <TextFilter
            name="user"
            label="User"
            suggestions={[...new Set(users.map(({ user }) => user))].filter(Boolean).sort()}
          />
          <Choice name="state" label="State" options={STATES} />
          <Choice name="last" label="Period" options={PERIODS} />
          <Choice name="order" label="Order" options={ORDERS} />
        </div>
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {data?.jobs.length === 0 && !data.truncated && (
          <NoJobs isFiltered={!!order || Object.values(filters).some(Boolean)} id={filters.name} />
        )}
        <DataTable
          columns={narrow.value ? PHONE_COLUMNS : COLUMNS}
          rows={data?.jobs.map(narrow.value ? phoneCells : cells)}
        />
        {data?.truncated && (
          <p class={data.jobs.length < JOBS_MAX ? "warn" : "dim"}>
            {data.jobs.length < JOBS_MAX
              ? "This period has more jobs than one list can cover."
              : `Only the first ${JOBS_MAX} jobs are listed.`}{" "}
            Filter by user or name to find others.
          </p>
        )}
        <Command
          text={`peermon job list${options}${order === "unused" ? " --unused" : ""}`}
          description="for this list"
        />
      </section>
      {data && (!!data.shares?.length || data.users.length > 0) && (
        <div class="job-users">
          <Shares shares={data.shares ?? []} />
          <Unused users={data.users} />
        </div>
      )}
    </>
  );
}

const formatPeriod = (seconds: number) => (seconds % DAY ? `${seconds}s` : `${seconds / DAY}d`);

function NoJobs({ isFiltered, id }: { isFiltered: boolean; id: string | null }) {
  if (!isFiltered)
    return (
      <Empty title="No job ran in this period">
        <Command text="peermon run --cpus 2 -- sleep 60" description="that starts a job" />
      </Empty>
    );
  return (
    <Empty title="No job of this period matches">
      {id && /^(run-[\da-f]{8}|\d\S*)$/.test(id) && (
        <p>
          <a href={jobUrl(id)}>Look for the job {id} in the whole history</a>
        </p>
      )}
      <a href="#/jobs">Show all jobs of the last day</a>
    </Empty>
  );
}

/** A link that adds a user to the filters. */
function UserLink({ user }: { user: string }) {
  if (!user) return <span class="dim">hidden</span>;
  const query = new URLSearchParams(route.value.query);
  query.set("user", user);
  return <a href={`#/jobs?${query}`}>{user}</a>;
}

const hours = (seconds: number) => u.number(seconds / 3600);
const detailOf = ({ detail, state }: Job) => (detail === state ? "" : (detail ?? ""));
const nodesOf = (job: Job) => (job.launch ? job.launch.nodes : u.count(job.nodes, "node"));
/** Until a job has a node, its `start` is the time of its submission. */
const hasStarted = (job: Job) => job.state !== "waiting" && !!(nodesOf(job) || job.nodes);

const Name = ({ job }: { job: Job }) => (
  <>
    <a href={jobUrl(job.id, job.user)}>{job.id}</a> <span class="dim">{job.name}</span>
  </>
);

function cells(job: Job) {
  return [
    <Name job={job} />,
    <UserLink user={job.user} />,
    <StateText state={job.state} />,
    <Prose text={detailOf(job)} />,
    nodesOf(job) || u.DASH,
    formatRequest(job.launch?.request) || u.DASH,
    hasStarted(job) ? u.localTime(job.start) : u.DASH,
    formatTime(job),
    <Usage used={job.cpu_seconds} limit={job.allocated_cpu_seconds} format={hours} />,
    u.optional(job.memory_peak, u.bytes),
    <span class={job.oom_kills ? "warn" : ""}>{u.optional(job.oom_kills, u.integer)}</span>,
  ];
}

/** A phone has no room for columns, so the first has several lines. */
function phoneCells(job: Job) {
  const nodes = nodesOf(job);
  return [
    <>
      <Name job={job} />
      <p class="dim">
        {job.user}
        {nodes && ` on ${nodes}`}
      </p>
      <p>
        <Prose text={detailOf(job)} />
      </p>
    </>,
    <>
      <StateText state={job.state} />
      <p class="dim">{formatTime(job)}</p>
    </>,
  ];
}

function Shares({ shares }: { shares: NonNullable<List["shares"]> }) {
  if (!shares.length) return null;
  return (
    <section class="panel" aria-label="Shares">
      <h2>Shares now</h2>
      <DataTable
        columns={["User", numeric("Share"), wrapped("Holds"), numeric("Waiting")]}
        rows={shares.map(({ user, share, held, waiting }) => [
          <UserLink user={user} />,
          u.percent(share),
          formatRequest(held) || "nothing",
          waiting,
        ])}
      />
      <p class="dim">The waiting job of the user with the smallest share starts first.</p>
    </section>
  );
}

function Unused({ users }: { users: List["users"] }) {
  if (!users.length) return null;
  return (
    <section class="panel" aria-label="Unused allocation">
      <h2>Unused allocation by user</h2>
      <DataTable
        initialRows={USERS_MAX}
        columns={["User", "CPU hours", numeric("Unused CPU hours"), secondary("Unused GiB hours")]}
        rows={users.map((user) => [
          <UserLink user={user.user} />,
          <Usage
            used={user.allocated_cpu_seconds - user.unused_cpu_seconds}
            limit={user.allocated_cpu_seconds}
            format={hours}
          />,
          hours(user.unused_cpu_seconds),
          hours(user.unused_memory_byte_seconds / GIB),
        ])}
      />
    </section>
  );
}
