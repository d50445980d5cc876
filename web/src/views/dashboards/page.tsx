// One saved dashboard, and the controls that add, move and remove its panels.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { ApiError } from "../../api/client";
import { control, query, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Get } from "../../api/types";
import { Empty, Prose, Status } from "../../components";
import { DashboardView, type Editor } from "../../components/panels/dashboard";
import type { Scope } from "../../components/panels/load";
import { dashboardUrl } from "../../components/panels/saved";
import type { Dashboard } from "../../components/panels/types";
import { download, navigate } from "../../dom";
import * as u from "../../units";
import { PanelEditor } from "./panel-editor";
import { NEW_PANEL } from "./panel-edits";

/** A wall display picks up changes, and a dashboard that is still on its way to this node. */
const REFRESH_MS = 15_000;

/** Unsaved changes, and the revision that they started from. */
interface Draft {
  dashboard: Dashboard;
  replaces: string;
}

/** A save found that someone else had changed or removed the `current` dashboard. */
interface Conflict {
  current: Get["dashboards"][number] | undefined;
}

/** The drafts by dashboard name. They outlive their page, so that leaving it loses nothing. */
const drafts = signal(new Map<string, Draft>());
addEventListener("beforeunload", (event) => {
  if (drafts.peek().size > 0) event.preventDefault();
});

export function SavedDashboard({ name }: { name: string }) {
  const { data, error, reload } = useQuery("dashboards/get", { name }, REFRESH_MS);
  const draft = drafts.value.get(name);
  const [conflict, setConflict] = useState<Conflict>();
  const [wasSaved, setWasSaved] = useState(false);
  function setDraft(next: Draft | null) {
    if (!next) setConflict(undefined);
    setWasSaved(false);
    const changed = new Map(drafts.value);
    if (next) changed.set(name, next);
    else changed.delete(name);
    drafts.value = changed;
  }
  const action = useAction();
  /** The panel in the editor. Its index is past the end of the row if it is new. */
  const [open, setOpen] = useState<{ row: number; index: number; scope: Scope }>();
  useEffect(() => {
    if (data) document.title = `${data.title}, peermon`;
  }, [data?.title]);

  const dashboard = draft?.dashboard ?? data?.dashboard;
  if (!dashboard && !error) return <Status loading error={error} />;
  if (!dashboard)
    return (
      <Empty title="Cannot show this dashboard">
        <Status loading={false} error={error} />
        <a href="#/saved">Show all dashboards</a>
      </Empty>
    );

  const change = (edit: (dashboard: Dashboard) => void) => {
    const dashboard = structuredClone(draft!.dashboard);
    edit(dashboard);
    setDraft({ ...draft!, dashboard });
  };
  /** Saves the draft under `target`, if that still has the revision `replaces`. */
  async function save(target: string, dashboard: Dashboard, replaces: string) {
    try {
      await control("dashboards/save", { name: target, dashboard, replaces });
    } catch (failure) {
      if (failure instanceof ApiError && failure.status === 409) {
        const all = await query("dashboards");
        const current = all.find((one) => one.name === name);
        if (current?.revision !== draft!.replaces) return setConflict({ current });
      }
      throw failure;
    }
    setDraft(null);
    setWasSaved(true);
    if (target === name) reload();
    else navigate(dashboardUrl(target));
  }
  const saveDraft = (replaces: string) => action.run(() => save(name, draft!.dashboard, replaces));
  async function saveCopy() {
    const title = `${draft!.dashboard.title} (copy)`;
    const copy = await query("dashboards/name", { title });
    await save(copy.name, { ...draft!.dashboard, title }, "");
  }
  async function remove() {
    if (!confirm(`Remove the dashboard ${name} from every node?`)) return;
    await control("dashboards/remove", { name });
    setDraft(null);
    navigate("#/saved");
  }

  const exportButton = (
    <button
      type="button"
      class={conflict ? "" : "wide-only"}
      onClick={() => download(`${name}.json`, `${JSON.stringify(dashboard, null, 2)}\n`)}
    >
      Export
    </button>
  );
  const controls = draft ? (
    <>
      <input
        aria-label="Dashboard title"
        value={draft.dashboard.title}
        onInput={({ currentTarget: { value } }) =>
          change((d) => Object.assign(d, { title: value }))
        }
      />
      <button
        type="button"
        class="primary"
        disabled={action.busy}
        onClick={() => saveDraft(draft.replaces)}
      >
        Save
      </button>
      <button
        type="button"
        onClick={() => {
          setDraft(null);
          reload();
        }}
      >
        Cancel
      </button>
      {!conflict && exportButton}
      <button type="button" onClick={() => action.run(remove)}>
        Remove dashboard
      </button>
      <Status loading={false} error={action.error} />
    </>
  ) : (
    <>
      <h1 title={`Saved by ${data!.author}`}>{data!.title}</h1>
      {mayAdminister.value && (
        <button
          type="button"
          onClick={() => setDraft({ dashboard: withRow(dashboard), replaces: data!.revision })}
        >
          Edit
        </button>
      )}
      {exportButton}
      {wasSaved && (
        <span class="ok" role="status">
          Saved.
        </span>
      )}
    </>
  );
  const editor: Editor = {
    heading: (row, index, scope) => (
      <PanelTools
        title={dashboard.rows[row]!.panels[index]!.title}
        edit={() => setOpen({ row, index, scope })}
        move={(direction) => change((d) => move(d, row, index, direction))}
        remove={() => change((d) => d.rows[row]!.panels.splice(index, 1))}
      />
    ),
    footer: (row, scope) => (
      <button
        type="button"
        class="add-panel"
        onClick={() => setOpen({ row, index: dashboard.rows[row]!.panels.length, scope })}
      >
        + Add panel
      </button>
    ),
  };
  return (
    <div class={draft ? "editing" : ""}>
      {draft && conflict && (
        <div class="panel save-conflict" role="alert">
          <p class="warn">
            Nothing was saved, because{" "}
            {conflict.current
              ? `${conflict.current.author} changed this dashboard at ${u.localTime(conflict.current.updated)}.`
              : "someone has removed this dashboard."}
          </p>
          <button type="button" disabled={action.busy} onClick={() => action.run(saveCopy)}>
            Save as a copy
          </button>
          <button
            type="button"
            disabled={action.busy}
            onClick={() => saveDraft(conflict.current?.revision ?? "")}
          >
            {conflict.current ? "Replace their version" : "Restore it"}
          </button>
          {exportButton}
        </div>
      )}
      <DashboardView
        dashboard={dashboard}
        controls={controls}
        editor={draft ? editor : undefined}
      />
      {draft && open && (
        <PanelEditor
          panel={dashboard.rows[open.row]!.panels[open.index] ?? NEW_PANEL}
          scope={open.scope}
          onApply={(panel) => change((d) => d.rows[open.row]!.panels.splice(open.index, 1, panel))}
          onClose={() => setOpen(undefined)}
        />
      )}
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

/** Gives an empty dashboard a row to add panels to. */
const withRow = (dashboard: Dashboard): Dashboard =>
  dashboard.rows.length ? dashboard : { ...dashboard, rows: [{ panels: [] }] };

function PanelTools(props: {
  title: string;
  edit: () => void;
  move: (direction: -1 | 1) => void;
  remove: () => void;
}) {
  const buttons: [string, string, () => void][] = [
    ["Edit panel", "Edit panel", props.edit],
    ["Move earlier", "←", () => props.move(-1)],
    ["Move later", "→", () => props.move(1)],
    ["Remove panel", "✕", props.remove],
  ];
  return (
    <div class="panel-tools">
      <span class="chart-title">{props.title}</span>
      {buttons.map(([label, text, onClick]) => (
        <button key={label} type="button" aria-label={label} title={label} onClick={onClick}>
          {text}
        </button>
      ))}
    </div>
  );
}
