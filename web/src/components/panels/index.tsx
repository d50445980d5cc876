// Panels: the charts and values of dashboards and of the built-in pages.
//
// A page describes its panels in the dashboard format and passes them to `PanelGrid`.

import type { ComponentChildren, ComponentType } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { daemonTime } from "../../api/client";
import { age, localTime } from "../../units";
import { Prose } from "..";
import { useEvents } from "../history/api";
import { Group, newGroup } from "./group";
import { HeatMap } from "./heatmap";
import { type Loaded, type Scope, usePanelData } from "./load";
import { Markers } from "./markers";
import { TimeSeries } from "./timeseries";
import type { Panel, PanelType, Range, ViewProps } from "./types";
import { Bars, Gauge, Stat, Table } from "./values";
import { bind, expandText } from "./variables";
import { GroupWarnings, useOwnWarnings, Warnings } from "./warnings";
import "./panels.css";

export type { Dashboard, Panel, Range, Row } from "./types";

export const DEFAULT_WIDTH = 12;
export const DEFAULT_HEIGHT = 7;
/** On a phone, two panels up to this width share a line if they are not charts. */
const SMALL_WIDTH_MAX = 6;
/** A lower panel has room only for the symbol of a warning. */
const WARNING_LINE_HEIGHT_MIN = 4;

export const PANEL_TYPES: Record<PanelType, { title: string; view: ComponentType<ViewProps> }> = {
  timeseries: { title: "Time series", view: TimeSeries },
  heatmap: { title: "Heat map", view: HeatMap },
  stat: { title: "Single value", view: Stat },
  gauge: { title: "Gauge", view: Gauge },
  bars: { title: "Bars", view: Bars },
  table: { title: "Table", view: Table },
};

/** Draws panels in a grid of 24 columns. */
export function PanelGrid(
  props: {
    panels: Panel[];
    range: Range;
    /** The values of `$name` in queries and titles. They are escaped for PromQL strings. */
    variables?: Record<string, string>;
    /** Leaves out the panels that have no data. */
    hideEmpty?: boolean;
  } & Pick<Scope, "nodes" | "gossipOf">,
) {
  const { panels, range, nodes, gossipOf, hideEmpty } = props;
  const scope = { range, nodes, gossipOf, bindings: bind(props.variables ?? {}) };
  return (
    <PanelGroup>
      <div class="panel-grid">
        {panels.map((panel) => (
          <LivePanel key={panel.title} panel={panel} scope={scope} hideEmpty={hideEmpty} />
        ))}
      </div>
      {hideEmpty && <p class="dim no-charts">There are no samples to chart in this period.</p>}
    </PanelGroup>
  );
}

/** Gives the `LivePanel`s inside it one time axis, and shows their common warnings above them. */
export function PanelGroup({ children }: { children: ComponentChildren }) {
  const [group] = useState(newGroup);
  return (
    <Group.Provider value={group}>
      <GroupWarnings />
      {children}
    </Group.Provider>
  );
}

/** Marks the events of `nodes`, or of all nodes, on the charts inside it. */
export function WithMarkers(props: { nodes?: string; range: Range; children: ComponentChildren }) {
  const { events } = useEvents(props.nodes ?? null, props.range);
  return <Markers.Provider value={events}>{props.children}</Markers.Provider>;
}

/** A panel that runs its queries while it is on screen. `children` replace its heading. */
export function LivePanel(props: {
  panel: Panel;
  scope: Scope;
  hideEmpty?: boolean;
  children?: ComponentChildren;
}) {
  const { panel, scope } = props;
  const element = useRef<HTMLElement>(null);
  const [visible, setVisible] = useState(false);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) => {
      const { isIntersecting, target } = entries.at(-1)!;
      // A panel that is hidden for lack of data must notice when some arrives.
      setVisible(isIntersecting || (target as HTMLElement).hidden === true);
    });
    observer.observe(element.current!);
    return () => observer.disconnect();
  }, []);

  const loaded = usePanelData(panel, scope, visible);
  const title = expandText(panel.title, scope.bindings);
  const hidden = props.hideEmpty && loaded.frame?.lines.length === 0;
  const warnings = useOwnWarnings(title, hidden ? [] : loaded.warnings, visible);

  return (
    <PanelBox
      elementRef={element}
      panel={{ ...panel, title }}
      loaded={{ ...loaded, warnings }}
      hidden={hidden}
    >
      {props.children}
    </PanelBox>
  );
}

/** Draws a panel from data that is already loaded. It belongs in a `.panel-grid`. */
export function PanelBox(props: {
  panel: Panel;
  loaded: Loaded;
  hidden?: boolean;
  elementRef?: { current: HTMLElement | null };
  children?: ComponentChildren;
}) {
  const { panel } = props;
  const { frame, error, warnings, endedAt } = props.loaded;
  const type = panel.type ?? "timeseries";
  const View = PANEL_TYPES[type].view;
  const width = panel.width ?? DEFAULT_WIDTH;
  const height = panel.height ?? DEFAULT_HEIGHT;
  const isSmall = width <= SMALL_WIDTH_MAX && ["stat", "gauge", "bars"].includes(type);
  const state = error ? "failed" : !frame ? "loading" : frame.lines.length ? "drawn" : "empty";
  return (
    <figure
      ref={props.elementRef}
      class={`chart chart-${type}${isSmall ? " chart-small" : ""}`}
      style={{ "--width": width, "--height": height }}
      data-state={state}
      hidden={props.hidden}
      aria-label={panel.title}
    >
      <figcaption>
        {props.children || (
          <span class="chart-title" title={panel.description || panel.title}>
            {panel.title}
          </span>
        )}
        {warnings.length > 0 && (
          <Warnings warnings={warnings} hasRoom={height >= WARNING_LINE_HEIGHT_MIN} />
        )}
      </figcaption>
      {error && (
        <pre class="chart-message severe" tabIndex={0}>
          <Prose text={error} />
        </pre>
      )}
      {state === "empty" && <p class="chart-message dim">No data</p>}
      {state === "drawn" && <View panel={panel} frame={frame!} />}
      {endedAt && (
        <small class="chart-ended warn" title={`No data after ${localTime(endedAt)}`}>
          {age(daemonTime() - endedAt)} ago
        </small>
      )}
    </figure>
  );
}
