// The Daemon view: status, counters and resource usage of the daemon and of this UI.

import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { cost } from "../../cluster/live";
import { Status } from "../../components";
import { DataTable, numeric, wrapped } from "../../components/data-table";
import { matchesFilter } from "../../components/filter";
import * as u from "../../units";

const POLL_INTERVAL_MS = 1_000;
/** Hosts that usually need no login. */
const LOOPBACK = /^(localhost|127\..*|\[::1\])$/;

export function Daemon() {
  const { data: status, ...progress } = useQuery("status", {}, POLL_INTERVAL_MS);
  const [text, setText] = useState("");
  const [showZeros, setShowZeros] = useState(false);
  if (!status) return <Status {...progress} />;

  const counters = Object.entries(status.counters).filter(
    ([name, n]) => (showZeros || n > 0) && matchesFilter(text, [name]),
  );
  const failing = status.collectors.filter((c) => c.failure);
  const total = status.collectors.reduce((sum, c) => sum + c.seconds, 0);

  return (
    <>
      <h1>
        peermon {status.version} {status.name && `on ${status.name}`}
      </h1>
      <Status {...progress} />
      {Object.keys(status.problems ?? {}).length > 0 && (
        <section class="panel daemon-problems" aria-label="Problems">
          <h2>Problems</h2>
          {Object.entries(status.problems ?? {}).map(([component, problem]) => (
            <p key={component}>
              <b class="warn">{component}</b>: {problem}
            </p>
          ))}
        </section>
      )}
      {!!status.notes?.length && (
        <section class="panel daemon-problems" aria-label="Notes">
          <h2>Notes</h2>
          {status.notes.map((note) => (
            <p key={note}>{note}</p>
          ))}
        </section>
      )}
      <div class="cards" role="group" aria-label="Resource usage">
        <div class="card">
          <h2>CPU</h2>
          <p class="big">
            {status.cpu_ratio == null ? u.DASH : `${(status.cpu_ratio * 100).toFixed(2)} %`}
          </p>
          <p class="dim">of one core, in the last round</p>
        </div>
        <div class="card">
          <h2>Memory</h2>
          <p class="big">{u.optional(status.memory?.process_bytes, u.bytes)}</p>
          <p class="dim">
            of a limit of {u.optional(status.memory?.process_limit_bytes, u.bytes)};{" "}
            {u.optional(status.resident_bytes, u.bytes)} resident, with the program's code
          </p>
        </div>
        <div class="card">
          <h2>Gossip</h2>
          <p class="big">{u.rate(status.pace.cost_bytes)}</p>
          <p class="dim">
            estimated outbound
            {status.pace.budget_bytes == null
              ? ", no limit"
              : `, limit ${u.rate(status.pace.budget_bytes)}`}
          </p>
        </div>
        <div class="card">
          <h2>Freshness</h2>
          <p class="big">{u.optional(status.age_mean_seconds, u.age)}</p>
          <p class="dim">
            mean age, max {u.optional(status.age_max_seconds, u.age)}; expected{" "}
            {u.seconds(status.pace.age_mean_seconds)} and {u.seconds(status.pace.age_max_seconds)}
          </p>
        </div>
        <UiCost />
      </div>
      <div class="flow">
        <section class="panel" aria-label="State">
          <h2>State</h2>
          <dl class="pairs">
            <dt>uptime</dt>
            <dd>{u.seconds(status.uptime_seconds)}</dd>
            <dt>gossip period</dt>
            <dd>{u.seconds(status.period_seconds)}</dd>
            <dt>cluster clock</dt>
            <dd>
              {status.clock_locked ? "in step with the peers" : "not yet in step"}, offset{" "}
              {u.seconds(Math.abs(status.clock_error_seconds))}
            </dd>
            <dt>gossip addresses</dt>
            <dd>{status.listen.join(", ")}</dd>
            <dt>API addresses</dt>
            <dd>{status.api.join(", ")}</dd>
            {status.seeds_waiting.length > 0 && (
              <>
                <dt>pending seeds</dt>
                <dd class="warn">{status.seeds_waiting.join(", ")}</dd>
              </>
            )}
          </dl>
          {!LOOPBACK.test(location.hostname) && (
            <form method="post" action="/logout">
              <button type="submit">Log out</button>
            </form>
          )}
        </section>
        <section class="panel" aria-label="Peers">
          <h2>Peers</h2>
          {status.links.length === 0 && <p class="dim">No connected peers.</p>}
          <DataTable
            columns={["Name", "Address", numeric("Round trip"), "Role"]}
            rows={status.links.map((l) => [
              l.name,
              l.address,
              u.optional(l.rtt_seconds, u.seconds),
              l.role,
            ])}
          />
        </section>
        <section class="panel" aria-label="Memory pools">
          <h2>Memory pools</h2>
          <DataTable
            columns={["Name", numeric("Used"), numeric("Limit"), wrapped("Last refused")]}
            rows={status.memory?.pools?.map((pool) => [
              pool.name,
              u.bytes(pool.used_bytes),
              u.bytes(pool.limit_bytes),
              <span class="warn">{pool.last_refused}</span>,
            ])}
          />
        </section>
        <section class="panel" aria-label="Collectors">
          <div class="panel-head">
            <h2>Collectors</h2>
            <span class="dim">
              {u.seconds(total)} per round{failing.length ? `, ${failing.length} failing` : ""}
            </span>
          </div>
          <DataTable
            columns={["Name", numeric("Duration"), wrapped("Error")]}
            rows={status.collectors.map((c) => [
              c.name,
              u.seconds(c.seconds),
              <span class="warn">{c.failure}</span>,
            ])}
          />
        </section>
        <section class="panel" aria-label="Counters">
          <div class="panel-head">
            <h2>Counters</h2>
            <input
              type="search"
              placeholder="Filter"
              aria-label="Filter counters"
              value={text}
              onInput={(e) => setText(e.currentTarget.value)}
            />
            <label>
              <input
                type="checkbox"
                checked={showZeros}
                onChange={(e) => setShowZeros(e.currentTarget.checked)}
              />{" "}
              Show zeros
            </label>
          </div>
          <DataTable
            columns={["Name", numeric("Value")]}
            rows={counters.map(([name, n]) => [name, u.integer(n)])}
          />
        </section>
      </div>
    </>
  );
}

/** Returns the JavaScript heap size in bytes. Only Chromium reports it. */
function heap(): number | null {
  const memory = (performance as { memory?: { usedJSHeapSize: number } }).memory;
  return memory?.usedJSHeapSize ?? null;
}

function UiCost() {
  const [heapBytes, setHeapBytes] = useState(heap());
  useEffect(() => {
    const timer = setInterval(() => setHeapBytes(heap()), POLL_INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);
  return (
    <div class="card">
      <h2>Web UI</h2>
      <p class="big">{u.rate(cost.value.bytes)}</p>
      <p class="dim">
        streamed, {cost.value.applyMs.toFixed(1)} ms per update
        {heapBytes == null ? "" : `, ${u.bytes(heapBytes)} heap`}
      </p>
    </div>
  );
}
