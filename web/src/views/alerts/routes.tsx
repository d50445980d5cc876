// The route tree, and the routes that an alert with some labels takes.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Status } from "../../components";
import { route, setQuery } from "../../dom";

type Route = Get["alerts/routes"]["routes"][number];

const ROUTES_REFRESH_MS = 10_000;
const INDENT_REM = 1.5;
const UNITS = [
  [86_400, "d"],
  [3_600, "h"],
  [60, "m"],
] as const;

export function Routes() {
  const labels = route.value.query.get("labels") ?? "";
  const { data, ...status } = useQuery(
    "alerts/routes",
    labels ? { labels } : {},
    ROUTES_REFRESH_MS,
  );
  return (
    <>
      <section class="panel" aria-label="Routes">
        <div class="panel-head">
          <h2>Routes</h2>
          <input
            class="alert-route-labels"
            type="search"
            aria-label="Labels of an alert"
            placeholder="Try an alert: severity=critical, team=ops"
            defaultValue={labels}
            onChange={(event) =>
              setQuery(new URLSearchParams({ labels: event.currentTarget.value }))
            }
          />
        </div>
        <Status {...status} />
        {data?.routes.length === 0 && <p class="dim">There is no route. Add a receiver.</p>}
        {data?.labels && <Destination {...data} />}
        <ul>
          {data?.routes.map((one, index) => (
            <Row key={index} route={one} />
          ))}
        </ul>
      </section>
      {!!data?.inhibit_rules.length && (
        <section class="panel" aria-label="Inhibition">
          <h2>Inhibition</h2>
          <ul>
            {data.inhibit_rules.map(({ source_matchers, target_matchers, equal }, index) => (
              <li class="alert-row" key={index}>
                <div class="alert-text">
                  <code>{source_matchers?.join(", ") || "any alert"}</code> mutes{" "}
                  <code>{target_matchers?.join(", ") || "any alert"}</code>
                  {!!equal?.length && ` with the same ${equal.join(", ")}`}
                </div>
              </li>
            ))}
          </ul>
        </section>
      )}
    </>
  );
}

function Destination({ routes, is_dropped }: Get["alerts/routes"]) {
  const taken = routes.filter((one) => one.is_taken);
  const receivers = new Set(taken.flatMap((one) => one.receivers));
  const empty = new Set(taken.flatMap((one) => (one.receivers.length ? [] : one.receiver)));
  return (
    <p class="alert-destination" role="status">
      This alert goes to <b>{[...receivers].join(", ") || "no receiver"}</b>.
      {is_dropped && " Relabelling drops it."}
      {[...empty].map((name) => ` The route to ${name} has no receiver, and discards it.`)}
    </p>
  );
}

function Row({ route }: { route: Route }) {
  const { depth, severity, group_interval, mute_time_intervals, active_time_intervals } = route;
  const conditions = [...route.match, ...(severity === "info" ? [] : [`${severity} or worse`])];
  const details = [
    depth == null ? "its own route" : route.continue && "continues",
    route.group_by.length ? `groups by ${route.group_by.join(", ")}` : "one group",
    `waits ${duration(route.group_wait)}`,
    `then every ${duration(group_interval)}`,
    `repeats after ${duration(route.repeat_interval)}`,
    mute_time_intervals.length && `not during ${mute_time_intervals.join(" or ")}`,
    active_time_intervals.length && `only during ${active_time_intervals.join(" or ")}`,
  ];
  return (
    <li class="alert-row alert-route" aria-current={route.is_taken}>
      <div class="alert-text" style={{ paddingLeft: `${(depth ?? 0) * INDENT_REM}rem` }}>
        <code>{conditions.join(", ") || (depth ? "any" : "all alerts")}</code> →{" "}
        <b>{route.receiver}</b> {route.receivers.length === 0 && <span class="dim">discards</span>}
        <p class="dim">{details.filter(Boolean).join(" · ")}</p>
      </div>
      {route.muted && <span class="alert-tag warning">muted</span>}
    </li>
  );
}

function duration(seconds: number): string {
  const [size, unit] = UNITS.find(([size]) => seconds > 0 && seconds % size === 0) ?? [1, "s"];
  return `${seconds / size}${unit}`;
}
