// The Alerts view, and its count in the navigation bar.

import { useQuery } from "../../api/endpoints";
import type { StoredEvent } from "../../components/history/api";
import { EventList } from "../../components/history/parts";
import { Active } from "./active";
import { type AlertList, needsAttention } from "./api";
import { Receivers } from "./receivers";
import { Rules } from "./rules";
import { Silences } from "./silences";
import "./alerts.css";

const BADGE_REFRESH_MS = 5_000;
const EVENTS_REFRESH_MS = 30_000;

export function Alerts() {
  const recent = { kind: "alert.", last: 86_400, limit: 50, brief: true };
  const events = useQuery<{ events: StoredEvent[] }>("history/events", recent, EVENTS_REFRESH_MS);
  return (
    <div class="alerts">
      <h1 class="hidden">Alerts</h1>
      <Active />
      <div class="alerts-pair">
        <Silences />
        <Receivers />
      </div>
      <Rules />
      {events.data && <EventList events={events.data.events} />}
    </div>
  );
}

export function AlertCount() {
  const firing = useQuery<AlertList>("alerts", {}, BADGE_REFRESH_MS).data?.alerts.filter(
    needsAttention,
  );
  return firing?.[0] ? (
    <span class={`alert-tag alert-count ${firing[0].severity}`}>{firing.length}</span>
  ) : null;
}
