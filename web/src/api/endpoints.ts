// Queries, control requests and subscriptions to any endpoint below /api/v1/.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import {
  ApiError,
  compareClocks,
  daemonTime,
  errorMessage,
  readEvents,
  toApiError,
} from "./client";
import { adminKey, authorization, requestSignIn, setToken, token } from "./session";
import type { Get, Post, Stream } from "./types";

/**
 * Request fields. In a query string, lists repeat their name and null values are omitted. `node`
 * replaces `{node}` in a path that has it.
 */
export type Params = object;

/** Longer than the daemon's time limit for any query. */
const QUERY_TIMEOUT_MS = 130_000;
const RECONNECT_DELAY_MS = 2_000;

/** Sends a GET request. */
export async function query<P extends keyof Get>(
  path: P,
  params: Params = {},
  signal?: AbortSignal,
) {
  const timeout = AbortSignal.timeout(QUERY_TIMEOUT_MS);
  const response = await send(path, params, false, AbortSignal.any([signal ?? timeout, timeout]));
  return (await response.json()) as Get[P];
}

/** Sends a POST request. If it needs a higher role, asks the user to sign in and tries again. */
export async function control<P extends keyof Post>(
  path: P,
  body: Params = {},
  signal?: AbortSignal,
) {
  const post = async (path: string, body: Params) => (await send(path, body, true, signal)).json();
  for (;;) {
    const key = adminKey.peek();
    if (!key) {
      const response = await attempt(path, body, true, signal);
      if (response) return (await response.json()) as Post[P];
      continue;
    }

    let step: Post["signed/call"] = await post("signed/call", { path, request: body });
    if (step.step === "sign") {
      const signatures = step.bodies.map(key.signStatement);
      step = await post("signed/signatures", { id: step.id, signatures });
    }
    if (step.step === "sign") throw new ApiError("the daemon asked for a second signature", 409);
    return step.response as Post[P];
  }
}

/** Calls `onItem` for each item of a stream. Resolves when it ends and rejects if it fails. */
export async function subscribe<P extends keyof Stream>(
  path: P,
  params: Params,
  onItem: (item: Stream[P]) => void,
  signal?: AbortSignal,
  { post = false } = {},
): Promise<void> {
  await readEvents(await send(path, params, post, signal), onItem);
}

/**
 * Runs a query when its arguments change, and every `intervalMs` while the page is visible. A null
 * path disables it. `delayMs` waits for the arguments to settle, while the user types.
 *
 * `data` is always an answer to the present arguments. If a repetition fails, it keeps the last
 * one, and `outdatedSince` is the time of that in Unix seconds, which `Status` shows. If the daemon
 * is unreachable, the query is repeated until it answers.
 */
export function useQuery<P extends keyof Get>(
  path: P | null,
  params: Params = {},
  intervalMs?: number,
  { delayMs = 0 } = {},
) {
  // The identity differs from that of an earlier question with the same arguments.
  const question = useMemo(() => ({}), [JSON.stringify([path, params])]);
  const [state, setState] = useState<Answer<Get[P]>>();
  const [reloads, setReloads] = useState(0);
  const reload = () => setReloads((count) => count + 1);

  useEffect(() => {
    if (path === null) return;
    let isSettled = delayMs === 0;
    let first = true;
    return repeat(async (signal) => {
      if (!isSettled) {
        isSettled = true;
        return delayMs;
      }
      if (document.hidden && !first) return intervalMs;
      first = false;
      try {
        const data = await query(path, params, signal);
        if (!signal.aborted) setState({ question, data, time: daemonTime() });
      } catch (e) {
        if (signal.aborted) return undefined;
        const error = errorMessage(e);
        setState((old) => ({ ...(old?.question === question && old), question, error }));
        if (e instanceof TypeError) return RECONNECT_DELAY_MS;
      }
      return intervalMs;
    });
  }, [question, intervalMs, reloads, token.value, adminKey.value]);

  // A hidden page has skipped its repetitions.
  useEffect(() => {
    if (!intervalMs) return;
    const onVisibilityChange = () => document.hidden || reload();
    document.addEventListener("visibilitychange", onVisibilityChange);
    return () => document.removeEventListener("visibilitychange", onVisibilityChange);
  }, [intervalMs]);

  const current = state?.question === question ? state : undefined;
  return {
    data: current?.data,
    error: current?.error,
    loading: path !== null && !current,
    outdatedSince: current?.error ? current.time : undefined,
    reload,
  };
}

interface Answer<T> {
  question: object;
  data?: T;
  /** When `data` arrived, in Unix seconds. */
  time?: number;
  error?: string;
}

/** Holds a subscription, and reconnects after temporary failures. A null path disables it. */
export function useSubscription<P extends keyof Stream>(
  path: P | null,
  params: Params,
  onItem: (item: Stream[P]) => void,
  { post = false } = {},
) {
  const [error, setError] = useState<string>();
  const handler = useRef(onItem);
  handler.current = onItem;

  useEffect(() => {
    setError(undefined);
    if (path === null) return;
    const receive = (item: Stream[P]) => {
      setError(undefined);
      handler.current(item);
    };
    return repeat(async (signal) => {
      try {
        await subscribe(path, params, receive, signal, { post });
        return undefined;
      } catch (e) {
        if (!signal.aborted) setError(errorMessage(e));
        const permanent = e instanceof ApiError && e.status < 500 && e.status !== 429;
        return permanent ? undefined : RECONNECT_DELAY_MS;
      }
    });
  }, [JSON.stringify([path, params]), post]);
  return { error };
}

/** Tracks an action started by the user. `run` resolves to whether it succeeded. */
export function useAction() {
  const [state, setState] = useState<{ busy: boolean; error?: string }>({ busy: false });
  const run = async (action: () => Promise<unknown>) => {
    setState({ busy: true });
    try {
      await action();
      setState({ busy: false });
      return true;
    } catch (e) {
      setState({ busy: false, error: errorMessage(e) });
      return false;
    }
  };
  return { ...state, run };
}

/** Runs `step` again after the delay that it returns, if any. Returns a function that stops it. */
export function repeat(step: (signal: AbortSignal) => Promise<number | undefined>) {
  const controller = new AbortController();
  let timer: number | undefined;
  const run = async () => {
    const delay = await step(controller.signal);
    if (delay && !controller.signal.aborted) timer = window.setTimeout(run, delay);
  };
  void run();
  return () => {
    clearTimeout(timer);
    controller.abort();
  };
}

async function send(path: string, params: Params, post: boolean, signal?: AbortSignal) {
  for (;;) {
    const response = await attempt(path, params, post, signal);
    if (response) return response;
  }
}

/** Sends a request once. Resolves to null if it should be repeated with the new credentials. */
async function attempt(path: string, params: Params, post: boolean, signal?: AbortSignal) {
  const url = `/api/v1/${post ? path : withParams(path, params)}`;
  const method = post ? "POST" : "GET";
  const body = post ? JSON.stringify(params) : null;
  const credentials = (await adminKey.peek()?.authorization(method, url, body)) ?? authorization();
  const response = await fetch(url, {
    method,
    headers: { ...credentials, ...(post && { "content-type": "application/json" }) },
    body,
    signal: signal ?? null,
  });
  compareClocks(response);
  if (response.ok) return response;

  const role = response.headers.get("x-required-role");
  if (!role && response.status === 401 && credentials.authorization) {
    // The token or key has expired or was revoked.
    setToken(null);
  } else if (!role) {
    throw await toApiError(response);
  } else if (!post || !(await requestSignIn(`This action needs the ${role} role.`))) {
    throw new ApiError(`sign in with a key or token that has the ${role} role`, 403);
  }
  return null;
}

function withParams(path: string, params: Params): string {
  const search = new URLSearchParams();
  for (const [name, values] of Object.entries(params)) {
    if (path.includes(`{${name}}`)) path = path.replace(`{${name}}`, encodeURIComponent(values));
    else for (const value of [values].flat()) if (value != null) search.append(name, String(value));
  }
  return search.size ? `${path}?${search}` : path;
}
