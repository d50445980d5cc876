// The latest mesh probes, as a matrix and as a graph.

import { useQuery } from "../../api/endpoints";
import { mayAct } from "../../api/session";
import type { MeshLink } from "../../api/types";
import { Command, Status, Unanswered } from "../../components";
import * as u from "../../units";
import type { Pair } from "./types";

const POLL_INTERVAL_MS = 5_000;
/** Loss from which a link is drawn as bad. */
const HEAVY_LOSS = 0.2;
/** More names around the graph would overlap. */
const LABELS_MAX = 16;

interface Props {
  names: string[];
  links: MeshLink[];
  onSelect(pair: Pair): void;
}

const quality = ({ loss }: MeshLink) => (loss >= HEAVY_LOSS ? "severe" : loss > 0 ? "warn" : "ok");
const latency = ({ rtt_seconds: rtt }: MeshLink) =>
  rtt == null ? "no reply" : `${(rtt * 1000).toFixed(rtt < 0.001 ? 2 : 1)} ms`;
const describe = (link: MeshLink) =>
  `${link.from} to ${link.to}: ${latency(link)} ${u.percent(link.loss)} lost`;

export function Mesh({ onSelect }: Pick<Props, "onSelect">) {
  const { data, ...status } = useQuery("paths/mesh", {}, POLL_INTERVAL_MS);
  if (!data?.links.length)
    return (
      <section class="panel">
        <h2>Latency and loss</h2>
        <Status {...status} />
        {data && Object.keys(data.schedules).length === 0 ? (
          <>
            <p class="dim">To measure latency and loss continuously, schedule light probes:</p>
            <Command text="peermon path mesh add cluster" description="to schedule probes" />
          </>
        ) : (
          data && <p class="dim">Waiting for the first probes…</p>
        )}
      </section>
    );

  const ends = data.links.flatMap((link) => (data.omitted ? [link.from] : [link.from, link.to]));
  const names = [...new Set(ends)].sort(new Intl.Collator("en", { numeric: true }).compare);
  const props = { names, links: data.links.filter((link) => names.includes(link.to)), onSelect };
  return (
    <div class="path-columns">
      <section class="panel" aria-label="Latency and loss">
        <div class="panel-head">
          <h2>Latency and loss</h2>
          <span class="dim">
            Round trips from row to column.{mayAct.value && " Select one to test it."}
          </span>
        </div>
        <Status {...status} />
        <Matrix {...props} />
        <Unanswered nodes={data.unanswered} />
        {data.omitted > 0 && <p class="dim">{data.omitted} more nodes are not shown.</p>}
      </section>
      <section class="panel" aria-label="Topology">
        <div class="panel-head">
          <h2>Topology</h2>
          <span class="ok">─ no loss</span>
          <span class="warn">╍ some loss</span>
          <span class="severe">╍ {u.percent(HEAVY_LOSS)} or more</span>
        </div>
        <Topology {...props} />
      </section>
    </div>
  );
}

function Matrix({ names, links, onSelect }: Props) {
  const byPair = new Map(links.map((link) => [`${link.from} ${link.to}`, link]));
  function cell(link?: MeshLink) {
    if (!link) return null;
    const text = (
      <>
        {latency(link)}
        {link.loss > 0 && <small> {u.percent(link.loss)} lost</small>}
      </>
    );
    if (!mayAct.value) return <div class={quality(link)}>{text}</div>;
    return (
      <button
        class={quality(link)}
        aria-label={describe(link)}
        onClick={() => onSelect([link.from, link.to])}
      >
        {text}
      </button>
    );
  }
  return (
    <div class="path-matrix" tabIndex={0}>
      <table>
        <thead>
          <tr>
            <td />
            {names.map((name) => (
              <th key={name}>{name}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {names.map((from) => (
            <tr key={from}>
              <th>{from}</th>
              {names.map((to) => (
                <td key={to}>{cell(byPair.get(`${from} ${to}`))}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Returns the nodes whose links lose the most packets, except for neighbours of such a node. */
function withMostLoss(names: string[], links: MeshLink[]): string[] {
  const losses = names.map(() => 0);
  for (const { from, to, loss } of links)
    for (const end of [from, to]) losses[names.indexOf(end)]! += loss;

  const spacing = names.length / LABELS_MAX;
  const chosen: number[] = [];
  for (const index of [...names.keys()].sort((a, b) => losses[b]! - losses[a]!)) {
    const distances = chosen.map((other) => Math.abs(index - other));
    const hasRoom = distances.every((apart) => Math.min(apart, names.length - apart) >= spacing);
    if (losses[index]! > 0 && hasRoom) chosen.push(index);
  }
  return chosen.map((index) => names[index]!);
}

function Topology({ names, links, onSelect }: Props) {
  const position = (name: string, scale = 1) => {
    const angle = (2 * Math.PI * (names.indexOf(name) + 0.5)) / names.length;
    return { x: 170 * scale * Math.sin(angle), y: -105 * scale * Math.cos(angle) };
  };
  const worstLast = [...links].sort((left, right) => left.loss - right.loss);
  const labelled = names.length <= LABELS_MAX ? names : withMostLoss(names, links);
  return (
    <svg class="path-topology" viewBox="-300 -130 600 265" role="img" aria-label="Link quality">
      {worstLast.map((link) => {
        const [from, to] = [position(link.from), position(link.to)];
        return (
          <path
            key={`${link.from} ${link.to}`}
            class={quality(link)}
            d={`M${from.x} ${from.y}L${to.x} ${to.y}`}
            onClick={() => onSelect([link.from, link.to])}
          >
            <title>{describe(link)}</title>
          </path>
        );
      })}
      {names.map((name) => {
        const { x, y } = position(name);
        return (
          <g key={name}>
            <title>{name}</title>
            <circle cx={x} cy={y} r="6" />
            {labelled.includes(name) && (
              <text
                {...position(name, 1.14)}
                text-anchor={x > 1 ? "start" : x < -1 ? "end" : "middle"}
              >
                {name}
              </text>
            )}
          </g>
        );
      })}
    </svg>
  );
}
