// The views in the navigation bar, in order.

import type { ComponentType } from "preact";
import { Watch } from "../views/watch";
import { Admin } from "../views/admin";
import { AlertCount, Alerts } from "../views/alerts";
import { Daemon } from "../views/daemon";
import { Explorer } from "../views/explorer";
import { Network } from "../views/network";
import { Overview } from "../views/overview";
import { Placement } from "../views/placement";
import { Services } from "../views/services";
import { Table } from "../views/nodes";
import { Targets } from "../views/targets";
import { Zones } from "../views/zones";

export interface View {
  /** The first part of the URL fragment. */
  path: string;
  title: string;
  /** The keyboard shortcut. */
  key: string;
  component: ComponentType;
  /** Shown after the title. */
  badge?: ComponentType;
}

export const VIEWS: View[] = [
  { path: "overview", title: "Overview", key: "o", component: Overview },
  { path: "nodes", title: "Nodes", key: "n", component: Table },
  { path: "targets", title: "Targets", key: "r", component: Targets },
  { path: "explorer", title: "Explorer", key: "e", component: Explorer },
  { path: "watch", title: "Watch", key: "l", component: Watch },
  { path: "alerts", title: "Alerts", key: "a", component: Alerts, badge: AlertCount },
  { path: "network", title: "Network", key: "p", component: Network },
  { path: "services", title: "Services", key: "s", component: Services },
  { path: "which", title: "Which machine?", key: "w", component: Placement },
  { path: "zones", title: "Zones", key: "z", component: Zones },
  { path: "daemon", title: "Daemon", key: "d", component: Daemon },
  { path: "admin", title: "Admin", key: "m", component: Admin },
];
