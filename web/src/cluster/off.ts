// Tells workstations that are switched off, which is no fault, from machines that have failed.

import type { ZoneView } from "../api/types";
import { table } from "./store";

/** Returns whether the target `name`, such as `desk1:9100`, is on a node that is off. */
export function isOnOffNode(name: string): boolean {
  const host = name.replace(/:\d+$/, "");
  return table.list().some(({ view }) => view.name === host && view.state === "off");
}

/** Returns the zone, which does not count as unreachable if all its nodes are off. */
export function withoutExpectedSilence(zone: ZoneView): ZoneView {
  const nodes = table.list().filter(({ view }) => view.zone === zone.name);
  const isOff =
    !zone.partial && nodes.length > 0 && nodes.every(({ view }) => view.state === "off");
  if (!isOff) return zone;
  // The totals are those of the zone's last update, when a node was still up.
  return { ...zone, stale: false, totals: zone.totals && { ...zone.totals, up: 0, cpu_busy: 0 } };
}
