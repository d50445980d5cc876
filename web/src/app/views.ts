// The sections of the navigation bar and their views, in order.

import type { ComponentType } from "preact";
import { Admin } from "../views/admin";
import { AlertCount, Alerts } from "../views/alerts";
import { Compare } from "../views/compare";
import { Daemon } from "../views/daemon";
import { Dashboards } from "../views/dashboards";
import { ClusterPage, GpuPage, StoragePage, SwitchPage } from "../views/dashboards/built-in";
import { Explorer } from "../views/explorer";
import { Jobs } from "../views/jobs";
import { Network } from "../views/network";
import { Table } from "../views/nodes";
import { Overview } from "../views/overview";
import { Placement } from "../views/placement";
import { Services } from "../views/services";
import { Targets } from "../views/targets";
import { Watch } from "../views/watch";
import { Workloads } from "../views/workloads";
import { Zones } from "../views/zones";

export interface View {
  /** The first part of the URL fragment. */
  path: string;
  title: string;
  /** The keyboard shortcut. */
  key: string;
  component: ComponentType;
}

export interface Section {
  title: string;
  /** The section's link opens the first view. */
  views: View[];
  /** Shown after the title. */
  badge?: ComponentType;
}

export const SECTIONS: Section[] = [
  single({ path: "overview", title: "Overview", key: "o", component: Overview }),
  {
    title: "Nodes",
    views: [
      { path: "nodes", title: "All nodes", key: "n", component: Table },
      { path: "which", title: "Which machine?", key: "w", component: Placement },
      { path: "compare", title: "Compare", key: "x", component: Compare },
    ],
  },
  {
    title: "Jobs & GPUs",
    views: [
      { path: "jobs", title: "Jobs", key: "i", component: Jobs },
      { path: "gpus", title: "GPUs", key: "g", component: GpuPage },
      { path: "workloads", title: "Workloads", key: "u", component: Workloads },
    ],
  },
  {
    title: "Dashboards",
    views: [
      { path: "dashboards", title: "Cluster", key: "c", component: ClusterPage },
      { path: "storage", title: "Storage", key: "f", component: StoragePage },
      { path: "switches", title: "Switches", key: "h", component: SwitchPage },
      { path: "saved", title: "Saved", key: "b", component: Dashboards },
    ],
  },
  {
    title: "Explorer",
    views: [
      { path: "explorer", title: "History", key: "e", component: Explorer },
      { path: "watch", title: "Watch", key: "l", component: Watch },
    ],
  },
  single({ path: "alerts", title: "Alerts", key: "a", component: Alerts }, AlertCount),
  {
    title: "Network",
    views: [
      { path: "network", title: "Paths", key: "p", component: Network },
      { path: "zones", title: "Zones", key: "z", component: Zones },
    ],
  },
  single({ path: "targets", title: "Targets", key: "r", component: Targets }),
  single({ path: "services", title: "Services", key: "s", component: Services }),
  {
    title: "Administration",
    views: [
      { path: "admin", title: "Cluster", key: "m", component: Admin },
      { path: "daemon", title: "Daemon", key: "d", component: Daemon },
    ],
  },
];

export const VIEWS = SECTIONS.flatMap((section) => section.views);

/** Returns the view that a route shows. `#/dashboards/NAME` is a saved dashboard. */
export function viewOf({ view, param }: { view: string; param: string }): View | undefined {
  const listed = view === "dashboards" && param ? "saved" : view;
  return VIEWS.find(({ path }) => path === listed);
}

/** Returns the section that contains a view. The page of a node belongs to Nodes. */
export function sectionOf(path: string): Section | undefined {
  const listed = path === "node" ? "nodes" : path;
  return SECTIONS.find(({ views }) => views.some((view) => view.path === listed));
}

/** Returns the title of a view, preceded by that of its section if they differ. */
export function fullTitle({ path, title }: View): string {
  const section = sectionOf(path)!.title;
  return section === title ? title : `${section}: ${title}`;
}

function single(view: View, badge?: ComponentType): Section {
  return { title: view.title, views: [view], badge };
}
