// The Alerts view, and its count in the navigation bar.

import type { ComponentType } from "preact";
import { useQuery } from "../../api/endpoints";
import { firing } from "../../cluster/alerts";
import { SignInHint, Status } from "../../components";
import { EventList } from "../../components/history/parts";
import { route } from "../../dom";
import { Active } from "./active";
import { Receivers } from "./receivers";
import { Routes } from "./routes";
import { Rules } from "./rules";
import { Silences } from "./silences";
import { Why } from "./why";
import "./alerts.css";

const EVENTS_REFRESH_MS = 30_000;

/** By the part of the URL after the view. */
const TABS: Record<string, { title: string; content: ComponentType }> = {
  "": { title: "Current", content: Active },
  silences: { title: "Silences", content: Silences },
  rules: { title: "Rules", content: Rules },
  routes: { title: "Routes", content: Routes },
  receivers: { title: "Receivers", content: Receivers },
  history: { title: "History", content: History },
  why: { title: "Why", content: Why },
};

export function Alerts() {
  const { param } = route.value;
  const current = Object.hasOwn(TABS, param) ? param : "";
  const Content = TABS[current]!.content;
  return (
    <div class="alerts">
      <div class="alerts-head">
        <h1>Alerts</h1>
        <nav aria-label="Tabs">
          {Object.entries(TABS).map(([path, { title }]) => (
            <a
              key={path}
              href={`#/alerts/${path}`}
              aria-current={path === current ? "page" : undefined}
            >
              {title}
            </a>
          ))}
        </nav>
        <SignInHint to="make changes" needs="admin" />
      </div>
      <Content />
    </div>
  );
}

function History() {
  const recent = { kind: "alert.", last: 86_400, limit: 50, brief: true };
  const { data, ...status } = useQuery("history/events", recent, EVENTS_REFRESH_MS);
  return data ? <EventList events={data.events} /> : <Status {...status} />;
}

export function AlertCount() {
  const { alerts } = firing.value;
  return alerts?.[0] ? (
    <span class={`alert-tag alert-count ${alerts[0].severity}`}>{alerts.length}</span>
  ) : null;
}
