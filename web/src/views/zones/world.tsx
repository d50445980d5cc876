// The world map of zones. It is loaded on demand, because of the size of the coastlines.

import { geoEqualEarth, geoInterpolate, geoPath } from "d3-geo";
import { useMemo } from "preact/hooks";
import { feature } from "topojson-client";
import atlas from "world-atlas/land-110m.json?raw";
import { useQuery } from "../../api/endpoints";
import type { Node } from "../../cluster/store";
import * as u from "../../units";
import { type Link, type Site, findLinks } from "./sites";

const [WIDTH, HEIGHT] = [960, 440];
/** The space around the outermost zones, for their names. */
const MARGIN = 70;
/** Limits the zoom to what the resolution of the coastlines allows. */
const SCALE_MAX = 1100;
const MESH_REFRESH_MS = 30_000;
/** The mean loss from which a link is highlighted. */
const LOSSY = 0.01;

const topology = JSON.parse(atlas);
const land = feature(topology, topology.objects.land);

export function WorldMap({ sites, nodes }: { sites: Site[]; nodes: Node[] }) {
  const mesh = useQuery("paths/mesh", {}, MESH_REFRESH_MS).data?.links ?? [];
  const links = findLinks(sites, nodes, mesh);
  const positions = sites.map(({ position }) => position);
  const { project, path, coast } = useMemo(() => frame(positions), [positions.join()]);
  const summary = [...sites.map(describeSite), ...links.map(describeLink)].join("; ");

  return (
    <div class="topology world" tabIndex={0} role="img" aria-label={`World map. ${summary}`}>
      <svg viewBox={`0 0 ${WIDTH} ${HEIGHT}`} aria-hidden="true">
        <path class="land" d={coast} />
        {links.map((link) => {
          const [a, b] = [link.ends[0].position, link.ends[1].position];
          const [x, y] = project(geoInterpolate(a, b)(0.5));
          return (
            <g key={link.ends.map(({ zone }) => zone.name).join()}>
              <title>{describeLink(link)}</title>
              <path
                class={`link ${isStale(link) ? "stale" : loss(link) >= LOSSY ? "lossy" : ""}`}
                d={path({ type: "LineString", coordinates: [a, b] }) ?? ""}
              />
              <text x={x} y={y - 5}>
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
function frame(positions: Site["position"][]) {
  const points = { type: "MultiPoint" as const, coordinates: positions };
  const projection = geoEqualEarth().fitSize([WIDTH - 2 * MARGIN, HEIGHT - 2 * MARGIN], points);
  projection.scale(Math.min(projection.scale(), SCALE_MAX)).translate([0, 0]);

  const path = geoPath(projection).digits(1);
  const [[left, top], [right, bottom]] = path.bounds(points);
  projection.translate([(WIDTH - left - right) / 2, (HEIGHT - top - bottom) / 2]);
  const project = (position: Site["position"]) => projection(position)!;
  return { project, path, coast: path(land) ?? "" };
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
