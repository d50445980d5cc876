// Asks why a node is slow or has stopped. All tabs of the node follow the answer.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { type Node, table } from "../../cluster/store";
import { LARGE_CLUSTER, type Range } from "../../components/history/api";
import type { Examined } from "../../components/panels/markers";
import { chooseMoment, chosenMoment, useMomentInUrl, withinOutage } from "./moment";

export type Explanation = Get["why"];

const REFRESH_MS = 10_000;
/** A longer range takes long to search, and its worst moment seldom changes. */
const REFRESHED_SECONDS_MAX = 3600;

/** What the diagnosis shares with the charts. */
export const EXAMINED: Examined = { time: signal(null), choose: chooseMoment };

/** Times are in Unix seconds. */
export interface Diagnosis {
  data: Explanation | undefined;
  error: string | undefined;
  loading: boolean;
  /** The moment that the user has chosen. Without one, the worst of the range is examined. */
  at: number | null;
  /** Whether the node had stopped, or a resource was saturated. */
  isFound: boolean;
  /** The time of the evidence, or null for the present and for a range in which all was well. */
  time: number | null;
  /** The time to which words such as "earlier" refer, or null if `time` is or for the present. */
  asked: number | null;
  /** The value of `at` that leads to the same evidence, or null if `time` is. */
  moment: number | null;
  /** Starts the diagnosis, if it waits for the user's request. */
  request: (() => void) | null;
}

/** Examines the chosen moment, or else the worst one of `range`. */
export function useDiagnosis(node: Node, range: Range): Diagnosis {
  const at = chosenMoment();
  const isLive = !at && "last" in range && range.last <= REFRESHED_SECONDS_MAX;
  // The search for events reaches every node, so a large cluster is asked only on request.
  const isLarge = table.nodes.size > LARGE_CLUSTER;
  const [isRequested, setRequested] = useState(false);
  const { data, error, loading, reload } = useQuery(
    isLarge && !isRequested && !at ? null : "why",
    { node: node.view.name, ...(at ? { at } : range) },
    isLive && !isLarge ? REFRESH_MS : undefined,
  );

  // An answer from while the node was down, or from before, no longer holds.
  const run = node.up ? node.view.incarnation : node.view.state;
  const [answeredRun, setAnsweredRun] = useState(run);
  useEffect(() => {
    if (run === answeredRun) return;
    setAnsweredRun(run);
    reload();
  }, [run]);

  const isFound = !!data && (!!data.outage || data.resources.some((one) => one.saturated));
  const isPast = data && (data.outage || at || (isFound && !data.is_now));
  const time = isPast ? data.time : null;
  const moment = data?.outage ? withinOutage(data.outage.since) : time;
  useMomentInUrl(range, moment);

  const marked = time ?? at;
  useEffect(() => {
    EXAMINED.time.value = marked;
    return () => {
      EXAMINED.time.value = null;
    };
  }, [marked]);

  const asked = data?.outage ? askedInOutage(data, at, range) : marked;
  const request = isLarge && !at ? () => (isRequested ? reload() : setRequested(true)) : null;
  return { data, error, loading, at, isFound, time, asked, moment, request };
}

function askedInOutage({ outage, is_now }: Explanation, at: number | null, range: Range) {
  if (at) return Math.min(at, daemonTime());
  if (is_now) return null;
  const lastsToEnd = "to" in range && (outage!.until ?? Infinity) > range.to;
  return lastsToEnd ? range.to : withinOutage(outage!.since);
}
