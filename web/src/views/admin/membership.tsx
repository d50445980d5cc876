// The panels for members, administrators and invitations.

import { useState } from "preact/hooks";
import { control, query } from "../../api/endpoints";
import { adminKey } from "../../api/session";
import type { Get } from "../../api/types";
import { Command, Prose, StateMark } from "../../components";
import { wideOnly } from "../../components/data-table";
import { DASH, localTime } from "../../units";
import { Action, distance, Form, Panel, useList } from "./panel";

type Member = Get["members"][number];

const ROWS_MAX = 100;

const hasEnded = ({ state }: Member) => ["down", "stopped", "off"].includes(state ?? "");

/** Says what a node has recorded, and deletes that if the user confirms. */
async function deleteHistory(node: string) {
  const [log] = await query("history/recorded", { node });
  if (!log) throw new Error("No running node has history that this node recorded.");
  const lost = [
    "its host metrics, events and process lists",
    "the metrics that were pushed to it, and the results of the rules that it evaluated",
    ...Object.entries(log.jobs).map(([job, count]) => `samples of ${count} target(s) of ${job}`),
    ...(log.imports > 0 ? ["all history that was imported on it from Prometheus"] : []),
  ];
  const period = `${localTime(log.since)} to ${localTime(log.until)}`;
  const question = `Delete what ${log.name} recorded from ${period}? This cannot be undone.`;
  const effect =
    "A rule whose window reaches into that period then starts no alert that the missing samples " +
    "could explain, and monitoring-problem fires until the window has passed it.";
  if (!confirm(`${[question, ...lost].join("\n- ")}\n\n${effect}`)) return undefined;
  await control("history/delete", { nodes: [log.id] });
  return `Deleted what ${log.name} recorded from ${period}. A node that is off deletes its copy when it returns.`;
}

export function Members() {
  const list = useList("members");
  const [filter, setFilter] = useState("");
  const [warnings, setWarnings] = useState<string[]>([]);
  const matching = list.items?.filter(({ name, role, state }) =>
    [name, role, state].join(" ").toLowerCase().includes(filter.trim().toLowerCase()),
  );
  const localRole = list.items?.find((member) => member.this)?.role;

  const revoke = async ({ id, name }: Member) => {
    setWarnings((await control("members/revoke", { node: id })).warnings);
    return `Revoked ${name}.`;
  };
  const forget = async ({ id, name }: Member) => {
    await control("members/forget", { node: id });
    return `Forgot ${name}. Its history is kept, and it is listed again if it starts.`;
  };

  return (
    <Panel
      title="Members"
      list={{ ...list, items: matching?.slice(0, ROWS_MAX) }}
      empty="No member matches."
      columns={["Name", wideOnly("ID"), "Role", "State", wideOnly("Settings"), "Actions"]}
      row={(member) => [
        member.name,
        <code>{member.id.slice(0, 8)}</code>,
        member.role,
        member.state ? <StateMark state={member.state} /> : DASH,
        member.synchronised === null ? DASH : member.synchronised ? "current" : "syncing",
        member.this ? (
          <span class="dim">local node</span>
        ) : (
          <>
            {member.role !== "revoked" && (
              <Action
                list={list}
                label="Revoke"
                question={`Exclude ${member.name} from the cluster? This cannot be undone. Its history is kept.`}
                run={() => revoke(member)}
              />
            )}
            {member.role !== "revoked" && hasEnded(member) && (
              <Action list={list} label="Forget" run={() => forget(member)} />
            )}
            {(member.role === "revoked" || !member.state) && (
              <Action list={list} label="Delete history" run={() => deleteHistory(member.id)} />
            )}
          </>
        ),
      ]}
    >
      {matching && matching.length > ROWS_MAX && (
        <p class="dim">
          Showing {ROWS_MAX} of {matching.length}.
        </p>
      )}
      <form onSubmit={(event) => event.preventDefault()}>
        <input
          aria-label="Filter members"
          placeholder="Filter by name, role or state"
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
        <Action
          list={list}
          label="Rotate gossip key"
          question="Rotate the gossip key? This revokes open invitations."
          run={() => control("keys/rotate").then(() => "Rotated the gossip key.")}
        />
      </form>
      {localRole === "member" && !adminKey.value && (
        <p class="warn">To make changes through this node, sign in with an administrator key.</p>
      )}
      {warnings.map((warning) => (
        <p class="warn">
          <Prose text={warning} />
        </p>
      ))}
    </Panel>
  );
}

export function Administrators() {
  const list = useList("administrators");
  const [warnings, setWarnings] = useState<string[]>([]);
  const revoke = async (id: string, name: string) => {
    setWarnings((await control("administrators/revoke", { name: id })).warnings);
    return `Revoked the key of ${name}.`;
  };

  return (
    <Panel
      title="Administrators"
      list={{ ...list, items: list.items?.filter((person) => !person.revoked) }}
      empty="No person has a key, so only administrator nodes can change the cluster."
      columns={["Name", wideOnly("Added"), wideOnly("Added by"), "Actions"]}
      row={({ id, name, added, added_by }) => [
        name,
        localTime(added),
        added_by,
        <Action
          list={list}
          label="Revoke"
          question={`Revoke the key of ${name}, with the tokens and keys that ${name} created? This cannot be undone.`}
          run={() => revoke(id, name)}
        />,
      ]}
    >
      <Command
        text="peermon access admin add NAME > NAME.key"
        description="the command that adds one"
      />
      {warnings.map((warning) => (
        <p class="warn">
          <Prose text={warning} />
        </p>
      ))}
    </Panel>
  );
}

export function Invitations() {
  const list = useList("invitations", { adminOnly: true });
  const [created, setCreated] = useState<{ id: string; token?: string | null }>();
  const open = list.items?.filter((invitation) => invitation.state === "open");

  return (
    <Panel
      title="Invitations"
      list={{ ...list, items: open }}
      empty="No invitation is open. Create one to add a machine."
      columns={["ID", "Role", "Use", wideOnly("Labels"), "Expires in", "Actions"]}
      row={({ id, admin, reusable, members, labels, expires }) => [
        <code>{id}</code>,
        admin ? "admin" : "member",
        reusable ? `reusable, ${members.length} joined` : "once",
        Object.entries(labels ?? {})
          .map((pair) => pair.join("="))
          .join(", ") || DASH,
        distance(expires),
        <Action
          list={list}
          label="Revoke"
          run={() =>
            control("invitations/revoke", { id }).then(() => `Revoked the invitation ${id}.`)
          }
        />,
      ]}
    >
      <Form
        list={list}
        label="Create invitation"
        submit={async ({ ttl, reusable, admin, ephemeral }) => {
          const request = { ttl_seconds: Number(ttl), reusable: !!reusable, admin: !!admin };
          const labels: Record<string, string> = ephemeral ? { ephemeral: "true" } : {};
          const invitation = await control("invite", { ...request, labels });
          setCreated(invitation);
          return `Created the invitation ${invitation.id}.`;
        }}
      >
        <select name="ttl" aria-label="Invitation lifetime">
          <option value="86400">1 day</option>
          <option value="3600">1 hour</option>
          <option value="604800">7 days</option>
        </select>
        <label>
          <input type="checkbox" name="reusable" /> Reusable
        </label>
        <label>
          <input type="checkbox" name="admin" /> Administrator
        </label>
        <label>
          <input type="checkbox" name="ephemeral" /> May be off (ephemeral)
        </label>
      </Form>
      {created && open?.some(({ id }) => id === created.id) && (
        <>
          <p>Run this on the new machine. It cannot be shown again.</p>
          <Command text={`peermon join ${created.token}`} description="to join the cluster" />
        </>
      )}
    </Panel>
  );
}
