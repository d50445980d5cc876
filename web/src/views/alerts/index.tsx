// The Alerts view, and its count in the navigation bar.

import { useQuery } from "../../api/endpoints";
import { firing } from "../../cluster/alerts";
import { SignInHint } from "../../components";
import { EventList } from "../../components/history/parts";
import { Active } from "./active";
import { Receivers } from "./receivers";
import { Rules } from "./rules";
import { Silences } from "./silences";
import "./alerts.css";

const EVENTS_REFRESH_MS = 30_000;

export function Alerts() {
  const recent = { kind: "alert.", last: 86_400, limit: 50, brief: true };
  const events = useQuery("history/events", recent, EVENTS_REFRESH_MS);
  return (
    <div class="alerts">
      <h1 class="hidden">Alerts</h1>
      <SignInHint to="change rules, receivers or silences" needs="admin" />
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
  const { alerts } = firing.value;
  return alerts?.[0] ? (
    <span class={`alert-tag alert-count ${alerts[0].severity}`}>{alerts.length}</span>
  ) : null;
}
