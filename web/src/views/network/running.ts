// The path test of this tab. It outlives its page, but ends with its connection.

import { signal } from "@preact/signals";
import { errorMessage } from "../../api/client";
import { subscribe } from "../../api/endpoints";
import type { Stream } from "../../api/types";
import { announcement, navigate, route } from "../../dom";

type Progress = Extract<Stream["paths/run"], { progress: object }>["progress"];

type Test =
  | { state: "running"; path: string; progress?: Progress; cancel: () => void }
  | { state: "finished"; path: string; id: string }
  | { state: "cancelled"; path: string }
  | { state: "failed"; path: string; error: string };

/** Has the path of the running test, so that the page can tell that a reload has ended one. */
const STORAGE_KEY = "peermon.path-test";

export const test = signal<Test | undefined>(interruptedTest());

addEventListener("beforeunload", (event) => {
  if (test.peek()?.state === "running") event.preventDefault();
});
addEventListener("pagehide", () => {
  const current = test.peek();
  if (current?.state === "running")
    withStorage((items) => items.setItem(STORAGE_KEY, current.path));
});

export async function runTest(request: {
  a: string;
  b: string;
  quick: boolean;
  cap_bits_per_second: number | null;
}) {
  const path = `${request.a} to ${request.b}`;
  const controller = new AbortController();
  const running = { state: "running", path, cancel: () => controller.abort() } as const;
  test.value = running;

  const onEvent = (event: Stream["paths/run"]) => {
    if ("progress" in event) test.value = { ...running, progress: event.progress };
    if (!("report" in event)) return;
    test.value = { state: "finished", path, id: event.report.id };
    announcement.value = `The test from ${path} has finished`;
    if (route.peek().view === "network") navigate(`#/network/${event.report.id}`);
  };
  let error = "the daemon ended it without a result";
  try {
    await subscribe("paths/run", request, onEvent, controller.signal, { post: true });
  } catch (failure) {
    error = errorMessage(failure);
  }
  const current = test.peek();
  if (current?.state !== "running" || current.cancel !== running.cancel) return;
  test.value = controller.signal.aborted
    ? { state: "cancelled", path }
    : { state: "failed", path, error };
}

function interruptedTest(): Test | undefined {
  const path = withStorage((items) => items.getItem(STORAGE_KEY));
  withStorage((items) => items.removeItem(STORAGE_KEY));
  return path
    ? { state: "failed", path, error: "reloading or closing the page ended it" }
    : undefined;
}

function withStorage<T>(use: (items: Storage) => T): T | undefined {
  try {
    return use(sessionStorage);
  } catch {
    // The browser does not allow storage.
    return undefined;
  }
}
