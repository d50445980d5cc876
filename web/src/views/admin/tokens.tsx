// The panel that lists, creates and revokes API tokens.

import { useState } from "preact/hooks";
import { Command } from "../../components";
import { control, useAction, useQuery } from "../../api/endpoints";
import { caller } from "../../api/session";
import * as u from "../../units";
import type { Get } from "../../api/types";
import "../../style/access.css";

type Token = Get["tokens"][number];

const REFRESH_MS = 5_000;

export function Tokens() {
  const isAdmin = caller.value?.role === "admin";
  const tokens = useQuery(isAdmin ? "tokens" : null, {}, REFRESH_MS);
  const [created, setCreated] = useState<Token & { token: string }>();
  const { run, busy, error } = useAction();

  const create = async (form: HTMLFormElement) => {
    const { name, role, days } = Object.fromEntries(new FormData(form));
    const request = { name, role, ttl_seconds: Number(days) * 86_400 || null };
    setCreated(await control("tokens/create", request));
    form.reset();
    tokens.reload();
  };

  const revoke = async (name: string) => {
    if (!confirm(`Revoke the token ${name}? Whatever uses it will lose access.`)) return;
    await control("tokens/revoke", { name });
    if (created?.name === name) setCreated(undefined);
    tokens.reload();
  };

  return (
    <section class="panel tokens" aria-label="API tokens">
      <h2>API tokens</h2>
      {!isAdmin && <p class="dim">Sign in as an admin to see the tokens.</p>}
      {!!tokens.data?.length && (
        <table class="plain">
          <thead>
            <tr>
              <th>Name</th>
              <th>Role</th>
              <th>Created by</th>
              <th colSpan={2}>Expires</th>
            </tr>
          </thead>
          <tbody>
            {tokens.data.map((token) => (
              <tr key={token.name}>
                <td>{token.name}</td>
                <td>{token.role}</td>
                <td>{token.created_by}</td>
                <td>{expiry(token)}</td>
                <td>
                  <button type="button" onClick={() => run(() => revoke(token.name))}>
                    Revoke
                  </button>
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      <form
        class="access-row"
        onSubmit={(event) => {
          event.preventDefault();
          void run(() => create(event.currentTarget));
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
        <button type="submit" disabled={busy}>
          Create token
        </button>
      </form>
      <div class="field-error" role="alert">
        {error ?? tokens.error}
      </div>
      {created && (
        <>
          <p>Copy the token for {created.name} now; it cannot be shown again.</p>
          <Command text={created.token} description="the token" />
        </>
      )}
    </section>
  );
}

function expiry({ expires }: Token): string {
  if (expires == null) return "never";
  const left = expires - Date.now() / 1000;
  return left > 0 ? `in ${u.seconds(left)}` : "expired";
}
