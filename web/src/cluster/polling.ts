import { useEffect, useState } from "preact/hooks";
import { errorMessage, get } from "../api/client";
import { connection } from "./live";
import type { Get } from "../api/types";

/** Polls an API endpoint while the component is mounted and the tab is visible. */
export function usePolling<P extends keyof Get>(
  path: P,
  intervalMs: number,
): { response: Get[P] | null; error: string } {
  const [state, setState] = useState<{ response: Get[P] | null; error: string }>({
    response: null,
    error: "",
  });
  useEffect(() => {
    const controller = new AbortController();
    const poll = () =>
      get(path, [], controller.signal).then(
        (response) => setState({ response, error: "" }),
        (e: unknown) => {
          if (!controller.signal.aborted) setState((s) => ({ ...s, error: errorMessage(e) }));
        },
      );
    void poll();
    const timer = setInterval(() => void (document.hidden || poll()), intervalMs);
    return () => {
      clearInterval(timer);
      controller.abort();
    };
  }, [path, intervalMs, connection.value.state === "live"]);
  return state;
}
