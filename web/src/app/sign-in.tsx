// The account button in the header, and the dialog that asks for a key or token.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, toApiError } from "../api/client";
import { useAction, useQuery } from "../api/endpoints";
import {
  adminKey,
  authorization,
  caller,
  requestSignIn,
  setToken,
  signInRequest,
} from "../api/session";
import { Command, Prose } from "../components";
import "../style/access.css";

/** Interval at which a revoked token is noticed. */
const REFRESH_MS = 30_000;
const WHOAMI = "/api/v1/whoami";

export function Account() {
  const { data } = useQuery("whoami", {}, REFRESH_MS);
  useEffect(() => {
    caller.value = data ?? null;
  }, [data]);
  const name = /^(?:proxy|token:user|token|admin):(.*)/.exec(data?.identity ?? "")?.[1];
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

  // Only the site's own login page can end a session with its proxy.
  const maySignOut = props.name && !caller.value?.identity.startsWith("proxy:");

  const signIn = async () => {
    await signInWith(text);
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
          : "Without signing in, you can view the cluster but not change it."}
      </p>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void run(signIn);
        }}
      >
        <label for="api-token">Administrator key or API token</label>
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
          {error && <Prose text={error} />}
        </div>
        <p class="dim">
          A key changes the cluster through any node. It stays in this page until you reload it, so
          enter it only on a node that you trust. An administrator can create one:
        </p>
        <Command
          text="peermon access admin add NAME"
          description="the command that creates a key"
        />
        <p class="dim">
          A token changes the cluster only on an administrator node. This tab keeps it until you
          close it. To cancel your own jobs, get one with <code>peermon access login</code> on this
          node.
        </p>
        <div class="access-row">
          <button type="submit" disabled={busy}>
            Sign in
          </button>
          <button type="button" onClick={() => dialog.current!.close()}>
            Cancel
          </button>
          {maySignOut && (
            <button type="button" onClick={() => run(signOut)}>
              Sign out
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}

/** Checks a key or token, and uses it for this tab's requests. */
export function signInWith(text: string): Promise<void> {
  const secret = text.trim();
  return /^pmk1-/i.test(secret) ? signInWithKey(secret) : signInWithToken(secret);
}

async function signInWithKey(text: string) {
  const rejected = new ApiError("This key is incomplete, revoked or for another cluster.", 401);
  const key = (await import("../api/admin-key")).parseAdminKey(text);
  if (!key) throw rejected;
  await verify(await key.authorization("GET", WHOAMI, null), rejected);
  setToken(null);
  adminKey.value = key;
}

async function signInWithToken(token: string) {
  const rejected = new ApiError("This token is incorrect, expired or revoked.", 401);
  if (!/^[!-~]+$/.test(token)) throw rejected;
  await verify(authorization(token), rejected);
  setToken(token);
}

async function verify(headers: Record<string, string>, rejected: ApiError) {
  const response = await fetch(WHOAMI, { headers });
  if (!response.ok) throw response.status === 401 ? rejected : await toApiError(response);
}
