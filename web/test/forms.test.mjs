// Checks that the forms of rules, receivers and panels change only what the user changed.

import assert from "node:assert/strict";
import test from "node:test";
import { load } from "./load.mjs";

const { ruleFields, ruleRequest, withLabels, withSeverity } = await load(
  "../src/views/alerts/rule-fields.ts",
);
const { receiverFields, receiverRequest } = await load("../src/views/alerts/receiver-fields.ts");
const { describeSeverity, identifyingLabels, stateOf } = await load(
  "../src/views/alerts/rule-state.ts",
);
const { matcher } = await load("../src/views/alerts/filter.ts");
const { editedPanel, lacksQuery, NEW_PANEL } = await load("../src/views/dashboards/panel-edits.ts");

const SEED = Number(process.env.SEED ?? 1);
const CASES = 500;
const TEXTS = ["", " padded ", "two\r\nlines", 'a "b", \\d*', "Сеть", "{{ $value }}", "up == 0"];
const SECONDS = [0, 0.25, 59, 60, 5400, 86_400.5];
const SEVERITIES = ["info", "warning", "critical"];
const KINDS =
  "webhook smtp slack ntfy pagerduty telegram discord msteams msteamsv2 alertmanager command heartbeat";

/** Runs `check` on `CASES` items, each of which `make` builds from random choices. */
function forAll(make, check) {
  let state = SEED;
  const pick = (...choices) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return choices[Math.floor((state / 2 ** 32) * choices.length)];
  };
  for (let index = 0; index < CASES; index++) {
    const item = overJson(make(pick));
    try {
      check(item);
    } catch (cause) {
      throw new Error(`case ${index} of SEED=${SEED}: ${JSON.stringify(item)}`, { cause });
    }
  }
}

const overJson = (value) => JSON.parse(JSON.stringify(value));

const anyRule = (pick) => ({
  when: pick(...TEXTS),
  for: pick(...SECONDS),
  keep_firing_for: pick(...SECONDS),
  clear: pick(null, ...TEXTS),
  severity: pick(...SEVERITIES),
  labels: pick({}, { severity: pick("page", "warning", ...TEXTS) }, { " a b": pick(...TEXTS) }),
  annotations: pick({}, { summary: pick(...TEXTS), 7: "" }),
  message: pick(null, ...TEXTS),
  advice: pick(...TEXTS),
  record: pick(null, null, "job:up:sum"),
  alert_name: pick(null, "Shared"),
  group: pick(null, "lab"),
  imported: pick(undefined, true),
  interval: pick(null, ...SECONDS),
  limit: pick(undefined, 10),
  action: { drain: pick(false, true), run: pick(null, "repair"), cooldown: pick(...SECONDS) },
  enabled: pick(false, true),
  of_a_later_version: pick(undefined, [1]),
});

const listed = (rule) => ({ name: "r", source: "custom", error: null, notes: ["slow"], ...rule });

test("every kind of rule is saved as it was opened, but for the edited field", () => {
  forAll(anyRule, (rule) => {
    const untouched = ruleFields(listed(rule));
    for (const edits of [{}, untouched])
      assert.deepEqual(ruleRequest(listed(rule), edits), {
        rules: { r: rule },
        expected: { r: rule },
      });
    for (const edit of [{ when: "new" }, { for: "7m" }, { enabled: !rule.enabled }]) {
      const { rules } = ruleRequest(listed(rule), { ...untouched, ...edit });
      assert.deepEqual(rules.r, { ...rule, ...edit });
    }
  });
});

const anyReceiver = (pick) => ({
  name: "r",
  revision: "17",
  kind: pick(...KINDS.split(" ")),
  target: pick("https://example.org/…", "<hidden>", "secret:chat"),
  to: pick([], ['"Ops, night" <ops@example.org>', "b@example.org"]),
  from: pick(null, "a@example.org"),
  options: pick(undefined, { chat_id: "<hidden>" }),
  record_only: pick(false, true),
  jobs: pick(false, true),
  imported: pick(false, true),
  nodes: pick(null, "n[1-2]"),
  link: pick(null, "https://head"),
  routing: {
    severity: pick(...SEVERITIES),
    match: pick([], ['team="a, b"', 'job=~"x*"']),
    routed_as: pick(undefined, "ops"),
  },
});

test("the request for every kind of receiver has only the edited fields", () => {
  forAll(anyReceiver, (receiver) => {
    const untouched = receiverFields(receiver);
    for (const edit of [{}, { link: "https://other" }, { record_only: !receiver.record_only }]) {
      const request = receiverRequest(receiver, { ...untouched, ...edit });
      assert.deepEqual(overJson(request), { name: "r", revision: "17", ...edit });
    }
  });
});

const anyPanel = (pick) => ({
  title: pick(...TEXTS),
  type: pick(undefined, "timeseries", "stat", "gauge", "bars", "table", "heatmap"),
  text: pick(undefined, undefined, ...TEXTS),
  grafana: pick(undefined, { type: "piechart", transformations: [{ id: "merge" }] }),
  queries: pick(
    [],
    [
      { expr: pick(...TEXTS), instant: true },
      { expr: "up", legend: " a " },
    ],
  ),
  unit: pick(undefined, "ratio", "rpm"),
  scale: pick(undefined, 0.01),
  nodes: pick(undefined, " n1 "),
  min_interval: pick(undefined, "$step"),
  thresholds: pick(undefined, [], [{ from: 5, colour: "red" }, { colour: "green" }]),
  of_a_later_version: pick(undefined, { any: [1] }),
});

test("every kind of panel is applied as it was opened, but for the edited field", () => {
  forAll(anyPanel, (panel) => {
    for (const edit of [{}, { unit: "ratio" }, { title: "New" }, { nodes: "" }])
      assert.deepEqual(editedPanel(panel, edit), { ...panel, ...edit });
  });
});

test("a new panel needs a query, and is named after it", () => {
  assert.ok(lacksQuery(NEW_PANEL));
  for (const fields of [{ text: "" }, { unsupported: ["logs"] }])
    assert.ok(!lacksQuery({ queries: [], ...fields }));
  const panel = editedPanel(NEW_PANEL, { queries: [{ expr: " " }, { expr: "up" }] });
  assert.deepEqual(panel, { title: "up", queries: [{ expr: "up" }] });
});

test("a rule's severity and its label change together", () => {
  for (const [rule, labels] of [
    [
      { group: "lab", labels: { severity: "warning", a: "b" } },
      { severity: "critical", a: "b" },
    ],
    [{ group: "lab", labels: {} }, { severity: "critical" }],
    [{ labels: { severity: "page" } }, { severity: "critical" }],
    [{ labels: {} }, {}],
  ]) {
    const edits = withSeverity(rule, ruleFields(rule), "critical");
    const saved = ruleRequest(listed(rule), edits).rules.r;
    assert.deepEqual([saved.severity, saved.labels], ["critical", labels]);
  }
  assert.equal(withLabels(ruleFields({}), [["severity", "info"]]).severity, "info");
});

test("a new rule must have a new name, and labels with one value each", () => {
  assert.deepEqual(ruleRequest(undefined, { name: " r ", when: "up" }), {
    rules: { r: { when: "up" } },
    expected: { r: null },
  });
  const labels = [
    ["a", "1"],
    ["a ", "2"],
  ];
  assert.throws(() => ruleRequest(undefined, { labels }), /twice/);
  assert.throws(() => ruleRequest(undefined, { labels: [["", "1"]] }), /needs a name/);
});

test("a new receiver omits the fields of another kind", () => {
  const edits = { name: "r ", kind: "telegram", target: " 1:a ", to: "a@b", chat: "-7" };
  assert.deepEqual(overJson(receiverRequest(undefined, edits)), {
    name: "r",
    kind: "telegram",
    target: "1:a",
    options: { chat_id: "-7" },
  });
});

test("rules that share a name do not claim each other's alerts", () => {
  const rule = (labels) => ({ alert_name: "Burn", severity: "critical", enabled: true, labels });
  const labels = { window: "1h" };
  const alerts = [{ name: "Burn", severity: "critical", state: "firing", labels }];
  const texts = (...rules) => rules.map((one) => stateOf(one, rules, alerts).text);
  assert.deepEqual(texts(rule(labels), rule({ window: "6h" })), ["1 firing", "inactive"]);
  assert.deepEqual(texts(rule(labels), rule(labels)), ["≤ 1 firing", "≤ 1 firing"]);
});

test("a silence leaves out a rule's fixed labels, unless they tell alerts apart", () => {
  const rule = (severity) => ({
    name: "Full",
    severity,
    enabled: true,
    labels: { team: "ops", disk: "{{ $labels.device }}" },
  });
  const own = { alertname: "Full", instance: "n1", disk: "sda" };
  const alert = { name: "Full", labels: { ...own, severity: "warning", team: "ops" } };
  const labels = (rules, ...others) => identifyingLabels(alert, rules, [alert, ...others]);
  assert.deepEqual(labels([rule("warning")]), own);
  assert.deepEqual(labels([rule("warning"), rule("critical")]), { ...own, severity: "warning" });
  assert.deepEqual(labels([]), alert.labels);
  assert.deepEqual(labels([rule("warning")], { labels: { ...own, team: "db" } }), alert.labels);
});

test("a severity comes with its label if that differs", () => {
  const text = (labels) => describeSeverity({ severity: "critical", labels });
  assert.equal(text({ severity: "page" }), "critical (severity=page)");
  assert.equal(text({ severity: "critical" }), "critical");
  assert.equal(text({}), "critical");
});

test("a matcher is written with Alertmanager's escapes", () => {
  assert.equal(matcher("a.b", 'x\t"\\\n'), '"a.b"="x\t\\"\\\\\\n"');
});
