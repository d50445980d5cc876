// Checks that forms change only what the user changed, notice other changes, and say what they did.
// Usage: node e2e/forms.mjs PEERMON [DIRECTORY FOR SCREENSHOTS]

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { launch, open } from "./browser.mjs";
import { startDaemon, until } from "./daemon.mjs";
import { checkLayoutsOf } from "./layouts.mjs";

const RULES = `
groups:
  - name: lab
    interval: 1s
    rules:
      - alert: Always
        expr: vector(1)
        labels: {severity: warning, team: ops}
        annotations: {summary: It always fires}
      - {record: "lab:one", expr: vector(1)}
`;

const program = resolve(process.argv[2]);
const screenshots = process.argv[3];
const directory = mkdtempSync(join(tmpdir(), "peermon-forms-"));
const pages = [];
const pager = createServer(async (request, response) => {
  pages.push({ path: request.url, body: Buffer.concat(await request.toArray()).toString() });
  response.end();
}).listen(0, "127.0.0.1");
await once(pager, "listening");
const pagerUrl = `http://127.0.0.1:${pager.address().port}`;

const head = await startDaemon(program, directory, "head");
const worker = await startDaemon(program, directory, "worker");
const token = await head.run("access", "token", "add", "browser", "--role", "admin");
const browser = await launch();
const { page, violations } = await open(browser, head.url);
/** The texts of the confirmations, which are all accepted. */
const questions = [];
try {
  await worker.run("join", /pm1-\S+/.exec(await head.run("invite"))[0]);
  await importFiles();
  page.on("dialog", (dialog) => {
    questions.push(dialog.message());
    return dialog.accept();
  });
  await page.goto(`${head.url}/#token=${token}`);
  await page.getByRole("link", { name: "Alerts" }).first().waitFor();

  for (const check of [
    importedReceiverKeepsItsSecret,
    importedRuleReachesThePager,
    ruleKeepsAnotherPersonsChange,
    silenceShowsItsMatchers,
    silenceIsCheckedLikeTheCommand,
    receiverKeepsAnotherPersonsChange,
    removedReceiverDiscards,
    panelKeepsItsScaleAndDraft,
    pathTestOutlivesItsPage,
    forgottenNodeLosesItsDrainAndHistory,
  ])
    await check().catch(async (error) => {
      console.log(
        `FAILED ${check.name}\n${(await page.locator("main").innerText()).slice(0, 2000)}`,
      );
      throw error;
    });
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
  await Promise.all([head.stop(), worker.stop()]);
  pager.closeAllConnections();
  pager.close();
  rmSync(directory, { recursive: true, force: true });
}

async function importFiles() {
  const route = {
    receiver: "none",
    group_wait: "0s",
    group_interval: "1s",
    routes: [{ matchers: ["severity=critical", "team=ops"], receiver: "pager" }],
  };
  const hook = { url: `${pagerUrl}/secret-path` };
  const receivers = [{ name: "none" }, { name: "pager", webhook_configs: [hook] }];
  writeFileSync(join(head.home, "alertmanager.yml"), JSON.stringify({ route, receivers }));
  writeFileSync(join(head.home, "prometheus.yml"), "rule_files: [rules.yml]\nscrape_configs: []\n");
  writeFileSync(join(head.home, "rules.yml"), RULES);
  await head.run("import", "prometheus.yml", "alertmanager.yml", "--record-only");
}

async function importedReceiverKeepsItsSecret() {
  const before = await listed("receiver", "pager.webhook");
  await edit("receivers", "pager.webhook");
  await shows("undoes what you change here");
  await checkLayouts("receiver", page.getByLabel("Sending nodes"));
  await click("Save receiver");
  await shows("The receiver pager.webhook is unchanged.");
  assert.equal((await listed("receiver", "pager.webhook")).revision, before.revision);

  await click("Edit");
  await page.getByLabel("Only record messages").uncheck();
  await click("Save receiver");
  await shows("Saved the receiver pager.webhook.");
}

async function importedRuleReachesThePager() {
  await edit("rules", "Records lab:one");
  await page.getByLabel("Metric to record").waitFor();
  assert.equal(await page.getByLabel("Must hold for").count(), 0);
  await click("Save rule");
  await shows("is unchanged.");

  await edit("rules", "It always fires");
  await shows("undoes what you change here");
  await page.getByRole("combobox", { name: "Severity" }).selectOption("critical");
  await click("Add label");
  await page.getByLabel("Key of label 3").fill("rack");
  await page.getByLabel("Value of label rack").fill("r1");
  await checkLayouts("rule", page.getByLabel("Value of label rack"));
  await click("Save rule");
  await shows("Saved the rule Always.");

  await until("the pager gets the alert", () => pages.length > 0);
  const { commonLabels, externalURL } = JSON.parse(pages[0].body);
  assert.deepEqual([commonLabels.severity, commonLabels.rack], ["critical", "r1"]);
  assert.equal(pages[0].path, "/secret-path");
  assert.ok([head.url, worker.url].includes(externalURL), externalURL);
}

async function ruleKeepsAnotherPersonsChange() {
  await head.run("alert", "rule", "remove", "oom-kill");
  await page.reload();
  await edit("rules", "oom-kill");
  await page.getByLabel("Must hold for").fill("soon");
  await click("Save rule");
  await page
    .getByRole("alert")
    .getByText(/for: expected a duration .* 1h30m$/)
    .waitFor();
  await page.getByLabel("Must hold for").fill("1 hour");
  await click("Save rule");
  await shows("Saved the rule oom-kill.");
  assert.equal((await listed("rule", "oom-kill")).enabled, false);

  await page.getByText("for 60m").waitFor();
  await edit("rules", "oom-kill");
  await page.getByLabel("Must hold for").fill("2m");
  await head.run("alert", "rule", "add", "oom-kill", "--advice", "Ask Ann");
  await click("Save rule");
  await shows("someone else has changed");
  await click("Save rule");
  await shows("Saved the rule oom-kill.");
  const rule = await listed("rule", "oom-kill");
  assert.deepEqual([rule.for, rule.advice], [120, "Ask Ann"]);
}

async function silenceShowsItsMatchers() {
  await go("alerts?filter=alertname%3DAlways severity%3Dcritical");
  await page.locator(".alert-row", { hasText: "It always fires" }).getByText("Silence").click();
  const matchers = page.locator(".silence-matchers code", { hasNotText: /severity|team|rack/ });
  assert.match(await matchers.innerText(), /alertname="Always"/);
  await checkLayouts("matchers", matchers);
}

async function silenceIsCheckedLikeTheCommand() {
  await go("alerts/silences");
  await click("New silence");
  await page.getByLabel("Rule").fill("Allways");
  await click("Create silence");
  await shows('no rule matches "Allways"');
  await page.getByLabel("Rule").fill("Alw*");
  await page.getByLabel("Comment").fill("rack move");
  await click("Create silence");
  await shows("Created the silence");
  const [{ id }] = await head.json("alert", "silence", "list");
  await page.getByRole("listitem").getByText(id).waitFor();
  await checkLayouts("silences", page.getByRole("listitem").getByText(id));

  await go("alerts?filter=team%3Dop* FIRES");
  await shows(`silenced by ${id}`);
  await page.getByLabel("Filter alerts").fill("team=~(");
  await shows("invalid regular expression");
  await go("alerts/why?name=Always");
  await shows('Its reason is "rack move"');
  await shows("but not while it is muted");

  await go("alerts/silences");
  await click("End");
  await shows(`Ended the silence ${id}.`);
  await until("the next page is the repeat", async () =>
    (await head.run("alert", "why", "Always")).replace(/\s+/g, " ").includes("is the repeat in"),
  );
}

async function receiverKeepsAnotherPersonsChange() {
  const add = ["alert", "receiver", "add", "hook", "--webhook", `${pagerUrl}/hook`];
  await head.run(...add, "--match", "team=none");
  await go("alerts/receivers");
  await click("Test", row("team="));
  await shows("The trial message was accepted.");

  await click("Edit", row("team="));
  await page.getByLabel("URL").fill(`${pagerUrl}/new`);
  await head.run(...add, "--match", "team=other", "--replace");
  await click("Save receiver");
  await shows("someone else has changed");
  await click("Save receiver");
  await shows("Saved the receiver hook.");
  assert.equal(await page.getByText("The trial message was accepted.").count(), 0);
  assert.deepEqual((await listed("receiver", "hook")).routing.match, ['team="other"']);
}

async function removedReceiverDiscards() {
  await click("Remove", row("pager.webhook"));
  await shows("Removed the receiver pager.webhook.");
  assert.match(questions.at(-1), /routes to pager will then discard/);
  await go("alerts/routes?labels=severity%3Dcritical,team%3Dops");
  await shows("goes to no receiver. The route to pager has no receiver, and discards it.");
}

async function panelKeepsItsScaleAndDraft() {
  const panel = { title: "Load", type: "stat", queries: [{ expr: "vector(15)" }] };
  const scaled = { ...panel, unit: "ratio", scale: 0.01, nodes: "head" };
  const dashboard = { title: "Сеть 1", rows: [{ panels: [scaled] }] };
  await go("saved");
  await page.getByLabel("A JSON file").setInputFiles({
    name: "net.json",
    mimeType: "application/json",
    buffer: Buffer.from(JSON.stringify(dashboard)),
  });
  await click("Save");
  await page.waitForURL(/dashboards\/set-1$/);

  await click("Edit");
  await click("Edit panel");
  await page.getByLabel("Unit").selectOption("bytes");
  await page.getByLabel("Unit").selectOption("ratio");
  assert.equal(await page.getByLabel("Only these nodes").inputValue(), "head");
  await checkLayouts("panel", page.getByLabel("Only these nodes"));
  await page.getByLabel("Only these nodes").fill("worker");
  await click("Apply");

  const theirs = { ...dashboard, description: "Theirs" };
  await api("dashboards/save", { name: "set-1", dashboard: theirs });
  await click("Save");
  await shows("changed this dashboard");
  await checkLayouts("conflict", page.getByRole("button", { name: "Export" }));
  await click("Save as a copy");
  await page.waitForURL(/dashboards\/set-1-copy$/);
  const copy = await api("dashboards/get?name=set-1-copy");
  assert.deepEqual(copy.dashboard.rows[0].panels, [{ ...scaled, nodes: "worker" }]);
  assert.equal((await api("dashboards/get?name=set-1")).dashboard.description, "Theirs");
}

async function pathTestOutlivesItsPage() {
  // The test lasts until this script ends it.
  const requests = [];
  await page.route("**/api/v1/paths/run", (route) => requests.push(route));
  await go("network");
  await page.getByRole("combobox", { name: "From" }).fill(" head ");
  await page.getByRole("combobox", { name: "To", exact: true }).fill("worker ");
  await page.getByLabel("Limit in Mbit/s").fill("2.5");
  await click("Run test");
  await until("the test starts", () => requests.length === 1);
  const { a, b, cap_bits_per_second } = requests[0].request().postDataJSON();
  assert.deepEqual([a, b, cap_bits_per_second], ["head", "worker", 2.5e6]);

  await go("saved");
  await shows("Saved dashboards");
  await go("network");
  await shows("Testing head to worker");
  await page.reload();
  await shows("The test from head to worker has no result");
  await checkLayouts("paths", page.getByText("has no result"));
}

async function forgottenNodeLosesItsDrainAndHistory() {
  await head.run("drain", "worker", "--reason", "leaving");
  await until("head has a copy", async () => (await api("history/recorded?node=worker")).length);
  await worker.stop();
  await go("admin");
  await page.getByRole("region", { name: "Drained nodes" }).getByText("leaving").waitFor();
  await click("Forget");
  await shows("Forgot worker.");
  await page.getByRole("region", { name: "Drained nodes" }).getByText("None.").waitFor();

  await click("Delete history");
  await shows("Deleted what worker recorded");
  assert.match(questions.at(-1), /monitoring-problem/);
  await checkLayouts("admin", page.getByRole("button", { name: "Delete history" }));

  await head.run("alert", "rule", "add", "few", "--when", "sum(count_over_time(up[1h])) < 1e6");
  await until("the rule has a note", async () => (await listed("rule", "few")).notes);
  for (const tab of ["rules", "why?name=few"]) {
    await go(`alerts/${tab}`);
    await shows("starts no alert that missing samples could explain");
  }
}

function go(path) {
  return page.goto(`${head.url}/#/${path}`);
}

function click(name, scope = page) {
  return scope.getByRole("button", { name, exact: true }).click();
}

function shows(text) {
  return page.getByRole("main").getByText(text).first().waitFor();
}

function row(hasText) {
  return page.locator(".alert-row", { hasText });
}

async function edit(tab, text) {
  await go(`alerts/${tab}`);
  await click("Edit", row(text));
}

async function listed(kind, name) {
  return (await head.json("alert", kind, "list")).find((one) => one.name === name);
}

/** A `body` makes it a POST. */
async function api(path, body) {
  const response = await fetch(`${head.url}/api/v1/${path}`, {
    method: body ? "POST" : "GET",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    body: body && JSON.stringify(body),
  });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${text}`);
  return JSON.parse(text);
}

function checkLayouts(name, essential) {
  return checkLayoutsOf(page, name, essential, screenshots);
}
