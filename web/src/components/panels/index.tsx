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
import { cssColour, isEmpty } from "./lines";
import { type Loaded, type Scope, usePanelData } from "./load";
import { Markers } from "./markers";
import { TableView } from "./table";
import { Text } from "./text";
import { TimeSeries } from "./timeseries";
import type { Panel, PanelType, Range, Shown, ViewProps } from "./types";
import { Bars, Gauge, Stat } from "./values";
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
  table: { title: "Table", view: TableView },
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

  const loaded = usePanelData(panel, scope, visible && runsQueries(panel));
  const title = expandText(panel.title, scope.bindings);
  const hidden = props.hideEmpty && loaded.frame && isEmpty(loaded.frame);
  const warnings = useOwnWarnings(title, hidden ? [] : loaded.warnings, visible);
  const text = panel.text && expandText(panel.text, scope.bindings);

  return (
    <PanelBox
      elementRef={element}
      panel={{ ...panel, title, text }}
      loaded={{ ...loaded, warnings }}
      sharedWarnings={loaded.warnings.filter((text) => !warnings.includes(text))}
      hidden={hidden}
    >
      {props.children}
    </PanelBox>
  );
}

const runsQueries = ({ text, unsupported }: Panel) => text == null && !unsupported?.length;

function stateOf(panel: Panel, { frame, error, isOutdated }: Loaded) {
  if (panel.unsupported?.length) return "unsupported";
  if (panel.text != null) return "text";
  if (error) return "failed";
  if (!frame || isOutdated) return "loading";
  return isEmpty(frame) ? "empty" : "drawn";
}

/** Draws a panel from data that is already loaded. It belongs in a `.panel-grid`. */
export function PanelBox(props: {
  panel: Panel;
  loaded: Loaded;
  /** Further warnings, which the page spells out. The panel shows only the symbol for them. */
  sharedWarnings?: string[];
  hidden?: boolean;
  elementRef?: { current: HTMLElement | null };
  children?: ComponentChildren;
}) {
  const { panel } = props;
  const { frame, error, rangeLabel, ended } = props.loaded;
  const own = [...props.loaded.warnings, ...(panel.notes ?? []).map(sentence)];
  const warnings = [...own, ...(props.sharedWarnings ?? [])];
  const type = panel.type ?? "timeseries";
  const View = PANEL_TYPES[type].view;
  const width = panel.width ?? DEFAULT_WIDTH;
  const height = panel.height ?? DEFAULT_HEIGHT;
  const isSmall = width <= SMALL_WIDTH_MAX && ["stat", "gauge", "bars"].includes(type);
  const state = stateOf(panel, props.loaded);
  const hasView = ["drawn", "loading"].includes(state) && frame && !isEmpty(frame);
  return (
    <figure
      ref={props.elementRef}
      class={`chart chart-${type}${isSmall ? " chart-small" : ""}`}
      style={{ "--width": width, "--height": height }}
      data-state={state}
      data-stale={props.loaded.isStale}
      aria-busy={state === "loading"}
      hidden={props.hidden}
      aria-label={panel.title}
    >
      <figcaption>
        {props.children || (
          <span class="chart-title" title={panel.description || panel.title}>
            {panel.title}
          </span>
        )}
        {rangeLabel && <small class="chart-range dim">{rangeLabel}</small>}
        {warnings.length > 0 && (
          <Warnings
            warnings={warnings}
            hasRoom={own.length > 0 && height >= WARNING_LINE_HEIGHT_MIN}
          />
        )}
      </figcaption>
      {error && (
        <pre class="chart-message severe" tabIndex={0}>
          <Prose text={error} />
        </pre>
      )}
      {state === "unsupported" && (
        <p class="chart-message chart-reason" tabIndex={0}>
          <b class="warn">Cannot be shown:</b> {panel.unsupported!.join("; ")}.
        </p>
      )}
      {state === "text" && <Text markdown={panel.text!} />}
      {state === "empty" && <NoData placeholder={frame!.placeholder} />}
      {hasView && <View panel={panel} frame={frame} />}
      {ended && (
        <small class="chart-ended dim" title={`No data after ${localTime(ended.time)}`}>
          Was {ended.text}, {age(daemonTime() - ended.time)} ago
        </small>
      )}
    </figure>
  );
}

const sentence = (text: string) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

/** The author of an imported panel can choose what an empty result means, such as "Down". */
function NoData({ placeholder }: { placeholder: Shown | undefined }) {
  const colour = cssColour(placeholder?.colour);
  return (
    <p class="chart-message dim" title="No data">
      {colour && <i class="swatch" style={{ backgroundColor: colour }} />}{" "}
      {placeholder?.text ?? "No data"}
    </p>
  );
}
