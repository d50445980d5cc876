// The world map of zones. It is loaded on demand, because of the size of the coastlines.

import { geoEqualEarth, geoPath } from "d3-geo";
import { useMemo } from "preact/hooks";
import { feature } from "topojson-client";
import atlas from "world-atlas/land-110m.json?raw";
import { useQuery } from "../../api/endpoints";
import type { Node } from "../../cluster/store";
import { narrow } from "../../dom";
import * as u from "../../units";
import { findLinks, type Link, type Site } from "./sites";

/** The size of the map, and the space around the outermost zones for their names. */
const WIDE = { width: 960, height: 400, margin: 90 };
const NARROW = { width: 340, height: 190, margin: 44 };
/** Limits the zoom to what the resolution of the coastlines allows. */
const SCALE_MAX = 1100;
/** The height of a link's curve, relative to its width. */
const ARC_RISE = 0.15;
const MESH_REFRESH_MS = 10_000;
/** The mean loss from which a link is highlighted. */
const LOSSY = 0.01;

const topology = JSON.parse(atlas);
const land = feature(topology, topology.objects.land);

export function WorldMap({ sites, nodes }: { sites: Site[]; nodes: Node[] }) {
  const mesh = useQuery("paths/mesh", {}, MESH_REFRESH_MS).data?.links ?? [];
  const links = findLinks(sites, nodes, mesh);
  const positions = sites.map(({ position }) => position);
  const size = narrow.value ? NARROW : WIDE;
  const { project, coast } = useMemo(() => frame(positions, size), [positions.join(), size]);
  const summary = [...sites.map(describeSite), ...links.map(describeLink)].join("; ");

  return (
    <div class="topology world" tabIndex={0} role="img" aria-label={`World map. ${summary}`}>
      <svg viewBox={`0 0 ${size.width} ${size.height}`} aria-hidden="true">
        <path class="land" d={coast} />
        {links.map((link) => {
          const { d, x, y } = arc(project(link.ends[0].position), project(link.ends[1].position));
          return (
            <g key={link.ends.map(({ zone }) => zone.name).join()}>
              <title>{describeLink(link)}</title>
              <path
                class={`link ${isStale(link) ? "stale" : loss(link) >= LOSSY ? "lossy" : ""}`}
                d={d}
              />
              <text x={x} y={y + 13}>
                {quality(link)}
              </text>
            </g>
          );
        })}
        {sites.map((site) => {
          const { name, stale, totals } = site.zone;
          const [x, y] = project(site.position);
          return (
            <g key={name} class={`site ${stale ? "stale" : totals?.down ? "degraded" : ""}`}>
              <title>{describeSite(site)}</title>
              <circle cx={x} cy={y} r={site.zone.this ? 8 : 6} />
              <text x={x} y={y + 22}>
                {describeSite(site)}
              </text>
            </g>
          );
        })}
      </svg>
    </div>
  );
}

/** Returns a projection that shows all `positions`, and the coastlines in it. */
function frame(positions: Site["position"][], { width, height, margin }: typeof WIDE) {
  const points = { type: "MultiPoint" as const, coordinates: positions };
  const projection = geoEqualEarth().fitSize([width - 2 * margin, height - 2 * margin], points);
  projection.scale(Math.min(projection.scale(), SCALE_MAX)).translate([0, 0]);

  const path = geoPath(projection).digits(1);
  const [[left, top], [right, bottom]] = path.bounds(points);
  projection.translate([(width - left - right) / 2, (height - top - bottom) / 2]);
  const project = (position: Site["position"]) => projection(position)!;
  return { project, coast: path(land) ?? "" };
}

/** Returns a curve between two points, and its middle. A great circle could leave the map. */
function arc([x1, y1]: Site["position"], [x2, y2]: Site["position"]) {
  const [x, y] = [(x1 + x2) / 2, (y1 + y2) / 2 - Math.abs(x2 - x1) * ARC_RISE];
  return { d: `M${x1} ${y1}Q${x} ${2 * y - (y1 + y2) / 2} ${x2} ${y2}`, x, y };
}

function describeSite({ zone: { name, stale, totals, nodes } }: Site): string {
  if (stale) return `${name}: unreachable`;
  const down = totals?.down ? `, ${u.integer(totals.down)} down` : "";
  return `${name}: ${u.integer(totals?.up ?? nodes)} up${down}`;
}

function describeLink(link: Link): string {
  const names = link.ends.map(({ zone }) => zone.name).join(" to ");
  return `${names}: ${isStale(link) ? "no updates" : quality(link) || "connected"}`;
}

/** Formats the lowest round-trip time and the mean loss, if they were measured. */
function quality(link: Link): string {
  const times = link.measurements.flatMap(({ rtt_seconds }) => rtt_seconds ?? []);
  const rtt = times.length > 0 && `${u.number(Math.min(...times) * 1000)} ms`;
  const lost = loss(link) >= LOSSY && `${u.percent(loss(link))} loss`;
  return [rtt, lost].filter(Boolean).join(", ");
}

const isStale = ({ ends }: Link) => ends.some(({ zone }) => zone.stale);

const loss = ({ measurements }: Link) =>
  measurements.reduce((sum, { loss }) => sum + loss / measurements.length, 0);
