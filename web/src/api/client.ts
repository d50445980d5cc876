// The HTTP API client.

import { authorization, setToken } from "./session";
import type { Get } from "./types";

/** An error response from the daemon. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly status: number,
  ) {
    super(message);
  }
}

/** Converts an unsuccessful response to an error. */
export async function toApiError(response: Response): Promise<ApiError> {
  if (response.status === 401) {
    // Reloading shows the login form.
    setToken(null);
    location.reload();
  }

  let message = `the daemon returned HTTP ${response.status}`;
  try {
    const body = (await response.json()) as { error?: { message?: string } };
    message = body.error?.message ?? message;
  } catch {
    // The body is not JSON, so it probably came from a proxy.
  }
  return new ApiError(message, response.status);
}

/** Longer than the daemon's own request timeout. */
export const REQUEST_TIMEOUT_MS = 12_000;

/** Sends a GET request. `node` replaces `{node}` in the path. */
export async function get<P extends keyof Get>(
  path: P,
  query: [string, string][] = [],
  signal?: AbortSignal,
  node = "",
): Promise<Get[P]> {
  const url = `/api/v1/${path.replace("{node}", encodeURIComponent(node))}`;
  const params = new URLSearchParams(query).toString();
  const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch(`${url}${params ? `?${params}` : ""}`, {
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    headers: { accept: "application/json", ...authorization() },
  });
  if (!response.ok) throw await toApiError(response);
  return (await response.json()) as Get[P];
}

/** Returns a message for the user that describes a failed request. */
export function errorMessage(e: unknown): string {
  if (e instanceof ApiError) return e.message;
  return "cannot reach the daemon";
}
