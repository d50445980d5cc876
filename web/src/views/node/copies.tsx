// How far back a node's history reaches, and which nodes have a copy of it.

import { useQuery } from "../../api/endpoints";
import type { CopiesView } from "../../api/schema";
import type { Node } from "../../cluster/store";
import { Prose, Status } from "../../components";
import * as u from "../../units";

const POLL_INTERVAL_MS = 10_000;

export function HistoryCopies({ node }: { node: Node }) {
  const { data, ...status } = useQuery("history/copies", { node: node.view.id }, POLL_INTERVAL_MS);
  return (
    <section class="panel" aria-label="History">
      <h2>History</h2>
      <Status {...status} />
      {data?.length === 0 && <p class="dim">No running node has history of this node.</p>}
      {data?.map((log) => (
        <Copies key={log.id} log={log} isFormer={log.id !== node.view.id} />
      ))}
      {node.up && <Sizing id={node.view.id} />}
    </section>
  );
}

function Sizing({ id }: { id: string }) {
  const { data, error } = useQuery("history/sizing", { node: id }, POLL_INTERVAL_MS);
  if (error) return <p class="dim">No estimate of its needs is available.</p>;
  if (!data) return null;
  return (
    <dl class="pairs sizing">
      <dt>Capacity</dt>
      <dd class={data.fitting_seconds < data.retention_seconds ? "warn" : ""}>
        about {u.seconds(data.fitting_seconds)} of samples fit in {u.bytes(data.disk_limit_bytes)},
        and the retention is {u.seconds(data.retention_seconds)}
      </dd>
      <dt>Disk needed</dt>
      <dd>
        {u.bytes(data.disk_needed_bytes)} for all samples and rollups
        {data.disk_needed_bytes > data.disk_limit_bytes && (
          <Prose
            text={
              data.is_disk_too_small
                ? "; the file system has less room"
                : "; raise `history.size_max`"
            }
          />
        )}
      </dd>
      <dt>Memory needed</dt>
      <dd class={data.has_enough_memory ? "" : "warn"}>
        a limit of {u.bytes(data.memory_needed_bytes)}
        {!data.has_enough_memory && <Prose text="; raise `MemoryMax`" />}
      </dd>
    </dl>
  );
}

function Copies({ log, isFormer }: { log: CopiesView; isFormer: boolean }) {
  const wanted = log.holders.length + log.incomplete.length;
  const standIns = log.stand_ins ?? [];
  const shorter = log.shorter ?? [];
  const copying = log.incomplete.filter((name) => !standIns.includes(name));
  return (
    <p>
      {isFormer && <b>Former installation {log.id.slice(0, 8)}: </b>}
      {log.since == null ? "Nothing saved yet" : `Since ${u.localTime(log.since)}`},{" "}
      {u.bytes(log.bytes)}
      {log.whole_since != null && `; whole since ${u.localTime(log.whole_since)}`}
      <br />
      {wanted === 0 ? (
        <span class="warn">No other node has a copy</span>
      ) : (
        <span class={log.incomplete.length + shorter.length > 0 ? "warn" : "dim"}>
          {log.holders.length} of {wanted} copies
          {log.holders.length > 0 && `, on ${log.holders.join(", ")}`}
          {copying.length > 0 && `; copying to ${copying.join(", ")}`}
          {standIns.length > 0 && `; only recent data on ${standIns.join(", ")}`}
          {shorter.map(
            ({ holder, since }) =>
              `; ${holder} has room only for the time since ${u.localTime(since)}`,
          )}
        </span>
      )}
    </p>
  );
}
