// The health panel of a node: alerts, failures, reachability, notices and probes.

import { useQuery } from "../../api/endpoints";
import type { HealthResponse } from "../../api/types";
import { firing } from "../../cluster/alerts";
import { findProblem, repeatsState } from "../../cluster/problems";
import { type Node, tick } from "../../cluster/store";
import { Prose } from "../../components";
import { DataTable, secondary, wrapped } from "../../components/data-table";
import { nodeUrl } from "../../dom";
import * as u from "../../units";

const POLL_INTERVAL_MS = 2_000;
/** Matches the topics of notices that report self-probe failures. */
const PROBE_TOPIC = /^health(\.|$)/;

export function Health({ node, report }: { node: Node; report: HealthResponse | undefined }) {
  void tick.value;
  const response = useQuery("health", {}, POLL_INTERVAL_MS).data;
  const alerts = (firing.value.alerts ?? []).filter(
    (alert) => alert.node === node.view.name && !repeatsState(alert, node),
  );
  const { notices = [] } = node.view;
  const failures = notices.filter((n) => PROBE_TOPIC.test(n.topic));
  const others = notices.filter((n) => !failures.includes(n));
  const health = node.vital("health");
  const problem = findProblem(node);
  const shownAsFailure = problem != null && failures.some((n) => problem.message.includes(n.text));
  const peer = response?.peers.find((p) => p.id === node.view.id);

  return (
    <section class="panel health" aria-label="Health">
      <h2>Health</h2>
      {problem && !shownAsFailure && (
        <p class={problem.severe ? "severe" : "warn"}>{capitalise(problem.message)}.</p>
      )}
      {failures.map((n) => (
        <p key={`${n.topic} ${n.text}`} class={health != null && health < 0.5 ? "severe" : "warn"}>
          <b>{n.topic.replace(PROBE_TOPIC, "")}</b> <Prose text={n.text} />
          {typeof n.seconds === "number" && (
            <span class="dim"> for {u.seconds(node.currentDuration(n.seconds))}</span>
          )}
        </p>
      ))}
      {alerts.map(({ id, name, message, severity, evidence }) => (
        <p key={id} class={severity === "critical" ? "severe" : "warn"}>
          <a href="#/alerts">Alert {name}</a>: <Prose text={message} />
          {evidence.processes[0] && (
            <span class="dim"> · top process: {evidence.processes[0]}</span>
          )}
        </p>
      ))}
      {!problem && failures.length + alerts.length === 0 && (
        <p class="ok">
          ✓ {health == null ? "Up" : health >= 1 ? "Healthy" : `Health score ${u.percent(health)}`}
        </p>
      )}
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

const capitalise = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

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
    <details class="probes" open={failing > 0}>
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
