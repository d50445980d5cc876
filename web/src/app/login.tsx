// The page that a daemon shows if even reading needs a token or key.

import { useEffect, useState } from "preact/hooks";
import { toApiError } from "../api/client";
import { useAction } from "../api/endpoints";
import { adminKey, setToken, token } from "../api/session";
import { Prose } from "../components";
import { signInWith } from "./sign-in";

export const LOGIN_PATH = "/login";

/** The secret stays in this page, so an administrator need not enter it again to make changes. */
export function Login({ onDone }: { onDone: () => void }) {
  const [text, setText] = useState("");
  const { run, busy, error } = useAction();

  async function logIn(secret: string) {
    setToken(null);
    await signInWith(secret);
    await openSession();
    onDone();
  }
  useEffect(() => {
    document.title = "Log in, peermon";
    document.getElementById("secret")!.focus();
    // The token of a `#token=` link, or that of a tab whose session has expired.
    const known = token.peek();
    if (known) void run(() => logIn(known));
  }, []);

  return (
    <main class="panel login sign-in">
      <h1>peermon</h1>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void run(() => logIn(text));
        }}
      >
        <label for="secret">Administrator key or API token</label>
        <input
          id="secret"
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
        <div class="access-row">
          <button type="submit" disabled={busy}>
            Log in
          </button>
        </div>
      </form>
      <p class="dim">
        An administrator can create a token with <code>peermon access token add NAME</code>. A key
        is not sent, but this node serves the page that uses it, so enter one only on a node that
        you trust.
      </p>
    </main>
  );
}

/** Gets the cookie with which this browser can read, in every tab and after a reload. */
async function openSession() {
  const key = adminKey.peek();
  const body = key ? null : new URLSearchParams({ token: token.peek() ?? "" });
  const headers = await key?.authorization("POST", LOGIN_PATH, null);
  const response = await fetch(LOGIN_PATH, { method: "POST", headers, body, redirect: "manual" });
  if (response.type !== "opaqueredirect") throw await toApiError(response);
}
