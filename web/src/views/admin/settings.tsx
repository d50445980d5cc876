// The panels for drains, configuration overrides and the audit log.

import { control } from "../../api/endpoints";
import { wrapped } from "../../components/data-table";
import { DASH, localTime } from "../../units";
import { Action, distance, Form, Panel, useList } from "./panel";

const OPTIONS = ["labels.", "collector_periods.", "without_collectors", "cpu_budget", "log.level"];
/** More nodes than this are shown as a count. */
const NAMES_MAX = 4;

const describeNodes = (nodes: string[]) =>
  nodes.length > NAMES_MAX ? `${nodes.length} nodes` : nodes.join(", ");

export function Drains() {
  const list = useList("drains");
  return (
    <Panel
      title="Drained nodes"
      list={list}
      empty="None. A drained node is never recommended. Its alerts continue unless you silence them."
      columns={["Node", wrapped("Reason"), "Ends in", "Alerts", "Actions"]}
      row={({ node, reason, until, silenced_until }) => [
        node,
        reason,
        until ? distance(until) : DASH,
        silenced_until ? `silenced for ${distance(silenced_until)}` : "continue",
        <Action
          list={list}
          label="Undrain"
          run={() => control("undrain", { nodes: node }).then(() => `Undrained ${node}.`)}
        />,
      ]}
    >
      <Form
        list={list}
        label="Drain"
        submit={(fields) =>
          control("drain", {
            ...fields,
            seconds: Number(fields.seconds) || null,
            silence_seconds: Number(fields.silence_seconds) || null,
          }).then((nodes) => `Drained ${describeNodes(nodes)}.`)
        }
      >
        <input name="nodes" aria-label="Nodes to drain" placeholder="Nodes" required />
        <input name="reason" aria-label="Reason" placeholder="Reason" required />
        <select name="seconds" aria-label="Drain duration">
          <option value="">Until undrained</option>
          <option value="7200">2 hours</option>
          <option value="86400">1 day</option>
        </select>
        <select name="silence_seconds" aria-label="Alerts during the drain">
          <option value="">Alerts continue</option>
          <option value="7200">Silence for 2 hours</option>
          <option value="86400">Silence for 1 day</option>
        </select>
      </Form>
    </Panel>
  );
}

export function Overrides() {
  const list = useList("config/overrides");
  return (
    <Panel
      title="Configuration overrides"
      list={list}
      empty="None. Every node uses its local configuration."
      columns={["Option", "Value", "Nodes", "Actions"]}
      row={({ key, value, nodes }) => [
        <code>{key}</code>,
        value,
        nodes ? describeNodes(nodes) : "all",
        <Action
          list={list}
          label="Unset"
          question={nodes ? undefined : `Remove every override of ${key}?`}
          run={() =>
            control("config/set", { key, nodes: nodes?.join(",") }).then(() => `Unset ${key}.`)
          }
        />,
      ]}
    >
      <Form
        list={list}
        label="Set"
        submit={(fields) =>
          control("config/set", { ...fields, nodes: fields.nodes || null }).then(
            () => `Set ${fields.key}.`,
          )
        }
      >
        <input name="key" aria-label="Option" placeholder="Option" list="config-options" required />
        <datalist id="config-options">
          {OPTIONS.map((option) => (
            <option value={option} />
          ))}
        </datalist>
        <input name="value" aria-label="Value" placeholder="Value" />
        <input name="nodes" aria-label="Nodes to configure" placeholder="All nodes" />
      </Form>
    </Panel>
  );
}

export function Secrets() {
  const list = useList("settings/secrets", { adminOnly: true });
  return (
    <Panel
      title="Secrets"
      list={list}
      empty="No receiver or source has a secret."
      columns={[wrapped("Settings"), wrapped("Readable by")]}
      row={({ settings, readers }) => [settings.join(", "), readers.join(", ") || "no node"]}
    />
  );
}

export function Audit() {
  const list = useList("audit", { adminOnly: true });
  return (
    <Panel
      title="Audit log"
      list={{ ...list, items: list.items?.slice().reverse() }}
      empty="No administrative actions yet."
      columns={["Age", "Author", "Action", wrapped("Detail")]}
      row={({ time, author, action, detail }) => [
        <span title={localTime(time)}>{distance(time)}</span>,
        author,
        action,
        detail,
      ]}
    />
  );
}
