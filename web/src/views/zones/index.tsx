// The Zones view: a world map, a topology diagram and a summary of each zone.

import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { ZoneView } from "../../api/types";
import { withoutExpectedSilence } from "../../cluster/off";
import { byName, type Node, table, tick } from "../../cluster/store";
import { Bar, Empty, Status } from "../../components";
import * as u from "../../units";
import { findSites } from "./sites";

const POLL_INTERVAL_MS = 2_000;
/** Maximum number of nodes drawn per zone. */
const DOTS_MAX = 60;

export function Zones() {
  void tick.value;
  const { data: response, ...status } = useQuery("zones", {}, POLL_INTERVAL_MS);
  if (!response) return <Status {...status} />;
  if (response.length === 0)
    return <Empty title="No zones">This daemon does not belong to a zone.</Empty>;
  // Every zone elects relays, but they have nothing to forward until there is another zone.
  const hasOffNodes = table.list().some(isSwitchedOff);
  const hasRelays = response.length > 1;
  const zones = response
    .map(withoutExpectedSilence)
    .map((zone) => (hasRelays ? zone : { ...zone, relays: [] }));
  return (
    <>
      <h1 class="hidden">Zones</h1>
      <Status {...status} />
      <World zones={zones} />
      <section class="panel wide-only" aria-label="Topology">
        <div class="panel-head">
          <h2>Topology</h2>
          <span class="legend">
            <i class="dot up" /> node{" "}
            {hasRelays && (
              <>
                <i class="dot relay" /> relay (forwards updates between zones){" "}
              </>
            )}
            <i class="dot down" /> down or unreachable{" "}
            {hasOffNodes && (
              <>
                <i class="dot off" /> stopped or off
              </>
            )}
          </span>
        </div>
        <Topology zones={zones} />
      </section>
      <div class="zone-list">
        {zones.map((z) => (
          <Zone key={z.name} zone={z} />
        ))}
      </div>
    </>
  );
}

function World({ zones }: { zones: ZoneView[] }) {
  void tick.value;
  const nodes = table.list().sort(byName);
  const sites = findSites(zones, nodes);
  const [module, setModule] = useState<typeof import("./world") | "failed">();
  useEffect(() => {
    if (sites.length > 0) import("./world").then(setModule, () => setModule("failed"));
  }, [sites.length > 0]);

  const missing = zones.filter((zone) => !sites.some((site) => site.zone === zone));
  return (
    <section class="panel world-panel" aria-label="World map">
      <h2>World map</h2>
      {module === "failed" ? (
        <p class="warn">Cannot load the map. Reload the page to try again.</p>
      ) : (
        module && sites.length > 0 && <module.WorldMap sites={sites} nodes={nodes} />
      )}
      {missing.length > 0 && (
        <p class="dim">
          No coordinates for {missing.map(({ name }) => name).join(", ")}. To show a zone here, give
          its nodes the labels <code>latitude</code> and <code>longitude</code>, in decimal degrees.
        </p>
      )}
    </section>
  );
}

interface ZoneLayout {
  zone: ZoneView;
  x: number;
  y: number;
  r: number;
  nodes: Node[];
  /** Whether node names fit around the circle. */
  showNames: boolean;
}

/** Maximum number of node names that fit around a zone. */
const NAMES_MAX = 16;
const WIDTH = 960;

/** Draws the local zone in the centre, linked to the other zones around it. */
function Topology({ zones }: { zones: ZoneView[] }) {
  const localZone = zones.find((z) => z.this) ?? zones[0];
  if (!localZone) return null;

  const nodes = table.list().sort(byName);
  const nodesIn = (z: ZoneView) => nodes.filter((n) => n.view.zone === z.name);
  const others = zones.filter((z) => z !== localZone);

  const height = others.length === 0 ? 300 : others.length < 3 ? 330 : 560;
  const centre: ZoneLayout = {
    zone: localZone,
    x: WIDTH / 2,
    y: height / 2,
    r: others.length > 12 ? 70 : others.length > 2 ? 84 : others.length ? 96 : 118,
    nodes: nodesIn(localZone),
    showNames: others.length === 0 && nodesIn(localZone).length <= NAMES_MAX,
  };
  const outerRadius = Math.min(
    others.length > 2 ? 68 : 84,
    Math.max(30, 620 / Math.max(others.length, 1)),
  );
  const outer = others.map((zone, i): ZoneLayout => {
    const angle = (i / others.length) * 2 * Math.PI + (others.length < 3 ? Math.PI : -Math.PI / 2);
    const rx = WIDTH / 2 - outerRadius - 20;
    const ry = Math.max(height / 2 - outerRadius - 26, 0);
    return {
      zone,
      x: WIDTH / 2 + Math.cos(angle) * rx,
      y: height / 2 + Math.sin(angle) * ry,
      r: outerRadius,
      nodes: nodesIn(zone),
      showNames: false,
    };
  });

  const summary = zones
    .map(
      (z) =>
        `${z.name}: ${z.totals?.up ?? z.nodes} up${z.stale ? ", unreachable" : ""}, relays ${z.relays.join(", ") || "none"}`,
    )
    .join("; ");
  return (
    <div class="topology" tabIndex={0}>
      <svg
        viewBox={`0 0 ${WIDTH} ${height}`}
        role="img"
        aria-label={`${u.count(zones.length, "zone")}. ${summary}`}
      >
        {outer.map((d) => (
          <line
            key={d.zone.name}
            class={d.zone.stale ? "link stale" : "link"}
            x1={centre.x}
            y1={centre.y}
            x2={d.x}
            y2={d.y}
          />
        ))}
        {[centre, ...outer].map((d) => (
          <ZoneCircle key={d.zone.name} layout={d} />
        ))}
      </svg>
    </div>
  );
}

function ZoneCircle({ layout: { zone, x, y, r, nodes, showNames } }: { layout: ZoneLayout }) {
  const shown = nodes.slice(0, DOTS_MAX);
  const relays = new Set(zone.relays);
  const dot = Math.max(2.5, Math.min(7, (Math.PI * r) / Math.max(shown.length, 1) / 1.6));
  const ring = r - dot - 6;
  const up = zone.totals?.up ?? zone.nodes;
  return (
    <g class={`zone ${zone.this ? "local" : ""} ${zone.stale ? "stale" : ""}`}>
      <circle cx={x} cy={y} r={r} />
      {shown.map((n, i) => {
        const angle = (i / shown.length) * 2 * Math.PI - Math.PI / 2;
        const [cx, cy] = [x + Math.cos(angle) * ring, y + Math.sin(angle) * ring];
        const relay = relays.has(n.view.name);
        return (
          <g key={n.view.id}>
            <title>
              {n.view.name}, {n.view.state}
              {relay ? ", relay" : ""}
            </title>
            {showNames && (
              <text
                class="node-name"
                x={x + Math.cos(angle) * (r + 12)}
                y={y + Math.sin(angle) * (r + 14) + 4}
                text-anchor={
                  Math.abs(Math.cos(angle)) < 0.2 ? "middle" : Math.cos(angle) > 0 ? "start" : "end"
                }
              >
                {n.view.name}
              </text>
            )}
            <circle
              class={`dot ${dotClass(n, relay)}`}
              cx={cx}
              cy={cy}
              r={relay ? dot + 1.5 : dot}
            />
          </g>
        );
      })}
      <text class="zone-name" x={x} y={y - 4} text-anchor="middle">
        {zone.name}
      </text>
      <text x={x} y={y + 14} text-anchor="middle">
        {u.integer(up)} up{zone.stale ? ", unreachable" : ""}
      </text>
    </g>
  );
}

const isSwitchedOff = ({ view }: Node) => view.state === "off" || view.state === "stopped";

function dotClass(node: Node, isRelay: boolean): string {
  if (node.up) return isRelay ? "relay" : "up";
  return isSwitchedOff(node) ? "off" : "down";
}

/** Counts the nodes that are not up. A zone's summary does not tell down from stopped. */
function countOthers({ name, partial, totals }: ZoneView): string[] {
  if (partial) return totals?.down ? [`${u.integer(totals.down)} down or stopped`] : [];
  const nodes = table.list().filter(({ view }) => view.zone === name);
  return (["down", "stopped", "off"] as const).flatMap((state) => {
    const count = nodes.filter(({ view }) => view.state === state).length;
    return count > 0 ? `${u.integer(count)} ${state}` : [];
  });
}

function Zone({ zone }: { zone: ZoneView }) {
  const t = zone.totals;
  const others = countOthers(zone);
  return (
    <section
      class={`panel zone-card ${zone.stale ? "stale" : ""}`}
      aria-label={`Zone ${zone.name}`}
    >
      <div class="panel-head">
        <h2>{zone.name}</h2>
        <span class="dim">
          {zone.this ? "local zone" : zone.partial ? "only relays and best nodes are listed" : ""}
          {zone.stale ? " unreachable or down" : ""}
        </span>
      </div>
      <p>
        <b>{u.integer(t?.up ?? zone.nodes)}</b> {zone.stale ? "last seen up" : "up"}
        {others.map((text) => `, ${text}`)},{" "}
        {zone.age_seconds == null ? "no data yet" : `updated ${u.age(zone.age_seconds)} ago`},
        period {u.seconds(zone.period_seconds)}
      </p>
      {t && (
        <>
          <p>
            CPU <b>{u.percent(t.cpu_busy)}</b> of {u.integer(t.threads)} CPUs
          </p>
          <Bar level={t.cpu_busy} label={`CPU ${u.percent(t.cpu_busy)} busy`} />
          <p>
            memory <b>{t.mem_total > 0 ? u.percent(1 - t.mem_available / t.mem_total) : u.DASH}</b>{" "}
            of {u.bytes(t.mem_total)}
            {t.gpus > 0 && `, ${u.integer(t.gpus)} GPUs`}
          </p>
        </>
      )}
      {zone.relays.length > 0 && <p class="dim">relays: {zone.relays.join(", ")}</p>}
    </section>
  );
}
