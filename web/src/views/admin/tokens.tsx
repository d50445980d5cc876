// The panel that lists, creates and revokes API tokens.

import { useState } from "preact/hooks";
import { control } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command } from "../../components";
import * as u from "../../units";
import { Action, Form, Panel, useList } from "./panel";

type Token = Get["tokens"][number];

export function Tokens() {
  const list = useList("tokens", { adminOnly: true });
  const [created, setCreated] = useState<Token & { token?: string | null }>();

  const revoke = async (name: string) => {
    await control("tokens/revoke", { name });
    if (created?.name === name) setCreated(undefined);
    return `Revoked the token ${name}.`;
  };

  return (
    <Panel
      title="API tokens"
      list={list}
      empty="None. A token gives a browser or program access to the HTTP API."
      columns={["Name", "Role", "Created by", "Expires", "Actions"]}
      row={(token) => [
        token.name,
        token.role,
        token.created_by,
        expiry(token),
        <Action
          list={list}
          label="Revoke"
          question={`Revoke the token ${token.name}? Whatever uses it will lose access.`}
          run={() => revoke(token.name)}
        />,
      ]}
    >
      <Form
        list={list}
        label="Create token"
        submit={async ({ name, role, days }) => {
          const request = { name, role, ttl_seconds: Number(days) * 86_400 || null };
          setCreated(await control("tokens/create", request));
          return `Created the token ${name}.`;
        }}
      >
        <input name="name" aria-label="Token name" placeholder="Name" required />
        <select name="role" aria-label="Token role">
          <option>viewer</option>
          <option>user</option>
          <option>admin</option>
        </select>
        <select name="days" aria-label="Token lifetime">
          <option value="">No expiry</option>
          <option value="1">1 day</option>
          <option value="30">30 days</option>
        </select>
      </Form>
      {created?.token && (
        <>
          <p>Copy the token for {created.name} now; it cannot be shown again.</p>
          <Command text={created.token} description="the token" />
        </>
      )}
    </Panel>
  );
}

function expiry({ expires }: Token): string {
  if (expires == null) return "never";
  const left = expires - Date.now() / 1000;
  return left > 0 ? `in ${u.seconds(left)}` : "expired";
}
