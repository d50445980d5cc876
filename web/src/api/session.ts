// The API token or administrator key of this browser tab.
//
// The token is sent in a header and never in a cookie, so other sites cannot make the browser use
// it, and other services on the same host never receive it.

import { computed, signal } from "@preact/signals";
import type { Caller } from "./types";

export interface AdminKey {
  /** Returns the header that identifies the person in one request. */
  authorization(method: string, url: string, body: string | null): Promise<Record<string, string>>;
  /** Returns the signature of a statement, in hexadecimal. */
  signStatement(body: string): string;
}

const STORAGE_KEY = "peermon.token";

export const token = signal(initialToken());
/** The key signs in the browser. It is never sent or stored, so reloading the page forgets it. */
export const adminKey = signal<AdminKey | null>(null);
/** Who the daemon takes this tab to be, or null until it has answered. */
export const caller = signal<Caller | null>(null);
/** Whether to show the controls that need the admin role. */
export const mayAdminister = computed(() => caller.value?.role === "admin");
/** Like `mayAdminister`, for the controls that need the user role. */
export const mayAct = computed(() => mayAdminister.value || caller.value?.role === "user");
/** The request that the sign-in dialog is showing. */
export const signInRequest = signal<{ reason: string; finish(ok: boolean): void } | null>(null);

// Pasting a link into an open tab does not reload the page.
addEventListener("hashchange", () => {
  if (location.hash.startsWith("#token=")) token.value = initialToken();
});

export function setToken(value: string | null) {
  adminKey.value = null;
  token.value = value;
  store(value);
}

/** Without a token, the header shows the daemon that no other site has caused the request. */
export function authorization(value = token.peek()): Record<string, string> {
  return value ? { authorization: `Bearer ${value}` } : { "x-requested-with": "peermon" };
}

/** Opens the sign-in dialog. Resolves to false if the user cancels it. */
export function requestSignIn(reason = ""): Promise<boolean> {
  signInRequest.peek()?.finish(false);
  return new Promise((resolve) => {
    signInRequest.value = {
      reason,
      finish(ok) {
        signInRequest.value = null;
        resolve(ok);
      },
    };
  });
}

/** Takes the token from a `#token=` link, such as the one that `peermon demo` prints. */
function initialToken(): string | null {
  const linked = /^#token=([!-~]+)$/.exec(location.hash)?.[1];
  if (linked) {
    store(linked);
    location.replace("#/");
    return linked;
  }
  try {
    return sessionStorage.getItem(STORAGE_KEY);
  } catch {
    return null;
  }
}

function store(value: string | null) {
  try {
    if (value) sessionStorage.setItem(STORAGE_KEY, value);
    else sessionStorage.removeItem(STORAGE_KEY);
  } catch {
    // Storage is disabled, so the token lasts until the page is reloaded.
  }
}
