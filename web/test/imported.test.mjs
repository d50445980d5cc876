// Checks what imported panels show for given results of their queries.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const grafana = await load("../src/components/panels/grafana/index.ts");
const variables = await load("../src/components/panels/variables.ts");
const { stack } = await load("../src/components/panels/lines.ts");
// The library looks for Grafana's own globals.
globalThis.window = {};

const TIMES = [60, 120, 180];
const series = (labels, ...values) => ({
  labels,
  points: values.flatMap((value, i) =>
    value === null ? [] : [[TIMES.at(i - values.length), value]],
  ),
});
const answer = (query, ...all) => ({ query: { expr: "x", ...query }, times: TIMES, series: all });
const rule = (name, properties) => ({
  matcher: { id: "byName", options: name },
  properties: Object.entries(properties).map(([id, value]) => ({ id, value })),
});
const show = (type, view, answers, fields = {}) =>
  grafana.toFrame({ type, grafana: { type, ...view }, ...fields }, answers, TIMES, new Map());
const texts = ({ items }) =>
  items.map(({ text, colour }) => [text, colour].filter(Boolean).join(" "));
const cells = ({ tables: [{ columns, length }] }) => [
  columns.map(({ name }) => name),
  ...Array.from({ length }, (_, row) => columns.map(({ cell }) => cell(row).text)),
];

test("a stat applies its reducer, text mode and mappings", async () => {
  const result = (text, color) => ({ text, color });
  const thresholds = { steps: [{ color: "green" }, { value: 50, color: "dark-red" }] };
  const calc = (name) => ({ options: { reduceOptions: { calcs: [name] } } });
  const mapped = (type, options) => ({ defaults: { thresholds, mappings: [{ type, options }] } });
  for (const [view, expected] of [
    [{}, "7"],
    [calc("diff"), "5"],
    [calc("median"), "7"],
    [calc("range"), "88"],
    [{ ...calc("max"), defaults: { thresholds, unit: "percent" } }, "90% red"],
    [{ options: { textMode: "name" } }, "ONLINE"],
    [mapped("value", { 7: result("Down", "red") }), "Down red"],
    [mapped("range", { from: 5, to: 9, result: result("Some") }), "Some green"],
    [
      { defaults: { displayName: `is \${__field.labels.flag}` }, options: { textMode: "name" } },
      "is ONLINE",
    ],
  ]) {
    const answers = [answer({ legend: "{{flag}}" }, series({ flag: "ONLINE" }, 2, 90, 7))];
    assert.deepEqual(texts(await show("stat", view, answers)), [expected]);
  }
});

test("a stat can show a label, mapped by a regular expression", async () => {
  const mappings = [{ type: "regex", options: { pattern: "v(.*)", result: { text: "No. $1" } } }];
  const view = { options: { reduceOptions: { fields: "/^version$/" } }, defaults: { mappings } };
  const answers = [answer({ format: "table" }, series({ version: "v1.10" }, 1))];
  assert.deepEqual(texts(await show("stat", view, answers)), ["No. 1.10"]);
});

test("an empty result has no values, and the author's text for that", async () => {
  const result = { text: "Down", color: "red" };
  const defaults = { mappings: [{ type: "special", options: { match: "null", result } }] };
  assert.equal((await show("stat", {}, [answer({})])).placeholder, undefined);
  const frame = await show("stat", { defaults }, [answer({})]);
  assert.deepEqual([frame.items, frame.placeholder], [undefined, { text: "Down", colour: "red" }]);
});

test("the editor's unit and thresholds replace the imported ones", async () => {
  const fields = { unit: "bytes", thresholds: [{ from: 1000, colour: "orange" }] };
  const frame = await show(
    "stat",
    { defaults: { unit: "s" } },
    [answer({}, series({}, 2048))],
    fields,
  );
  assert.deepEqual(texts(frame), ["2.0 KiB orange"]);
});

test("a ratio is calculated from two queries", async () => {
  const binary = { left: "errors", operator: "/", right: "requests" };
  const options = { mode: "binary", binary, replaceFields: true };
  const view = {
    transformations: [{ id: "calculateField", options }],
    defaults: { unit: "percentunit" },
  };
  const answers = [
    answer({ legend: "errors" }, series({}, 20)),
    answer({ legend: "requests" }, series({}, 1000)),
  ];
  assert.deepEqual(texts(await show("stat", view, answers)), ["2%"]);
});

test("a table joins, filters, hides, renames and formats its columns", async () => {
  const answers = [
    answer(
      { id: "A", format: "table" },
      series({ host: "a", os: "x" }, 1),
      series({ host: "b", os: "y" }, 1),
      series({ host: "c", os: "z" }, 1),
    ),
    answer(
      { id: "B", format: "table" },
      series({ host: "b" }, 2048),
      series({ host: "a" }, 4096),
      series({ host: "c" }, 5),
    ),
    answer({ id: "C", format: "table" }),
  ];
  const filter = { fieldName: "Free", config: { id: "greater", options: { value: 100 } } };
  for (const join of [{ id: "merge" }, { id: "seriesToColumns", options: { byField: "host" } }]) {
    const transformations = [
      join,
      { id: "filterFieldsByName", options: { include: { pattern: "host|os|Value #[AB]" } } },
      { id: "organize", options: { renameByName: { "Value #B": "Free" } } },
      { id: "filterByValue", options: { type: "include", match: "all", filters: [filter] } },
      { id: "sortBy", options: { sort: [{ field: "Free" }] } },
    ];
    const overrides = [
      rule("Free", { unit: "bytes" }),
      rule("Value #A", { "custom.hidden": true }),
    ];
    assert.deepEqual(cells(await show("table", { transformations, overrides }, answers)), [
      ["host", "os", "Free"],
      ["b", "y", "2 KiB"],
      ["a", "x", "4 KiB"],
    ]);
  }
});

test("a transformation or matcher that the library lacks is an error", async () => {
  const answers = [answer({}, series({}, 1))];
  await assert.rejects(show("stat", { transformations: [{ id: "novel" }] }, answers), /novel/);
  const overrides = [{ matcher: { id: "novel" }, properties: [] }];
  await assert.rejects(show("stat", { overrides }, answers), /novel/);
});

test("a series with another unit has its own axis, and gaps stay gaps", async () => {
  const view = { defaults: { unit: "bytes" }, overrides: [rule("share", { unit: "percent" })] };
  const answers = [
    answer({ legend: "{{n}}" }, series({ n: "used" }, 1, null, 3), series({ n: "free" }, 1, 1, 1)),
    answer({ legend: "share" }, series({}, 5, 5, 5)),
  ];
  const [used, free, share] = (await show("timeseries", view, answers)).lines;
  assert.deepEqual(used.values, [1, null, 3]);
  assert.equal(used.axis.key, free.axis.key);
  assert.notEqual(used.axis.key, share.axis.key);
  assert.equal(share.display(5).text, "5%");
});

test("a stack in percent fills the chart", async () => {
  const view = { defaults: { custom: { stacking: { mode: "percent" } } } };
  const answers = [answer({}, series({ n: "a" }, 1, 1, 1), series({ n: "b" }, 3, 1, 0))];
  const { lines } = await show("timeseries", view, answers);
  assert.deepEqual(stack(lines, false), [
    [0.25, 0.5, 1],
    [1, 1, 1],
  ]);
});

test("the buckets of a histogram are not cumulative", async () => {
  const all = [series({ le: "+Inf" }, 10), series({ le: "2" }, 3), series({ le: "10" }, 9)];
  const { items } = await show("bars", {}, [answer({ format: "heatmap" }, ...all)]);
  assert.deepEqual(
    items.map(({ name, text }) => `${name}: ${text}`),
    ["2: 3", "10: 6", "+Inf: 1"],
  );
});

test("a query can give the limit of a gauge", async () => {
  const options = { configRefId: "B", mappings: [{ fieldName: "top", handlerKey: "max" }] };
  const answers = [answer({}, series({}, 5)), answer({ legend: "top" }, series({}, 20))];
  const { items } = await show(
    "gauge",
    { transformations: [{ id: "configFromData", options }] },
    answers,
  );
  assert.deepEqual(
    items.map(({ text, level }) => [text, level]),
    [["5", 0.25]],
  );
});

test("a panel has its own range and shift", () => {
  const to = 1_000_000;
  for (const [view, range, expected] of [
    [{ time_from: "10s" }, { last: 600 }, [-10, 0]],
    [{ time_from: "10s" }, { from: to - 600, to }, [-600, 0]],
    [{ time_shift: "2h" }, { last: 600 }, [-7800, -7200]],
    [{ time_from: "now-1m", time_shift: "1h" }, { last: 600 }, [-3660, -3600]],
  ]) {
    const own = grafana.ownRange({ grafana: view }, range, new Map(), { from: to - 600, to });
    assert.deepEqual([own.from - to, own.to - to], expected);
  }
  const invalid = { grafana: { time_shift: "soon" } };
  assert.throws(() => grafana.ownRange(invalid, { last: 1 }, new Map(), { from: 0, to }), /soon/);
});

test("only a panel that reduces to the last value means the present", () => {
  const reduce = (name) => ({ transformations: [{ id: "reduce", options: { reducers: [name] } }] });
  for (const [type, view, expected] of [
    ["stat", {}, true],
    ["stat", { options: { reduceOptions: { calcs: ["mean"] } } }, false],
    ["stat", reduce("max"), false],
    ["table", reduce("lastNotNull"), true],
    ["table", {}, false],
    ["timeseries", {}, false],
  ])
    assert.equal(grafana.showsPresent({ type, grafana: view }), expected);
});

test("a variable's regular expression gives values and texts", () => {
  const line = variables.resultText({ __name__: "card", model: "Fast 9", serial: "S-1" }, 1, 5);
  assert.equal(line, 'card{model="Fast 9",serial="S-1"} 1 5000');
  for (const [regex, expected] of [
    ['/serial="([^"]+)/', [["S-1", "S-1"]]],
    ['/model="(?<text>[^"]+)|serial="(?<value>[^"]+)/g', [["S-1", "Fast 9"]]],
    ["card", []],
  ])
    assert.deepEqual([...variables.filterOptions([line], regex)], expected);
});

test("an automatic interval divides the time range", () => {
  const bindings = variables.bind({ step: `\${__auto:30:10s}` });
  const expand = (to) => variables.expandQuery("$step", bindings, { from: 0, to, step: 1 });
  assert.deepEqual([60, 3600, 86_400].map(expand), ["10s", "120s", "3600s"]);
});
