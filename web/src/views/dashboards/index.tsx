// The list of saved dashboards, and the import of a file.

import { useState } from "preact/hooks";

import { control, query, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Get, Post } from "../../api/types";
import { Status } from "../../components";
import { DataTable, secondary, wideOnly, wrapped } from "../../components/data-table";
import { dashboardUrl } from "../../components/panels/saved";
import { navigate, route } from "../../dom";
import * as u from "../../units";
import { SavedDashboard } from "./page";
import "./dashboards.css";

const REFRESH_MS = 10_000;

export function Dashboards() {
  const name = route.value.param;
  return name ? <SavedDashboard key={name} name={name} /> : <List />;
}

function List() {
  const { data, ...status } = useQuery("dashboards", {}, REFRESH_MS);
  return (
    <div class="dashboards">
      <section class="panel" aria-label="Saved dashboards">
        <h1>Saved dashboards</h1>
        <Status {...status} />
        <DataTable
          columns={[wrapped("Dashboard"), secondary("Panels"), wideOnly("Author"), "Saved"]}
          rows={data?.map(({ name, title, panels, author, updated }) => [
            <a href={dashboardUrl(name)}>{title}</a>,
            panels,
            author,
            u.localTime(updated),
          ])}
        />
        <p class="dim">
          {data?.length === 0 && "There are none yet. "}
          {mayAdminister.value ? "To make one, add" : "An administrator can make one by adding"} a
          chart from the <a href="#/explorer">Explorer</a>. Every node has the saved dashboards.
        </p>
      </section>
      {mayAdminister.value && <Import existing={data ?? []} />}
    </div>
  );
}

function Import({ existing }: { existing: Get["dashboards"] }) {
  const [imported, setImported] = useState<Post["dashboards/convert"]>();
  const [name, setName] = useState("");
  const { run, busy, error } = useAction();
  const replaced = existing.find((one) => one.name === name.trim());

  async function read(file: File) {
    setImported(undefined);
    const result = await control("dashboards/convert", { text: await file.text() });
    // Importing a file again replaces its dashboard, and never another.
    const { title } = result.dashboard;
    const earlier = existing.find((one) => one.title === title);
    setName((earlier ?? (await query("dashboards/name", { title }))).name);
    setImported(result);
  }
  async function save() {
    const request = { name: name.trim(), dashboard: imported!.dashboard };
    await control("dashboards/save", { ...request, replaces: replaced?.revision ?? "" });
    navigate(dashboardUrl(request.name));
  }

  return (
    <section class="panel" aria-label="Import">
      <h2>Import</h2>
      <label>
        A JSON file from Grafana or peermon{" "}
        <input
          type="file"
          accept=".json,application/json"
          onChange={({ currentTarget: { files } }) => files?.[0] && run(() => read(files[0]!))}
        />
      </label>
      {imported && (
        <form
          onSubmit={(event) => {
            event.preventDefault();
            void run(save);
          }}
        >
          <ul>
            {imported.unsupported.map(({ problem, places, hides_numbers }) => (
              <li key={problem}>
                <span class="warn">
                  {hides_numbers && "Cannot be shown: "}
                  {problem}
                </span>{" "}
                <span class="dim">({places.join(", ")})</span>
              </li>
            ))}
          </ul>
          <label>
            Name in the URL{" "}
            <input required value={name} onInput={(event) => setName(event.currentTarget.value)} />
          </label>{" "}
          <button type="submit" disabled={busy}>
            {replaced ? "Replace" : "Save"}
          </button>{" "}
          {replaced && <span class="warn">This replaces the dashboard “{replaced.title}”.</span>}
        </form>
      )}
      <Status loading={false} error={error} />
    </section>
  );
}
