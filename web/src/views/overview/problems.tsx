// The problems at the top of the overview. One that many nodes have is listed once.

import { useState } from "preact/hooks";
import { connection } from "../../cluster/live";
import { LEVELS, type Problem, problems, unsuppressed } from "../../cluster/problems";
import { Prose, Status } from "../../components";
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

export function Problems(props: { onShow: (kind: string) => void }) {
  const [limit, setLimit] = useState(LISTED_FIRST);
  const { list, time, error } = problems.value;
  const live = connection.value.state === "live";
  const all = unsuppressed.value;
  const muted = (list?.problems.length ?? 0) - all.length;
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
      <Status loading={live && !list} error={live ? error : undefined} outdatedSince={time} />
      <ul class="problems">
        {entries.slice(0, limit).map((entry, index) => (
          <li key={index} class={entry[0]!.severity === "critical" ? "severe" : entry[0]!.severity}>
            <Entry problems={entry} onShow={props.onShow} />
          </li>
        ))}
      </ul>
      {all.length === 0 && !live && <p class="dim">Unknown until the daemon responds.</p>}
      {all.length === 0 && live && list && !error && (
        <p class="ok">
          ✓ All nodes are healthy{!list.warnings.length && ", and no alert needs attention"}.
        </p>
      )}
      {list?.warnings.map((warning) => (
        <p key={warning} class="dim">
          Note: <Prose text={warning} />.
        </p>
      ))}
      {muted > 0 && (
        <p class="dim">
          Not listed: <a href="#/alerts">{u.count(muted, "muted alert")}</a>.
        </p>
      )}
    </section>
  );
}

function Entry({ problems, onShow }: { problems: Problem[]; onShow: (kind: string) => void }) {
  const { message, kind, alert, seconds } = problems[0]!;
  const [place, url] = placeOf(problems[0]!);
  if (problems.length === 1)
    return (
      <>
        <a href={url}>{place}</a> <Prose text={message} />{" "}
        {seconds != null && (
          <span class="dim problem-age">for {u.seconds(Math.max(1, seconds))}</span>
        )}
      </>
    );

  const places = [...new Map(problems.map(placeOf))];
  const omitted = places.length - PLACES_MAX;
  const isSame = problems.every((problem) => problem.message === message);
  const alertsUrl = `#/alerts?${new URLSearchParams({ filter: matcher("alertname", alert?.name ?? kind) })}`;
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

/** Returns the name and the page of what has a problem. */
function placeOf({ node, node_id, zone }: Problem): [string, string] {
  if (node_id) return [node, nodeUrl(node_id)];
  return zone ? [`Zone ${zone}`, "#/zones"] : [node || "Cluster", "#/alerts"];
}

/** Returns the entries, the worst first, and among those the most widespread. */
function group(all: Problem[]): Problem[][] {
  const byKind = Map.groupBy(all, ({ severity, kind }) => `${severity} ${kind}`);
  const entries = [...byKind.values()].flatMap((problems) =>
    problems.length >= GROUP_MIN ? [problems] : problems.map((problem) => [problem]),
  );
  const rank = ([first]: Problem[]) => LEVELS.indexOf(first!.severity);
  return entries.sort((a, b) => rank(a) - rank(b) || b.length - a.length);
}
