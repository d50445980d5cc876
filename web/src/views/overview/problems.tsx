// The problems at the top of the overview. One that many nodes have is listed once.

import { useState } from "preact/hooks";
import { alertsByNode, firing } from "../../cluster/alerts";
import { connection } from "../../cluster/live";
import { alertProblem, LEVELS, type Problem, problemsOf } from "../../cluster/problems";
import type { Node } from "../../cluster/store";
import { Prose } from "../../components";
import { nodeUrl } from "../../dom";
import * as u from "../../units";
import { matcher } from "../alerts/filter";

/** Entries listed at first, and after the user asks for more. */
const LISTED_FIRST = 6;
const LISTED_MAX = 200;
/** Problems of one kind share an entry from this number. */
const GROUP_MIN = 4;
/** The places that such an entry names. */
const PLACES_MAX = 4;

/** A problem of a node, a target or the whole cluster. */
interface Located extends Problem {
  place: string;
  url: string;
}

export function Problems(props: { nodes: Node[]; onShow: (kind: string) => void }) {
  const [limit, setLimit] = useState(LISTED_FIRST);
  const { alerts, error } = firing.value;
  const live = connection.value.state === "live";
  const all = locate(props.nodes);
  const entries = group(all);
  return (
    <section class="panel problems-panel" aria-label="Problems">
      <div class="panel-head">
        <h2>Problems{all.length > 0 && ` (${u.integer(all.length)})`}</h2>
        {entries.length > LISTED_FIRST && (
          <button
            type="button"
            onClick={() => setLimit(limit === LISTED_MAX ? LISTED_FIRST : LISTED_MAX)}
          >
            {limit === LISTED_MAX ? "Show fewer" : `Show ${entries.length - LISTED_FIRST} more`}
          </button>
        )}
      </div>
      <ul class="problems">
        {entries.slice(0, limit).map((problems, index) => (
          <li key={index} class={problems[0]!.level === "critical" ? "severe" : problems[0]!.level}>
            <Entry problems={problems} onShow={props.onShow} />
          </li>
        ))}
      </ul>
      {live && error && (
        <p class="warn">
          Cannot load alerts: <Prose text={error} />
        </p>
      )}
      {all.length === 0 &&
        (live ? (
          <p class="ok">
            ✓ All nodes are healthy{alerts && !error && ", and no alert needs attention"}.
          </p>
        ) : (
          <p class="dim">Unknown until the daemon responds.</p>
        ))}
    </section>
  );
}

function Entry({ problems, onShow }: { problems: Located[]; onShow: (kind: string) => void }) {
  const { place, url, message, kind, alert } = problems[0]!;
  if (problems.length === 1)
    return (
      <>
        <a href={url}>{place}</a> <Prose text={message} />
      </>
    );

  const places = [...new Map(problems.map((problem) => [problem.place, problem.url]))];
  const omitted = places.length - PLACES_MAX;
  const isSame = problems.every((problem) => problem.message === message);
  const alertsUrl = `#/alerts?${new URLSearchParams({ filter: matcher("alertname", kind) })}`;
  return (
    <>
      <b>
        {u.integer(problems.length)} × <Prose text={isSame ? message : kind} />
      </b>{" "}
      on{" "}
      {places.slice(0, PLACES_MAX).map(([place, url], index) => (
        <>
          {index > 0 && ", "}
          <a href={url}>{place}</a>
        </>
      ))}{" "}
      {omitted > 0 &&
        (alert ? (
          <a href={alertsUrl}>and {u.integer(omitted)} more</a>
        ) : (
          <button type="button" class="link" onClick={() => onShow(kind)}>
            and {u.integer(omitted)} more
          </button>
        ))}
    </>
  );
}

function locate(nodes: Node[]): Located[] {
  const all = nodes.flatMap((node) =>
    problemsOf(node).map((one) => ({ ...one, place: node.view.name, url: nodeUrl(node.view.id) })),
  );
  const names = new Set(nodes.map((node) => node.view.name));
  for (const [name, alerts] of alertsByNode.value)
    for (const alert of names.has(name) ? [] : alerts)
      all.push({ ...alertProblem(alert), place: name || "Cluster", url: "#/alerts" });
  return all;
}

/** Returns the entries, the worst first, and among those the most widespread. */
function group(all: Located[]): Located[][] {
  const byKind = new Map<string, Located[]>();
  for (const problem of all) {
    const key = `${problem.level} ${problem.kind}`;
    if (!byKind.get(key)?.push(problem)) byKind.set(key, [problem]);
  }
  const entries = [...byKind.values()].flatMap((problems) =>
    problems.length >= GROUP_MIN ? [problems] : problems.map((problem) => [problem]),
  );
  const rank = ([first]: Located[]) => LEVELS.indexOf(first!.level);
  return entries.sort((a, b) => rank(a) - rank(b) || b.length - a.length);
}
