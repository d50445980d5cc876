// The views in the navigation bar, in order.

import type { ComponentType } from "preact";
import { Watch } from "./channels";
import { Admin } from "./admin/view";
import { AlertCount, Alerts } from "./alerts/view";
import { Daemon } from "./daemon";
import { Explorer } from "./history/explorer";
import { Network } from "./network";
import { Overview } from "./overview";
import { Placement } from "./placement";
import { Services } from "./services/view";
import { Table } from "./table";
import { Targets } from "./targets";
import { Zones } from "./zones";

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
