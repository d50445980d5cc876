// The positions of zones and the links between them.

import type { MeshLink, ZoneView } from "../../api/types";
import type { Node } from "../../cluster/store";

export interface Site {
  zone: ZoneView;
  /** Longitude and latitude in degrees. */
  position: [number, number];
}

export interface Link {
  ends: [Site, Site];
  /** The mesh measurements between nodes of the two zones, in both directions. */
  measurements: MeshLink[];
}

/** Returns the zones in which a node has coordinates. The first such node decides. */
export function findSites(zones: ZoneView[], nodes: Node[]): Site[] {
  const positions = new Map<string, Site["position"]>();
  for (const node of nodes) {
    if (node.view.state === "stopped" || positions.has(node.view.zone)) continue;
    const longitude = degrees(node.textFact("label.longitude"), 180);
    const latitude = degrees(node.textFact("label.latitude"), 90);
    if (longitude !== null && latitude !== null)
      positions.set(node.view.zone, [longitude, latitude]);
  }
  return zones.flatMap((zone) => {
    const position = positions.get(zone.name);
    return position ? [{ zone, position }] : [];
  });
}

/** Links the local zone to all others, and any two zones that a mesh measures. */
export function findLinks(sites: Site[], nodes: Node[], mesh: MeshLink[]): Link[] {
  const zoneOf = new Map(nodes.map(({ view }) => [view.name, view.zone]));
  const key = (a?: string, b?: string) => JSON.stringify([a, b].sort());
  const measured = new Map<string, MeshLink[]>();
  for (const link of mesh) {
    const pair = key(zoneOf.get(link.from), zoneOf.get(link.to));
    if (!measured.get(pair)?.push(link)) measured.set(pair, [link]);
  }

  return sites.flatMap((a, index) =>
    sites.slice(index + 1).flatMap((b): Link[] => {
      const measurements = measured.get(key(a.zone.name, b.zone.name)) ?? [];
      const linked = a.zone.this || b.zone.this || measurements.length > 0;
      return linked ? [{ ends: [a, b], measurements }] : [];
    }),
  );
}

function degrees(text: string, limit: number): number | null {
  return text.trim() !== "" && Math.abs(Number(text)) <= limit ? Number(text) : null;
}
