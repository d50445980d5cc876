// Checks the Explorer's statistics.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const { isRate, statistics } = await load("../src/views/explorer/statistics.ts");

const history = { from: 0, to: 1000, step: 10 };
const series = (from, to, value) => ({
  node: "a",
  metric: "x",
  labels: {},
  points: Array.from({ length: (to - from) / 10 }, (_, i) => [from + 10 * i, value]),
});

test("the mean of a rate counts the time in which its series did not exist", () => {
  const all = [series(0, 1000, 1), series(100, 200, 4)];
  const rows = (areRates) =>
    statistics(history, all, areRates).map(({ mean, last, share }) => [mean, last, share]);
  assert.deepEqual(rows(true), [
    [1, 1, 1],
    [0.4, null, 0.1],
  ]);
  assert.deepEqual(rows(false), [
    [1, 1, 1],
    [4, null, 0.1],
  ]);
});

test("sums of rates are rates", () => {
  for (const [query, expected] of [
    ["rate(x[1m])", true],
    ["topk(5, sum by (user) (rate(x[1m])))", true],
    ["rate(x[1m]) / rate(y[1m])", false],
    ["histogram_quantile(0.9, rate(x[1m]))", false],
    ["temperature", false],
  ])
    assert.equal(isRate(query, []), expected, query);
});
