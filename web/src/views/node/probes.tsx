// The probes of a node: those of the local node, its own, and its notices.

import { useQuery } from "../../api/endpoints";
import type { HealthResponse } from "../../api/types";
import type { Node } from "../../cluster/store";
import { DataTable, secondary, wrapped } from "../../components/data-table";
import { nodeUrl } from "../../dom";
import * as u from "../../units";

const POLL_INTERVAL_MS = 2_000;
/** Matches the notices of failing self-probes, which are among the problems of the node. */
const PROBE_TOPIC = /^health(\.|$)/;

export function ProbePanel({ node, report }: { node: Node; report: HealthResponse | undefined }) {
  const response = useQuery("health", {}, POLL_INTERVAL_MS).data;
  const others = (node.view.notices ?? []).filter((n) => !PROBE_TOPIC.test(n.topic));
  const peer = response?.peers.find((p) => p.id === node.view.id);

  return (
    <section class="panel" aria-label="Probes">
      <h2>Probes</h2>
      <p>Health score: {u.optional(node.up ? node.vital("health") : null, u.percent)}</p>
      {peer && (
        <p class="dim">
          Probes from the local node: <ProbeHistory text={peer.history} />
          {peer.rtt_seconds != null && ` round trip ${u.seconds(peer.rtt_seconds)}`}
          {peer.reachable === false && `, avoided for ${u.seconds(peer.seconds)}`}
          {peer.mtu_black_hole && "; an MTU black hole drops large packets"}
          {peer.reaches_local === false && "; cannot reach the local node"}
        </p>
      )}
      {others.length > 0 && (
        <dl class="notices">
          {others.map((n) => (
            <div key={n.topic}>
              <dt>{n.topic}</dt>
              <dd>{n.text}</dd>
            </div>
          ))}
        </dl>
      )}
      {report && <Probes response={report} />}
    </section>
  );
}

const RESULT_CLASSES: Record<string, string> = { ".": "good", l: "late", x: "bad" };

/** Shows recent probe results, oldest first. */
function ProbeHistory({ text }: { text: string }) {
  const count = (result: string) => text.split(result).length - 1;
  const message = [
    `${count(".")} of ${text.length} succeeded`,
    count("l") && `${count("l")} late`,
    count("x") && `${count("x")} failed`,
  ]
    .filter(Boolean)
    .join(", ");
  return (
    <span class="history" role="img" aria-label={message} title={message}>
      {[...text].map((result, i) => (
        <i key={i} class={RESULT_CLASSES[result] ?? ""} />
      ))}
    </span>
  );
}

function Probes({ response }: { response: HealthResponse }) {
  const failing = response.probes.filter((p) => p.reason).length;
  return (
    <details class="probes">
      <summary>
        {u.count(response.probes.length, "self-probe")}
        {failing > 0 && `, ${failing} failing`}; can reach {response.outbound.reachable} of{" "}
        {response.outbound.total} peers, reachable from {response.inbound.reachable} of{" "}
        {response.inbound.total}
      </summary>
      <div class="columns-2">
        <DataTable
          columns={["Probe", "Last 32", secondary("Mean"), wrapped("Problem")]}
          rows={response.probes.map((p) => [
            <>
              {p.probe} <span class="dim">{p.instance}</span>
            </>,
            <ProbeHistory text={p.history} />,
            u.optional(p.mean_seconds, u.seconds),
            <span class="warn">{p.reason?.text}</span>,
          ])}
        />
        <DataTable
          columns={["Peer", "Last 32", secondary("Round trip"), wrapped("Problem")]}
          rows={response.peers.map((p) => [
            <a href={nodeUrl(p.id)}>{p.name}</a>,
            <ProbeHistory text={p.history} />,
            u.optional(p.rtt_seconds, u.seconds),
            <span class="warn">
              {[
                p.reason && `avoided for ${u.seconds(p.seconds)}: ${p.reason}`,
                p.reaches_local === false && "cannot reach this node",
              ]
                .filter(Boolean)
                .join("; ")}
            </span>,
          ])}
        />
      </div>
    </details>
  );
}
