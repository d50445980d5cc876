// Tests what the pages of jobs and workloads compute.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const { cancelJob } = await load("../src/views/jobs/cancellation.ts");
const { filterRows, periodRows, sortRows, sumByUser } = await load(
  "../src/views/workloads/rows.ts",
);

const job = (state, launch = {}) => ({ id: "run-1", state, launch });
const placed = (state, launch) => job(state, { nodes: "n1", ...launch });

/** Cancels a waiting job, whose report then goes through `states`. */
function cancel(states, answer = {}) {
  return cancelJob(job("waiting"), {
    cancel: async () => ({ cancelled: [], ...answer }),
    read: async () => (states.length > 1 ? states.shift() : states[0]),
    pause: async () => {},
  });
}

test("a cancellation says what became of the job, or that this is not known", async () => {
  const silent = { unanswered: { login: "down" } };
  for (const [states, answer, isDoubtful, text] of [
    [[], { cancelled: ["run-1"] }, false, /while it waited/],
    [[placed("running"), placed("cancelled")], {}, false, /started in the meantime/],
    [[placed("finished", { outcome: { text: "exit 0" } })], {}, false, /ended before.*exit 0/],
    [[placed("running")], {}, true, /no node has confirmed/],
    [[placed("unknown", { note: "no answer from n1" })], {}, true, /no answer from n1/],
    [[job("cancelled")], silent, true, /no answer from login/],
  ]) {
    const result = await cancel(states, answer);
    assert.match(result.text, text);
    assert.equal(result.isDoubtful, isDoubtful, result.text);
  }
});

const sample = (id, kind, amount, value, labels) => ({
  labels: { instance: "n1", user: "ada", id, kind, amount, ...labels },
  points: [[0, value]],
});
const ROWS = periodRows({
  series: [
    sample("7", "job", "cpus", 79),
    sample("7", "job", "cpus", 100, { name: "Train" }),
    sample("7", "job", "memory", 5),
    sample("7", "job", "memory", 9, { name: "Train" }),
    sample("10", "job", "cpus", 1080),
    sample("10", "job", "oom_kills", 1.2),
    sample("1000", "user", "cpus", 20),
  ],
});
const ids = (rows) => rows.map(({ id }) => id);

test("the series of a workload become one row", () => {
  const [{ name, cpus, memory, read }, { problems }] = ROWS;
  assert.deepEqual([name, cpus, memory, read], ["Train", 179, 9, undefined]);
  assert.deepEqual(problems, ["OOM kills"]);
});

test("workloads are filtered in any case, and sorted", () => {
  assert.deepEqual(ids(filterRows(ROWS, "tRAIN")), ["7"]);
  assert.deepEqual(ids(sortRows(ROWS, "")), ["10", "7", "1000"]);
  assert.deepEqual(ids(sortRows(ROWS, "memory")), ["7", "10", "1000"]);
  assert.deepEqual(ids(sortRows(ROWS, "name")), ["10", "1000", "7"]);
});

test("a user's totals keep kinds apart, and what was not measured stays unknown", () => {
  const sums = sumByUser(ROWS).map(({ kind, cpus, read }) => [kind, cpus, read]);
  assert.deepEqual(sums, [
    ["job", 1259, undefined],
    ["user", 20, undefined],
  ]);
});
