// Adds the Explorer's chart to a saved dashboard.

import { useState } from "preact/hooks";
import { control, query, useAction, useQuery } from "../../api/endpoints";
import { Status } from "../../components";
import type { Panel } from "../../components/panels";
import { dashboardUrl } from "../../components/panels/saved";
import { persisted } from "../../dom";

/** The name of the dashboard that got the previous chart, or empty for a new one. */
const chosen = persisted("explorer.dashboard", "");

export function AddToDashboard({ panel }: { panel: Panel }) {
  const { data: dashboards = [], reload } = useQuery("dashboards");
  const [title, setTitle] = useState(panel.title);
  const [newTitle, setNewTitle] = useState("");
  const [added, setAdded] = useState<{ name: string; title: string }>();
  const { run, busy, error } = useAction();
  const existing = dashboards.find(({ name }) => name === chosen.value)?.name;

  async function add() {
    setAdded(undefined);
    const saved = existing ? await query("dashboards/get", { name: existing }) : null;
    const dashboard = saved?.dashboard ?? { title: newTitle.trim(), rows: [] };
    const last = dashboard.rows.at(-1);
    if (last && !last.collapsed && !last.repeat) last.panels.push({ ...panel, title });
    else dashboard.rows.push({ panels: [{ ...panel, title }] });

    const name = existing ?? (await query("dashboards/name", { title: newTitle })).name;
    setAdded(
      await control("dashboards/save", { name, dashboard, replaces: saved?.revision ?? "" }),
    );
    chosen.value = name;
    reload();
  }

  return (
    <form
      class="panel explorer-add"
      aria-label="Add to a dashboard"
      onSubmit={(event) => {
        event.preventDefault();
        void run(add);
      }}
    >
      <label>
        Panel title <input value={title} onInput={(event) => setTitle(event.currentTarget.value)} />
      </label>
      <select
        aria-label="Dashboard"
        value={existing ?? ""}
        onChange={(event) => {
          chosen.value = event.currentTarget.value;
        }}
      >
        <option value="">New dashboard</option>
        {dashboards.map(({ name, title }) => (
          <option key={name} value={name}>
            {title}
          </option>
        ))}
      </select>
      {!existing && (
        <input
          required
          aria-label="Dashboard title"
          placeholder="Dashboard title"
          value={newTitle}
          onInput={(event) => setNewTitle(event.currentTarget.value)}
        />
      )}
      <button type="submit" disabled={busy}>
        Add to dashboard
      </button>
      <p role="status">
        {added && (
          <>
            Added to <a href={dashboardUrl(added.name)}>{added.title}</a>
            {panel.nodes && `, for ${panel.nodes} only`}.
          </>
        )}
      </p>
      <Status loading={false} error={error} />
    </form>
  );
}
