// Checks the parts of the panels that need no browser.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const { expandQuery, expandText, timesOf, withMinInterval } = await load(
  "../src/components/panels/variables.ts",
);
const lines = await load("../src/components/panels/lines.ts");
const gossip = await load("../src/components/panels/gossip.ts");
const { SharedAxis, SharedWarnings } = await load("../src/components/panels/group.ts");
const { placeMarkers } = await load("../src/components/panels/markers.ts");

test("variables are expanded and escaped as in Grafana", () => {
  const bindings = new Map([
    ["node", { values: ["a.b", "c"], isPattern: true }],
    ["all", { values: ["a"], literal: ".+", text: "All" }],
    ["quote", { values: ['"} or x{y="'] }],
    ["window", { values: ["$__rate_interval"] }],
  ]);
  for (const [text, expected] of [
    ['x{a=~"$node"}', String.raw`x{a=~"(a\\.b|c)"}`],
    [`[[all]] \${node:pipe}`, ".+ a.b|c"],
    ['x{a="$quote"}', String.raw`x{a="\"} or x{y=\""}`],
    ["[$window] [$__range] $__interval", "[330s] [3600s] 300s"],
    ["$1 $nodename $constructor", "$1 $nodename $constructor"],
  ])
    assert.equal(expandQuery(text, bindings, { from: 0, to: 3600, step: 300 }), expected);
  assert.equal(expandText("$node of $all", bindings), "a.b, c of All");
});

test("minimum intervals lengthen the step and the intervals, but not the range", () => {
  const bindings = new Map([["window", { values: ["1h30m"] }]]);
  const period = { from: 0, to: 3600, step: 15 };
  for (const [ofPanel, ofQuery, expected] of [
    ["", "", "15s 120s 3600s"],
    ["1s", "", "15s 120s 3600s"],
    ["10m", "", "600s 630s 3600s"],
    ["", "10m", "600s 2400s 3600s"],
    ["10m", "1m", "60s 240s 3600s"],
    ["10m", "$__interval", "600s 630s 3600s"],
    ["$window", "", "5400s 5430s 3600s"],
    ["$unknown", "soon", "15s 120s 3600s"],
  ]) {
    const own = withMinInterval(period, bindings, ofPanel, ofQuery);
    assert.equal(expandQuery("$__interval $__rate_interval $__range", bindings, own), expected);
  }
  assert.deepEqual(timesOf({ ...period, step: 1500 }), [600, 2100, 3600]);
  assert.deepEqual(timesOf({ ...period, step: 5400 }), [3600]);
});

test("a series is named by its legend, or by what tells it from the others", () => {
  const all = [
    { instance: "a", zone: "x", device: "sda" },
    { instance: "a", zone: "x", device: "sdb" },
    { instance: "b", zone: "y", device: "sda" },
  ];
  assert.equal(lines.namer("", all)(all[1]), "a device=sdb");
  assert.equal(lines.namer("{{ zone }}/{{constructor}}", all)(all[2]), "y/");
});

test("values are formatted in their unit, and a missing one is not zero", () => {
  for (const [value, style, panel, expected] of [
    [50, { unit: "ratio", scale: 0.01 }, { decimals: 1 }, "50.0 %"],
    [1.5e6, { unit: "packets/s" }, {}, "1.5M packets/s"],
    [0.002, { unit: "1/s" }, {}, "0.002/s"],
    [1, {}, { value_names: { 1: "Up" } }, "Up"],
    [Infinity, { unit: "bytes" }, {}, "+Inf"],
    [null, { unit: "bytes" }, {}, "–"],
  ])
    assert.equal(lines.format(value, style, panel), expected);
});

test("a stack has a gap only where none of its lines has a value", () => {
  const input = [
    { values: [1, null, null] },
    { values: [9, 9, 9], unstacked: true },
    { values: [2, 2, null] },
    { values: [4, NaN, null], negative: true },
  ];
  const expected = [
    [1, 0, null],
    [9, 9, 9],
    [3, 2, null],
    [-4, null, null],
  ];
  assert.deepEqual(lines.stack(input, true), expected);
});

test("events that are close share a marker, which is named by the most serious", () => {
  const events = [
    { time: 12, kind: "member.down" },
    { time: 10, kind: "alert.firing" },
    { time: 30, kind: "admin.settings" },
    { time: 50, kind: "member.alive" },
    { time: 101, kind: "member.down" },
  ];
  const markers = placeMarkers(events, (time) => time, 100);
  assert.deepEqual(
    markers.map(({ x, label }) => `${x} ${label}`),
    ["10 down +1", "50 alive"],
  );
});

test("combining many lines loses neither an outlier nor a part of the sum", () => {
  const input = [1, 100, 3, 2, 4].map((value) => ({ values: [value, null] }));
  const firsts = (result) => result.map(({ values }) => values[0]);
  assert.deepEqual(firsts(lines.summarise(input)), [3, 100, 1]);
  assert.deepEqual(firsts(lines.withOthers(input, 2)), [100, 4, 6]);
  assert.equal(lines.withOthers(input, 2)[2].values[1], null);
});

test("only colours reach CSS", () => {
  assert.equal(lines.cssColour("#12ab34"), "#12ab34");
  for (const text of ["url(//example.org)", "red;x:y", "constructor"])
    assert.equal(lines.cssColour(text), undefined);
});

test("a chart is fitted only to data that begins late", () => {
  const times = Array.from({ length: 61 }, (_, i) => i * 10);
  const line = ([from, to]) => ({ values: times.map((t) => (t >= from && t <= to ? 0 : null)) });
  const start = (...periods) => lines.dataStart({ times, lines: periods.map(line) });
  assert.equal(start(), Infinity);
  assert.equal(start([100, 600]), -Infinity);
  assert.equal(start([500, 600]), 490);
  assert.equal(start([500, 600], [0, 50]), -Infinity);
  assert.equal(lines.fittedSeconds(start([400, 450]), 600), 210, "a gap at the end stays in view");
  assert.equal(lines.fittedSeconds(start([600, 600]), 600), 30);
});

test("cropping a frame keeps each value at its time", () => {
  const frame = { times: [10, 20, 30], lines: [{ values: [1, 2, 3] }] };
  assert.deepEqual(lines.crop(frame, 15), { times: [20, 30], lines: [{ values: [2, 3] }] });
});

test("the charts of a page start with the earliest data of any of them", () => {
  const axis = new SharedAxis();
  for (const [id, start, expected, reason] of [
    ["empty", Infinity, undefined, "no chart has data"],
    ["new", 500, 500, "an empty chart is ignored"],
    ["older", 400, 400, "the earliest start applies"],
    ["older", 391, 400, "a change of less than a step is ignored"],
    ["older", 390, 390, "a change of a step applies"],
    ["full", -Infinity, undefined, "one chart needs the whole range"],
  ]) {
    axis.report(id, start, 10);
    assert.equal(axis.start.value, expected, reason);
  }
  axis.remove("full");
  assert.equal(axis.start.value, 390);
});

test("used and total memory are derived from gossip", () => {
  for (const [expr, total, expected] of [
    [gossip.MEMORY_USED, 100, ["mem.available", 10]],
    [gossip.MEMORY_TOTAL, 100, ["mem.available", 100]],
    [gossip.MEMORY_USED, null, undefined],
    ["swap.used", null, ["swap.used", 90]],
  ]) {
    const source = gossip.gossipSource(expr, total);
    assert.deepEqual(source && [source.metric, source.convert(90)], expected);
  }
});

test("a warning is shared while several panels have it", () => {
  const shared = new SharedWarnings();
  const report = (title, ...warnings) => shared.report(title, { title, warnings, isActive: true });
  report("CPU", "no answer", "approximate");
  assert.deepEqual([...shared.titles.value], []);
  report("Load", "no answer");
  assert.deepEqual([...shared.titles.value], [["no answer", ["CPU", "Load"]]]);
  shared.remove("Load");
  assert.deepEqual([...shared.titles.value], []);
});

test("panels that are off screen do not keep a warning that has ended", () => {
  const shared = new SharedWarnings();
  const report = (title, isActive, ...warnings) =>
    shared.report(title, { title, warnings, isActive });
  report("CPU", true, "no answer");
  report("Load", false, "no answer", "approximate");
  report("Network", false, "no answer", "approximate");
  report("CPU", true);
  assert.deepEqual([...shared.titles.value], [["approximate", ["Load", "Network"]]]);
});
