// The moment that the page of a node examines: how the URL holds it, and links to it.
//
// `at` is a moment that the user has chosen. `worst` is the one that the page has found in a range
// that ends now. It is in the URL so that a copy of the address leads to it, whenever it is opened.

import { useEffect } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { type Range, setParameters } from "../../components/history/api";
import { nodeUrl, route, setQuery } from "../../dom";

/** The seconds that the charts show around a moment, as for the links in alert messages. */
const SECONDS_BEFORE = 1800;
const SECONDS_AFTER = 600;
/** A longer silence is an outage. The daemon describes one that it finds as of this long after. */
const SILENCE_SECONDS = 15;
/** The state of an entry in the browser's history whose `worst` this page has written itself. */
const SEARCHED = "searched";

const timeIn = (name: string) => {
  const time = Number(route.value.query.get(name));
  return time > 0 && time < 1e10 ? time : null;
};

/** Returns the moment that the user has chosen, or that a link has. */
export const chosenMoment = () =>
  timeIn("at") ?? (history.state === SEARCHED ? null : timeIn("worst"));

/** With null, the page looks for the worst moment again. */
export const chooseMoment = (time: number | null) =>
  setParameters({ at: time && Math.round(time), worst: null });

/** Returns a moment at which to ask about an outage that began at `since`. */
export const withinOutage = (since: number) => since + SILENCE_SECONDS + 1;

/** Returns the page of a node at a moment, with charts of the time around it. */
export const momentUrl = (node: string, time: number) =>
  urlWith(node, { at: time, from: time - SECONDS_BEFORE, to: time + SECONDS_AFTER });

/** Returns the page of a node in the middle of a period, with charts that show both its ends. */
export function periodUrl(node: string, since: number, until: number): string {
  const margin = Math.max(SECONDS_AFTER, (until - since) / 4);
  return urlWith(node, { at: (since + until) / 2, from: since - margin, to: until + margin });
}

/** Returns another tab of the open page, with the same range and moment. */
export function tabUrl(name: string): string {
  const query = new URLSearchParams(route.value.query);
  query.set("tab", name);
  query.delete("worst");
  return `${nodeUrl(route.value.param)}?${query}`;
}

function urlWith(node: string, times: Record<string, number>): string {
  const entries = Object.entries(times).map(([name, time]) => [name, String(Math.round(time))]);
  return `${nodeUrl(node)}?${new URLSearchParams(entries)}`;
}

export function contains(range: Range, time: number): boolean {
  if ("last" in range) return time >= daemonTime() - range.last;
  return time >= range.from && time <= range.to;
}

/**
 * If `range` ends now, writes the `worst` moment to the URL, and replaces the range with a fixed one
 * once the chosen moment has left it.
 */
export function useMomentInUrl(range: Range, worst: number | null): void {
  const at = chosenMoment();
  const hasLeft = at !== null && !contains(range, at);
  useEffect(() => {
    // The effect can run after the user has moved on.
    if (!("last" in range) || route.value.view !== "node" || at !== chosenMoment()) return;
    const query = new URLSearchParams(route.value.query);
    query.delete("worst");
    if (at) query.set("at", String(at));
    else if (worst) query.set("worst", String(Math.round(worst)));

    if (hasLeft) {
      const margin = range.last / 2;
      query.delete("last");
      query.set("from", String(Math.round(at - Math.max(SECONDS_BEFORE, margin))));
      query.set("to", String(Math.round(at + Math.max(SECONDS_AFTER, margin))));
    }
    if (String(query) !== String(route.value.query)) setQuery(query, SEARCHED);
  }, [route.value, worst, hasLeft]);
}
