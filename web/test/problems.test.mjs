// Checks what the overview counts as a problem of a node.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

// The modules read these when they are loaded.
const addEventListener = () => {};
const storage = { getItem: () => null };
Object.assign(globalThis, {
  addEventListener,
  document: { addEventListener, documentElement: { dataset: {} } },
  localStorage: storage,
  location: { hash: "" },
  matchMedia: () => ({ addEventListener }),
  sessionStorage: storage,
});
const { problemsOf } = await load("../src/cluster/problems.ts");

function kindsOf(view) {
  const node = {
    view: { name: "n1", state: "alive", ...view },
    up: view.state !== "down",
    since: () => 60,
    staleness: () => 0,
    vital: () => null,
    fact: () => null,
  };
  return problemsOf(node).map(({ kind }) => kind);
}

test("a drain is not a problem, and hides none", () => {
  assert.deepEqual(kindsOf({ drained: "not for jobs" }), []);
  assert.deepEqual(kindsOf({ drained: "not for jobs", state: "down" }), ["down"]);
});
