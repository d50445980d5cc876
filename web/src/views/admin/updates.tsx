// The panel for the versions of the nodes and the latest rollout.

import { control, useQuery } from "../../api/endpoints";
import { DASH } from "../../units";
import { Action, distance, Form, Panel, useChanges } from "./panel";

const REFRESH_MS = 2_000;
const STATE_CLASSES: Record<string, string> = {
  installing: "warn",
  testing: "warn",
  done: "ok",
  failed: "state-down",
};

export function Updates() {
  const { data, error, reload } = useQuery("updates", {}, REFRESH_MS);
  const enabled = data?.nodes.some(({ state }) => state !== "disabled");
  const list = {
    items: data && (enabled ? data.nodes : []),
    locked: false,
    loadError: error,
    ...useChanges(reload),
  };
  const rollout = data?.rollout;

  return (
    <Panel
      title="Updates"
      list={list}
      empty="Off. To enable them, add a minisign public key to update.keys on each node."
      columns={["Node", "Version", "Batch", "State"]}
      row={({ node, version, batch, state, up }) => [
        node,
        version ?? DASH,
        batch === 0 ? "canary" : (batch ?? DASH),
        <span class={STATE_CLASSES[state] ?? "dim"}>{up ? state : `${state} (down)`}</span>,
      ]}
    >
      {rollout && (
        <p>
          Rollout of {rollout.version} by {rollout.author}, {distance(rollout.started)} ago:{" "}
          <strong>{rollout.state}</strong>, {rollout.done} of {rollout.total} nodes done.{" "}
          {rollout.state === "running" && (
            <Action
              list={list}
              label="Cancel rollout"
              run={() => control("updates/cancel").then(() => "Cancelled the rollout.")}
            />
          )}
        </p>
      )}
      {data?.nodes.map(
        ({ node, reason }) =>
          reason && (
            <p class="state-down">
              {node}: {reason}
            </p>
          ),
      )}
      {data?.available && <p>Version {data.available} is available.</p>}
      {enabled && rollout?.state !== "running" && (
        <Form
          list={list}
          label="Roll out"
          submit={(fields) => control("updates/apply", fields).then(() => "Started the rollout.")}
        >
          <input
            name="url"
            aria-label="Release URL"
            placeholder="URL of a signed release"
            required
          />
        </Form>
      )}
    </Panel>
  );
}
