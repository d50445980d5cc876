// The account button in the header, and the dialog that asks for a token.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, toApiError } from "../api/client";
import { Command } from "../components";
import { useAction, useQuery } from "../api/endpoints";
import { authorization, caller, requestSignIn, setToken, signInRequest } from "../api/session";
import "../style/access.css";

/** Interval at which a revoked token is noticed. */
const REFRESH_MS = 30_000;

export function Account() {
  const { data } = useQuery("whoami", {}, REFRESH_MS);
  useEffect(() => void (caller.value = data ?? null), [data]);
  const name = /^token:(.*)/.exec(data?.identity ?? "")?.[1];
  const request = signInRequest.value;

  return (
    <>
      <button type="button" class="account" onClick={() => requestSignIn()}>
        {name && <span class="wide-only">{name} · </span>}
        {name ? data!.role : "Sign in"}
      </button>
      {request && <SignIn {...request} name={name} />}
    </>
  );
}

function SignIn(props: { reason: string; name: string | undefined; finish(ok: boolean): void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [text, setText] = useState("");
  const { run, busy, error } = useAction();
  useEffect(() => dialog.current!.showModal(), []);

  const signIn = async () => {
    const token = text.trim();
    const rejected = new ApiError("This token is incorrect, expired or revoked.", 401);
    if (!/^[!-~]+$/.test(token)) throw rejected;
    const response = await fetch("/api/v1/whoami", { headers: authorization(token) });
    if (!response.ok) throw response.status === 401 ? rejected : await toApiError(response);
    setToken(token);
    props.finish(true);
  };

  const signOut = async () => {
    setToken(null);
    await fetch("/logout", { method: "POST", redirect: "manual" });
    location.reload();
  };

  return (
    <dialog ref={dialog} class="sign-in" onClose={() => props.finish(false)} aria-label="Sign in">
      <h2>Sign in</h2>
      <p>
        {props.reason && <strong>{props.reason} </strong>}
        {props.name
          ? `You are signed in as ${props.name}, with the ${caller.value?.role} role.`
          : "Without a token, you can view the cluster but not change it."}
      </p>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void run(signIn);
        }}
      >
        <label for="api-token">API token</label>
        <input
          id="api-token"
          type="password"
          autocomplete="current-password"
          required
          aria-invalid={!!error}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
        <div class="field-error" role="alert">
          {error}
        </div>
        <p class="dim">This tab keeps the token until you close it. An admin can create one:</p>
        <Command
          text="peermon token create web --role admin --ttl 8h"
          description="the command that creates a token"
        />
        <div class="access-row">
          <button type="submit" disabled={busy}>
            Sign in
          </button>
          <button type="button" onClick={() => dialog.current!.close()}>
            Cancel
          </button>
          {props.name && (
            <button type="button" onClick={() => run(signOut)}>
              Sign out
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}
