// Checks that the cluster's totals are whole, or are marked as lower bounds.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const { totalsOf } = await load("../src/cluster/totals.ts");

const node = (state, zone = "home") => ({
  view: { state, zone },
  up: state === "alive",
  fact: (name) => ({ "cpu.threads": 8 })[name] ?? null,
  vital: (name) => ({ "load.1": 1 })[name] ?? null,
});
const summary = { up: 100, down: 2, threads: 800, gpus: 0, mem_total: 0, mem_available: 0 };
const east = { name: "east", partial: true, stale: false, totals: { ...summary, cpu_busy: 0.5 } };

test("only a node whose values are unknown makes totals a lower bound", () => {
  for (const [state, bound] of Object.entries({ down: "≥ ", stale: "≥ ", stopped: "", off: "" })) {
    const totals = totalsOf([node("alive"), node(state)], []);
    assert.deepEqual([totals.threads, totals.bound, totals.listedBound], [8, bound, bound], state);
    assert.equal(totals.gaps.length, bound ? 1 : 0);
  }
});

test("a summarised zone counts each node once", () => {
  const totals = totalsOf([node("alive"), node("alive", "east"), node("down", "east")], [east]);
  assert.deepEqual([totals.states.alive, totals.states.down, totals.unlistedDown], [101, 1, 1]);
  assert.deepEqual([totals.threads, totals.load, totals.listedBound], [808, 2, "≥ "]);
});

test("the summary of an unreachable zone does not count", () => {
  const totals = totalsOf([node("alive"), node("stale", "east")], [{ ...east, stale: true }]);
  assert.deepEqual([totals.states.alive, totals.threads, totals.upBound], [1, 8, "≥ "]);
});
