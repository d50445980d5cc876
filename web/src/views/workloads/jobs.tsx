// The Jobs view: recent and waiting jobs, each user's share, and the users and jobs that leave the most unused.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command, Empty, Status, Unanswered } from "../../components";
import { DataTable, numeric, secondary, wideOnly, wrapped } from "../../components/data-table";
import { navigate, route } from "../../dom";
import * as u from "../../units";
import { JobPage } from "./job";
import { formatRequest, formatTime, JOB_STATES, jobUrl, StateText, Usage } from "./parts";
import "./workloads.css";

type Job = Get["jobs"]["jobs"][number];

const DAY = 86_400;
const PERIODS = { "1d": DAY, "7d": 7 * DAY, "30d": 30 * DAY };
const ORDERS = { recent: "Most recent first", unused: "Most unused first" };
const POLL_INTERVAL_MS = 15_000;
const JOBS_MAX = 500;
const USERS_MAX = 20;
const GIB = 2 ** 30;

export function Jobs() {
  const { param, query } = route.value;
  return (
    <div class="workloads">
      {param ? <JobPage key={param} id={param} user={query.get("user")} /> : <JobList />}
    </div>
  );
}

function JobList() {
  const [period, setPeriod] = useState<keyof typeof PERIODS>("1d");
  const [order, setOrder] = useState("recent");
  const [state, setState] = useState("");
  const params = { last: PERIODS[period], order, state: state || null, limit: JOBS_MAX };
  // A long period makes every node read many summaries, so it is not repeated.
  const interval = period === "1d" ? POLL_INTERVAL_MS : undefined;
  const { data, ...status } = useQuery("jobs", params, interval);

  return (
    <>
      <section class="panel" aria-label="Jobs">
        <h1>Jobs</h1>
        <div class="workloads-controls">
          <select
            aria-label="Period"
            value={period}
            onChange={(event) => setPeriod(event.currentTarget.value as typeof period)}
          >
            {Object.entries(PERIODS).map(([value, seconds]) => (
              <option value={value}>Last {u.count(seconds / DAY, "day")}</option>
            ))}
          </select>
          <select
            aria-label="Order"
            value={order}
            onChange={(event) => setOrder(event.currentTarget.value)}
          >
            {Object.entries(ORDERS).map(([value, title]) => (
              <option value={value}>{title}</option>
            ))}
          </select>
          <select
            aria-label="State"
            value={state}
            onChange={(event) => setState(event.currentTarget.value)}
          >
            <option value="">All states</option>
            {JOB_STATES.map((name) => (
              <option value={name}>{name}</option>
            ))}
          </select>
          <input
            type="search"
            aria-label="Open a job"
            placeholder="Job ID, then Enter"
            onKeyDown={({ key, currentTarget: { value } }) => {
              if (key === "Enter" && value.trim()) navigate(jobUrl(value.trim()));
            }}
          />
        </div>
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {data?.jobs.length === 0 && (
          <Empty title={state ? `No job of this period is ${state}` : "No job ran in this period"}>
            <Command text="peermon run --cpus 2 -- sleep 60" description="that starts a job" />
          </Empty>
        )}
        {data?.shares?.map(({ user, share, held, waiting }) => (
          <p class="dim">
            {user} holds{" "}
            {share ? `${u.percent(share)} of the cluster (${formatRequest(held)})` : "nothing"};{" "}
            {waiting} waiting.
          </p>
        ))}
        <DataTable
          columns={[
            "Job",
            "User",
            "State",
            wrapped("Detail"),
            "Nodes",
            wideOnly("Request"),
            wideOnly("Start"),
            secondary("Time"),
            wideOnly("CPU hours"),
            secondary("Peak memory"),
            secondary("OOM kills"),
          ]}
          rows={data?.jobs.map(cells)}
        />
        {data?.truncated && <p class="dim">Showing the first {JOBS_MAX} jobs.</p>}
        <Command
          text={`peermon job list --last ${period}${order === "unused" ? " --unused" : ""}${state && ` --state ${state}`}`}
          description="for this list"
        />
      </section>
      {!!data?.users.length && (
        <section class="panel" aria-label="Unused allocation">
          <h2>Unused allocation by user</h2>
          <DataTable
            columns={[
              "User",
              "CPU hours",
              ...["Unused CPU hours", "Unused GiB hours"].map(numeric),
            ]}
            rows={data.users
              .slice(0, USERS_MAX)
              .map((user) => [
                user.user || "hidden",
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
      )}
    </>
  );
}

const hours = (seconds: number) => u.number(seconds / 3600);

function cells(job: Job) {
  return [
    <>
      <a href={jobUrl(job.id, job.user)}>{job.id}</a> <span class="dim">{job.name}</span>
    </>,
    job.user || u.DASH,
    <StateText state={job.state} />,
    job.detail,
    job.launch ? job.launch.nodes || u.DASH : u.count(job.nodes, "node"),
    formatRequest(job.launch?.request) || u.DASH,
    u.localTime(job.start),
    formatTime(job),
    <Usage used={job.cpu_seconds} limit={job.allocated_cpu_seconds} format={hours} />,
    u.optional(job.memory_peak, u.bytes),
    <span class={job.oom_kills ? "warn" : ""}>{u.optional(job.oom_kills, u.integer)}</span>,
  ];
}
