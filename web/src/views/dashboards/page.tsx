// One saved dashboard, and the controls that rename, reorder and resize its panels.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Empty, Prose, Status } from "../../components";
import { DEFAULT_HEIGHT, DEFAULT_WIDTH, PANEL_TYPES } from "../../components/panels";
import { DashboardView } from "../../components/panels/dashboard";
import type { Dashboard, Panel, PanelType } from "../../components/panels/types";
import { download, navigate } from "../../dom";

/** A wall display picks up changes, and a dashboard that is still on its way to this node. */
const REFRESH_MS = 15_000;
const WIDTHS = [2, 3, 4, 6, 8, 12, 16, 18, 24];
const HEIGHTS = [2, 3, 4, 5, 7, 9, 12, 16, 24];

/** Unsaved changes, and the revision that they started from. */
interface Draft {
  dashboard: Dashboard;
  replaces: string;
}

/** The drafts by dashboard name. They outlive their page, so that leaving it loses nothing. */
const drafts = signal(new Map<string, Draft>());
addEventListener("beforeunload", (event) => {
  if (drafts.peek().size > 0) event.preventDefault();
});

export function SavedDashboard({ name }: { name: string }) {
  const { data, error, reload } = useQuery("dashboards/get", { name }, REFRESH_MS);
  const draft = drafts.value.get(name);
  function setDraft(next: Draft | null) {
    const changed = new Map(drafts.value);
    if (next) changed.set(name, next);
    else changed.delete(name);
    drafts.value = changed;
  }
  const action = useAction();
  useEffect(() => {
    if (data) document.title = `${data.title}, peermon`;
  }, [data?.title]);

  if (!data && !error) return <Status loading error={error} />;
  if (!data)
    return (
      <Empty title="Cannot show this dashboard">
        <Status loading={false} error={error} />
        <a href="#/dashboards">Show all dashboards</a>
      </Empty>
    );

  const change = (edit: (dashboard: Dashboard) => void) => {
    const dashboard = structuredClone(draft!.dashboard);
    edit(dashboard);
    setDraft({ ...draft!, dashboard });
  };
  async function save() {
    await control("dashboards/save", { name, ...draft });
    setDraft(null);
    reload();
  }
  async function remove() {
    if (!confirm(`Remove the dashboard ${name} from every node?`)) return;
    await control("dashboards/remove", { name });
    setDraft(null);
    navigate("#/dashboards");
  }

  const controls = draft ? (
    <>
      <input
        aria-label="Dashboard title"
        value={draft.dashboard.title}
        onInput={({ currentTarget: { value } }) =>
          change((d) => Object.assign(d, { title: value }))
        }
      />
      <button type="button" disabled={action.busy} onClick={() => action.run(save)}>
        Save
      </button>
      <button type="button" onClick={() => setDraft(null)}>
        Cancel
      </button>
      <button type="button" onClick={() => action.run(remove)}>
        Remove dashboard
      </button>
      <Status loading={false} error={action.error} />
    </>
  ) : (
    <>
      <h1 title={`Saved by ${data.author}`}>{data.title}</h1>
      {mayAdminister.value && (
        <button
          type="button"
          onClick={() => setDraft({ dashboard: data.dashboard, replaces: data.revision })}
        >
          Edit
        </button>
      )}
      <button
        type="button"
        class="wide-only"
        onClick={() => download(`${name}.json`, `${JSON.stringify(data.dashboard, null, 2)}\n`)}
      >
        Export
      </button>
    </>
  );
  const editor = (row: number, index: number) => (
    <PanelEditor
      panel={draft!.dashboard.rows[row]!.panels[index]!}
      update={(fields) => change((d) => Object.assign(d.rows[row]!.panels[index]!, fields))}
      move={(direction) => change((d) => move(d, row, index, direction))}
      remove={() => change((d) => d.rows[row]!.panels.splice(index, 1))}
    />
  );
  const dashboard = draft?.dashboard ?? data.dashboard;
  return (
    <div class={draft ? "editing" : ""}>
      <DashboardView
        dashboard={dashboard}
        controls={controls}
        editor={draft ? editor : undefined}
      />
      {dashboard.description && (
        <p class="dim dashboard-description">
          <Prose text={dashboard.description} />
        </p>
      )}
    </div>
  );
}

/** Moves a panel by one place. Past the end of its row, it joins the next row. */
function move({ rows }: Dashboard, row: number, index: number, direction: -1 | 1) {
  const { panels } = rows[row]!;
  const neighbour = rows[row + direction]?.panels;
  if (panels[index + direction]) panels.splice(index + direction, 0, ...panels.splice(index, 1));
  else neighbour?.splice(direction > 0 ? 0 : neighbour.length, 0, ...panels.splice(index, 1));
}

function PanelEditor(props: {
  panel: Panel;
  update: (fields: Partial<Panel>) => void;
  move: (direction: -1 | 1) => void;
  remove: () => void;
}) {
  const { panel, update, move } = props;
  const width = panel.width ?? DEFAULT_WIDTH;
  const height = panel.height ?? DEFAULT_HEIGHT;
  const below = (sizes: number[], size: number) => sizes.findLast((s) => s < size) ?? size;
  const above = (sizes: number[], size: number) => sizes.find((s) => s > size) ?? size;
  const buttons: [string, string, () => void][] = [
    ["Move earlier", "←", () => move(-1)],
    ["Move later", "→", () => move(1)],
    ["Narrower", "↔−", () => update({ width: below(WIDTHS, width) })],
    ["Wider", "↔+", () => update({ width: above(WIDTHS, width) })],
    ["Shorter", "↕−", () => update({ height: below(HEIGHTS, height) })],
    ["Taller", "↕+", () => update({ height: above(HEIGHTS, height) })],
    ["Remove panel", "✕", props.remove],
  ];
  return (
    <div class="panel-editor">
      <input
        aria-label="Panel title"
        value={panel.title}
        onInput={(event) => update({ title: event.currentTarget.value })}
      />
      <select
        aria-label="Panel type"
        value={panel.type}
        onChange={(event) => update({ type: event.currentTarget.value as PanelType })}
      >
        {Object.entries(PANEL_TYPES).map(([type, { title }]) => (
          <option key={type} value={type}>
            {title}
          </option>
        ))}
      </select>
      {buttons.map(([label, symbol, onClick]) => (
        <button key={label} type="button" aria-label={label} title={label} onClick={onClick}>
          {symbol}
        </button>
      ))}
    </div>
  );
}
