// End-to-end tests of the web UI against a five-node demo cluster. Usage: `node e2e/run.mjs
// PEERMON`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { checkAccessibility, launch, open, preferCurrentProcesses } from "./browser.mjs";
import { startDemo } from "./demo.mjs";

const [peermon] = process.argv.slice(2);
if (!peermon) {
  console.error("usage: node e2e/run.mjs PEERMON (a binary built with the web UI)");
  process.exit(2);
}
const started = Date.now();

const demo = await startDemo(peermon);
const local = demo.nodes.get("here-1");
const browser = await launch();
const { page, violations } = await open(browser, local.http);
await preferCurrentProcesses(page);
let failed = null;

async function step(name, work) {
  if (failed) return;
  const stepStarted = Date.now();
  try {
    await work();
    console.log(`ok ${name} (${((Date.now() - stepStarted) / 1000).toFixed(1)} s)`);
  } catch (e) {
    failed = e;
    console.log(`FAILED ${name}\n${e.stack}`);
    console.log(
      `content of ${page.url()}:\n${(await page.innerText("body").catch(() => "(unavailable)")).slice(0, 3000)}`,
    );
  }
}

const visit = (hash) => page.goto(`${local.http}/${hash}`);
const main = page.locator("main");
const row = (name) => page.locator(".rows tbody tr", { hasText: name });
const openTab = (name) =>
  page.getByRole("navigation", { name: "Tabs" }).getByRole("link", { name }).click();
const waitForRows = (n) =>
  page.waitForFunction(
    (n) => document.querySelectorAll(".rows tbody tr:not(.space)").length === n,
    n,
  );
/** Polls `check` until it returns true. On timeout, fails with its last result. */
async function until(description, check) {
  let last;
  for (let i = 0; i < 200; i++) {
    last = await check();
    if (last === true) return;
    await page.waitForTimeout(100);
  }
  assert.fail(`timed out waiting until ${description}; last result: ${JSON.stringify(last)}`);
}

await step("the UI is served with a strict content security policy", async () => {
  const response = await visit("");
  assert.equal(response.status(), 200);
  const policy = response.headers()["content-security-policy"] ?? "";
  assert.match(policy, /default-src 'none'/);
  assert.doesNotMatch(policy, /unsafe/);
  await page.locator(".card .big", { hasText: "5 of 5" }).waitFor();
  const paint = await page.evaluate(
    () => performance.getEntriesByName("first-contentful-paint")[0]?.startTime,
  );
  console.log(`   first contentful paint after ${Math.round(paint)} ms`);
});

await step("watch: live samples, a misspelled metric and a named channel", async () => {
  await visit("#/watch");
  const metric = page.getByLabel("Metric or query", { exact: true });
  await metric.fill("cpu.bsy");
  await metric.press("Enter");
  await main.getByText("did you mean cpu.busy").waitFor();

  await metric.fill("cpu.busy");
  await metric.press("Enter");
  await main.getByRole("row", { name: /replay-file-server cpu.busy .*%/ }).waitFor();

  await main.getByRole("link", { name: "queues" }).click();
  await main.getByRole("row", { name: "queue=render 100" }).waitFor();
  await visit("#/overview");
});

await step("overview: heat map, best nodes, tooltips and keyboard navigation", async () => {
  const pressure = page.locator(".card", { hasText: "Pressure" }).locator(".big");
  const first = await pressure.innerText();
  await until("the totals update", async () => (await pressure.innerText()) !== first || first);

  await page.getByRole("combobox", { name: "Group by" }).selectOption("label.values");
  const map = page.getByRole("application", { name: /Map of 5 nodes, coloured by CPU/ });
  await map.waitFor();
  await page.locator(".best-nodes li").first().waitFor();
  assert.match(await page.locator(".best-nodes li").first().innerText(), /available/);
  // A new problem can move the map away from the pointer.
  await until("the tooltip appears", async () => {
    await map.hover({ position: { x: 40, y: 40 } });
    return page.locator(".tip", { hasText: "here-1" }).isVisible();
  });

  await page.getByRole("combobox", { name: "Colour by" }).selectOption("mem");
  await page.getByRole("application", { name: /coloured by Memory/ }).focus();
  await page.keyboard.press("End");
  await page
    .locator(".map [aria-live]", { hasText: /^replay-idle-desktop, alive, Memory/ })
    .waitFor({ state: "attached" });

  // This label puts the replayed nodes in a second group, which a narrow window shows below the
  // first. Arrow keys must cross between groups.
  const canvas = page.locator(".map canvas");
  const { height } = await canvas.boundingBox();
  await page.setViewportSize({ width: 600, height: 900 });
  await until("the groups are stacked", async () => (await canvas.boundingBox()).height > height);
  await page.keyboard.press("Home");
  await page.locator(".map [aria-live]", { hasText: /^here-1/ }).waitFor({ state: "attached" });
  await page.keyboard.press("ArrowDown");
  await page.locator(".map [aria-live]", { hasText: /^replay-/ }).waitFor({ state: "attached" });
  await page.keyboard.press("End");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: /replay-idle-desktop/ }).waitFor();
  await page.getByRole("region", { name: "Health" }).waitFor();
  await page.setViewportSize({ width: 1440, height: 900 });
});

/** Returns the next complete answer from a matching URL. The page cancels requests that it replaces. */
async function nextJson(url) {
  let body;
  await page.waitForResponse(async (response) => {
    if (!url.test(response.url()) || !response.ok()) return false;
    const parsed = await response.json().catch(() => undefined);
    body ??= parsed;
    return body !== undefined;
  });
  return body;
}

await step("node: history, synchronised charts, facts and health", async () => {
  const stored = nextJson(/\/query\?query=cpu\.busy/);
  await visit("#/node/replay-file-server?last=120");
  const { points } = (await stored).series[0];
  assert.ok(points.length > 2, `too few history samples: ${points}`);
  // Charts are drawn only while they are on screen, and the panels above them grow as they load.
  await until("six charts are drawn", async () => {
    await page.getByRole("figure", { name: "Pressure" }).scrollIntoViewIfNeeded();
    const drawn = await page.locator(".chart .uplot canvas").count();
    return drawn >= 6 || drawn;
  });
  await until(
    "a chart shows the current value",
    async () =>
      /CPU: busy \d+ %/.test(await page.locator(".chart-box").first().getAttribute("aria-label")) ||
      "none",
  );

  const over = page.locator(".u-over").first();
  await until("all charts show the same time", async () => {
    await over.hover();
    const times = await page.locator(".chart-tip:visible").allInnerTexts();
    return (times.length >= 6 && new Set(times.map((t) => t.slice(0, 8))).size === 1) || times;
  });

  // A chart can move or be redrawn during the drag.
  const zoomed = page.getByRole("button", { name: "Custom", pressed: true });
  await until("dragging zooms the charts", async () => {
    if (await zoomed.isVisible()) return true;
    const area = await over.boundingBox();
    await page.mouse.move(area.x + area.width - 30, area.y + 50);
    await page.mouse.down();
    await page.mouse.move(area.x + area.width - 120, area.y + 50, { steps: 4 });
    await page.mouse.up();
    return zoomed.waitFor({ timeout: 3000 }).then(
      () => true,
      () => "not zoomed",
    );
  });
  await page.goBack();
  await page.getByRole("button", { name: "2 min", pressed: true }).waitFor();
  await page.getByRole("button", { name: "10 min" }).click();

  await page.locator(".health .problem", { hasText: "The render queue" }).waitFor();
  await page
    .getByRole("img", { name: /^\d+ of \d+ succeeded/ })
    .first()
    .waitFor();

  assert.equal(await page.getByRole("navigation").count(), 2);
  await openTab("System");
  await page.getByText("Xeon").waitFor();
  await page.getByText("No resources are reserved on this node").waitFor();

  await visit("#/node/here-1");
  await page
    .locator(".probes summary", { hasText: /self-probes.*can reach 4 of 4 peers/ })
    .waitFor();
  await page.locator(".usage tbody tr").first().waitFor();
  await openTab("Compute");
  await page.getByRole("img", { name: /^\d+ CPUs?, busiest: CPU \d+ at/ }).waitFor();
  await openTab("Network");
  await page.locator(".devices tbody tr", { hasText: /^lo / }).waitFor();

  await visit("#/node/missing");
  await page.getByText("Node not found").waitFor();
});

await step("remote node: processes, devices and probes, or one error", async () => {
  const report = nextJson(/\/processes$/);
  await visit("#/node/here-2");
  assert.equal((await report).name, "here-2");
  await page.locator(".probes summary", { hasText: /^2 self-probes/ }).waitFor();
  await openTab("Network");
  await page.locator(".devices tbody tr", { hasText: /^lo / }).waitFor();
  await openTab("System");
  await page.getByText("peermon ps here-2").waitFor();
  await openTab("Processes");
  await page.locator(".processes tbody tr").first().waitFor();

  const error = page.locator(".node-head").getByText("cannot query here-2");
  demo.nodes.get("here-2").signal("SIGSTOP");
  try {
    await error.waitFor();
    await page.locator(".processes").waitFor({ state: "detached" });
    assert.equal(await error.count(), 1);
    await page.locator(".pill-live").waitFor();
  } finally {
    demo.nodes.get("here-2").signal("SIGCONT");
  }
  await page.locator(".processes tbody tr").first().waitFor();
  await error.waitFor({ state: "detached" });

  await visit("#/node/replay-file-server");
  await page.getByRole("heading", { name: /replay-file-server/ }).waitFor();
  await page.locator(".probes").waitFor();
  assert.equal(await page.getByRole("columnheader", { name: "Process" }).count(), 0);
  assert.equal(await page.getByText("cannot query").count(), 0);
});

await step("tabs: Ctrl-click keeps the current view, and a hidden tab disconnects", async () => {
  await visit("#/nodes");
  const opened = page.context().waitForEvent("page");
  await row("here-2")
    .getByRole("link")
    .click({ modifiers: ["Control"] });
  await (await opened).close();
  assert.match(page.url(), /#\/nodes/);

  // A tab that starts hidden gets no visibilitychange event.
  const tab = await page.context().newPage();
  await tab.clock.install();
  await tab.addInitScript(() => Object.defineProperty(document, "hidden", { get: () => true }));
  const live = (r) => r.url().includes("/api/v1/live");
  const requested = tab.waitForRequest(live);
  await tab.goto(local.http);
  await requested;
  const ended = tab.waitForEvent("requestfailed", { predicate: live });
  await tab.clock.fastForward(21_000);
  await ended;
  await tab.close();
});

await step("j and Enter open a node when the table does not have focus", async () => {
  await visit("#/nodes");
  await waitForRows(5);
  await page.locator("main").click({ position: { x: 2, y: 2 } });
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: /here-1/ }).waitFor();
});

await step("the duration of a probe failure keeps advancing", async () => {
  const { argv } = demo.nodes.get("here-2");
  const notice = JSON.stringify({ topic: "health", text: "test failure", seconds: 60 });
  execFileSync("curl", [
    "-sf",
    "--unix-socket",
    argv[argv.indexOf("--socket") + 1],
    "-d",
    notice,
    "http://x/api/v1/announce",
  ]);
  await visit("#/node/here-2");
  const failure = page.locator(".health .problem", { hasText: "test failure" });
  const duration = async () => Number.parseFloat((await failure.innerText()).split(" for ").pop());
  const first = await duration();
  await until("the duration increases", async () => (await duration()) >= first + 2 || first);
});

await step("table: filters, error positions, sorting, columns and keys", async () => {
  await visit("#/nodes");
  await waitForRows(5);
  await page.locator("main").click({ position: { x: 2, y: 2 } });
  await page.keyboard.press("/");
  await page.keyboard.type("idle");
  await waitForRows(1);
  await page.locator("#filter").fill('name ~ "replay-*"');
  await waitForRows(3);

  await page.locator("#filter").fill("cpu.busy < 80");
  const alert = page.locator("#filter-error");
  await alert.getByText(/column 12: .*cpu\.busy.*80%/).waitFor();
  assert.equal(await alert.locator("pre").innerText(), "           ^^");
  assert.equal(await page.locator("#filter").getAttribute("aria-invalid"), "true");

  await page.locator("#filter").fill("mem.total > 1PiB");
  await page.getByText("No nodes match the filter").waitFor();
  await page.getByRole("button", { name: "Show all 5" }).click();
  await waitForRows(5);

  await page.getByRole("button", { name: "Memory" }).click();
  const sorted = await page.locator("th[aria-sort]").innerText();
  assert.match(sorted, /Memory/);

  await page.locator("summary", { hasText: "Columns" }).click();
  await page.getByLabel("Zone", { exact: true }).check();
  await page.getByRole("columnheader", { name: "Zone" }).waitFor();
  await page.getByRole("button", { name: "Reset to defaults" }).click();
  await page.locator("summary", { hasText: "Columns" }).click();

  await page.getByRole("button", { name: "Name" }).click();
  // The selection from an earlier step is still active.
  await page.keyboard.press("Home");
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "here-2" }).waitFor();
});

await step("search: finds a node from another view", async () => {
  await page.keyboard.press("/");
  await page.keyboard.type("busy");
  await page.getByRole("option", { name: /replay-busy-compute/ }).waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: /replay-busy-compute/ }).waitFor();
  await page.getByRole("region", { name: "Health" }).waitFor();
});

await step("placement: ranking, reasons, commands and validation", async () => {
  await page.keyboard.press("w");
  await page.getByLabel("Number of machines").fill("2");
  await page.getByLabel("Available memory").fill("2G");
  await page.locator(".ranking > li").nth(1).waitFor();
  assert.match(await page.locator(".ranking .reasons").first().innerText(), /available/);
  await page.getByText("peermon best -n 2 --mem 2G --explain").waitFor();
  await page.getByRole("button", { name: "Copy the command to run this query" }).click();
  await page
    .getByRole("status")
    .filter({ hasText: /copied/ })
    .waitFor({ state: "attached" });

  // Run the displayed command in a shell to check its quoting.
  await page.getByLabel("Condition").fill('name ~ "replay-*"');
  const command = page.locator(".command code", { hasText: "--where" }).first();
  const output = execFileSync(
    "sh",
    ["-c", (await command.innerText()).replace("peermon", peermon)],
    { encoding: "utf8", env: { ...process.env, PEERMON_API: local.http } },
  );
  assert.match(output, /1\. replay-/);

  await page.getByLabel("Condition").fill("");
  await page.getByLabel("Available memory").fill("lots");
  await page.getByText("Enter a size such as 16G or 500MB.").waitFor();
  await page.getByLabel("Available memory").fill("");
  await page.getByLabel("Condition").fill("cpu.bsy < 50%");
  await page.locator("#which-where-error", { hasText: /column 1: .*metric.*cpu\.bsy/ }).waitFor();

  await page.getByLabel("Condition").fill("");
  await page.getByLabel("Idle CPUs").fill("4096");
  await page.getByText("No node meets the requirements").waitFor();
  await page.locator(".left-out dt").first().waitFor();
  await page.getByRole("button", { name: "Clear" }).click();
  await page.locator(".ranking > li").first().waitFor();
});

await step("the Zones and Daemon views show data", async () => {
  await visit("#/zones");
  await page.getByRole("img", { name: /^3 zones\..*chicago: 2 up, relays/ }).waitFor();
  await visit("#/daemon");
  await page.getByRole("heading", { name: /peermon \d.* on here-1/ }).waitFor();
  await page.getByText("gossip.rx.datagrams").waitFor();
});

await step("the Services view lists and filters instances", async () => {
  await visit("#/services");
  const panel = page.getByRole("region", { name: "api" });
  await panel.getByText("healthy", { exact: true }).first().waitFor();
  await page.getByLabel("Filter services").fill("here-1");
  await panel.getByRole("row").nth(2).waitFor({ state: "detached" });
  // Keyboard shortcuts do not apply while a field has focus.
  await page.getByLabel("Filter services").blur();
});

await step("theme: follows the system, and an override survives a reload", async () => {
  const theme = () => page.evaluate(() => document.documentElement.dataset.theme);
  assert.equal(await theme(), "light");
  await page.emulateMedia({ colorScheme: "dark" });
  await until("the theme follows the system", async () => (await theme()) === "dark" || theme());
  await page.keyboard.press("t");
  assert.equal(await theme(), "light");
  await page.reload();
  assert.equal(await theme(), "light");
  await page.locator("[data-theme-switch]").click();
  assert.equal(await theme(), "dark");
  await page.keyboard.press("?");
  await page.getByRole("dialog", { name: "Help" }).waitFor();
  await page.keyboard.press("Escape");

  await page.emulateMedia({ colorScheme: "light" });
  await page.locator("[data-theme-switch]").click();
});

/** Every view, and a selector that matches once its data has arrived. */
const VIEWS = Object.entries({
  "#/": ".problems-panel",
  "#/nodes": ".rows",
  "#/node/replay-busy-compute?last=86400": ".chart canvas",
  "#/node/here-1?tab=processes": ".processes",
  "#/which": ".ranking",
  "#/compare": "[aria-label=Groups] td",
  "#/jobs": "[aria-label='Unused allocation'] td",
  "#/jobs/4712": ".chart canvas",
  "#/gpus": ".gpu-cells li",
  "#/workloads": "[aria-label=Workloads] td",
  "#/dashboards": ".chart canvas",
  "#/storage": ".chart canvas",
  "#/switches": ".chart:not([data-state=loading])",
  "#/saved": "[aria-label='Saved dashboards'] td",
  "#/dashboards/example": ".chart table",
  "#/explorer": ".explorer canvas",
  "#/watch?selector=cpu.busy": ".spark",
  "#/alerts": ".alert-group",
  "#/alerts/silences": "[aria-label=Silences] li",
  "#/alerts/rules": "[aria-label=Rules] .alert-row",
  "#/network": ".path-matrix",
  "#/zones": ".world",
  "#/targets": "[aria-label=Sources] td",
  "#/targets/example-switch": "[aria-label=Ports] td",
  "#/services": "[aria-label=api]",
  "#/admin": "[aria-label='Audit log'] td",
  "#/daemon": "text=gossip.rx.datagrams",
});

/** Opens a view, waits for its data and expands all collapsed sections. */
async function openView(hash, loaded) {
  await visit(hash);
  // Charts load only on screen, and on a phone those of a node are below its values.
  await until(`${hash} shows ${loaded}`, async () => {
    await page.evaluate(() =>
      document.querySelector("[data-view=node] .panel-grid")?.scrollIntoView(),
    );
    return main.locator(loaded).filter({ visible: true }).first().isVisible();
  });
  await page.evaluate(() => {
    for (const details of document.querySelectorAll("main details")) details.open = true;
  });
}

/** Opens a tab whose cluster is one idle node with the given vitals, saturated if `busy`. */
async function openWithNode(vitals, busy, facts = {}, drained = undefined, problem = undefined) {
  const [node] = await (await fetch(`${local.http}/api/v1/nodes`)).json();
  const values = { health: 1, "net.rx.rate": 0, "net.tx.rate": 0, ...vitals };
  const view = { ...node, facts: { ...node.facts, ...facts }, notices: [], drained };
  const update = {
    metrics: Object.keys(values),
    nodes: [{ index: 0, node: view }],
    rows: [[0, Object.values(values)]],
    ages: [0],
  };
  const best = [{ ...node, busy, reasons: ["test reason"] }];

  const tab = await page.context().newPage();
  await tab.route("**/api/v1/best?*", (route) => route.fulfill({ json: { best, left_out: [] } }));
  const problems = problem ? [{ node: node.name, node_id: node.id, ...problem }] : [];
  await tab.route("**/api/v1/problems*", (route) =>
    route.fulfill({ json: { problems, warnings: [] } }),
  );
  // The node has no history, so its charts show the gossiped vitals.
  await tab.route("**/api/v1/query?*", (route) => route.fulfill({ status: 404 }));
  await tab.route("**/api/v1/series?*", (route) => {
    const value = values[new URL(route.request().url()).searchParams.get("metric")];
    const series = [{ values: Array(10).fill(value ?? null) }];
    return route.fulfill({ json: { series, step_seconds: 2, end_seconds_ago: 0 } });
  });
  await tab.addInitScript(
    (event) => {
      // Playwright's routes cannot keep a response open, so replace `fetch` for the stream.
      const realFetch = fetch;
      const start = (stream) => {
        setInterval(() => stream.enqueue(new TextEncoder().encode(event)), 500);
      };
      window.fetch = async (url, options) =>
        url.includes("/live")
          ? new Response(new ReadableStream({ start }))
          : realFetch(url, options);

      // Record the text of each canvas since it was last cleared.
      const context = CanvasRenderingContext2D.prototype;
      const { clearRect, fillText } = context;
      context.clearRect = function (...args) {
        this.canvas.labels = [];
        clearRect.apply(this, args);
      };
      context.fillText = function (...args) {
        this.canvas.labels?.push(args[0]);
        fillText.apply(this, args);
      };
    },
    `data: ${JSON.stringify(update)}\n\n`,
  );
  await tab.goto(local.http);
  return tab;
}

await step("the best node is starred, with a warning if it is saturated", async () => {
  for (const busy of [false, true]) {
    const tab = await openWithNode({}, busy);
    await tab.getByText(busy ? "All nodes are busy" : "test reason").waitFor();
    assert.equal(await tab.locator(".rows").getByText("★").count(), 1);
    await tab.close();
  }
});

await step("a job among the workloads leads to its report", async () => {
  await page.evaluate(() => (location.hash = "#/workloads?filter=SAMPLE"));
  await page.getByRole("row", { name: /sample-web.*container/ }).waitFor();
  await page.getByLabel("Period").selectOption("Last hour");
  const totals = page.getByRole("region", { name: "Totals by user" });
  await totals.getByRole("columnheader", { name: "CPU time" }).waitFor();
  await totals.getByRole("row", { name: /^ada job \d/ }).waitFor();
  await page.getByRole("link", { name: "4712" }).first().click();
  await page.getByText("The job used 1 of 16 CPUs; ask for fewer.").waitFor();
  await page.getByRole("img", { name: /CPUs in use: .*requested 16/ }).waitFor();
});

await step("a full file system appears in the problems, the table and the charts", async () => {
  const problem = { tag: "disk", message: "a file system is 99 % full", severity: "critical" };
  const vitals = { "fs.used.max": 0.99, "disk.busy": 0 };
  const tab = await openWithNode(vitals, false, {}, undefined, problem);
  await tab.locator(".rows td.critical", { hasText: /^99 ?%/ }).waitFor();
  await tab
    .getByRole("img", { name: /^99 ?% full/ })
    .locator(".critical")
    .waitFor();
  await until("the tile names its reason", async () => {
    const labels = await tab.locator(".map canvas").evaluate((canvas) => canvas.labels ?? []);
    return labels.some((label) => /file system|disk/.test(label)) || labels;
  });
  await tab
    .locator(".problems li", { hasText: /file system is 99 ?% full/ })
    .getByRole("link")
    .click();
  await tab.getByRole("figure", { name: "Fullest file system" }).scrollIntoViewIfNeeded();
  await tab.getByRole("img", { name: /Fullest file system: used 99/ }).waitFor();
  await tab.close();
});

await step("a drained node is marked as such", async () => {
  const tab = await openWithNode({}, false, {}, "not for jobs");
  await tab.locator(".rows td", { hasText: /^drained$/ }).waitFor();
  await tab.locator(".rows").getByRole("link").first().click();
  await tab.getByText("Drained: not for jobs").waitFor();
  await tab.close();
});

await step("by keyboard: from a problem to its node, GPUs, alerts and runbook", async () => {
  await visit("#/");
  await page.getByLabel("Filter nodes").pressSequentially("ecc errors");
  await page.getByRole("heading", { name: "Nodes (1 of 5)" }).waitFor();
  await page.getByLabel("Filter nodes").clear();
  const fault = page.locator(".problems li", { hasText: /GPU/ });
  await fault.first().waitFor();
  assert.equal(await fault.count(), 1);
  await fault.getByRole("link").press("Enter");

  await page.locator(".node-gpus .gpu-faulty").waitFor();
  await page.locator(".health summary", { hasText: /GPU/ }).press("Enter");
  await page.locator(".health").getByText("It clears").waitFor();
  const chart = await page.getByRole("figure", { name: "CPU", exact: true }).boundingBox();
  assert.ok(chart.y + chart.height <= 900, "the first screen has a whole chart");

  await page.keyboard.press("g");
  await page.getByRole("group", { name: "GPU totals" }).waitFor();
  await page.getByRole("button", { name: "Details of replay-busy-compute" }).press("Enter");
  await page.getByRole("link", { name: "job 4713" }).first().waitFor();

  await page.keyboard.press("a");
  await page.locator(".alert-group").nth(1).waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type('alertname=~"example-.*"');
  await page.locator(".alert-group").nth(1).waitFor({ state: "detached" });
  assert.match(await page.getByRole("link", { name: "Runbook" }).getAttribute("href"), /runbooks/);
  const label = page.getByRole("button", { name: "queue=render" });
  assert.equal(await label.isVisible(), false);
  await page.getByText("labels and details").press("Enter");
  await label.press("Enter");
  await page.waitForURL(/filter=.*queue%3D/);
  await page.getByRole("link", { name: "Rules" }).press("Enter");
  await page.locator(".alert-row", { hasText: /1 firing.*example-queue/ }).waitFor();
});

await step("the axes of an idle node have no duplicate labels", async () => {
  const tab = await openWithNode({}, false);
  await tab.locator(".rows a").click();
  await tab.getByRole("figure", { name: "Network" }).scrollIntoViewIfNeeded();
  const canvas = tab.getByRole("img", { name: /^Network/ }).locator("canvas");
  let labels;
  await until("the rate axis is drawn", async () => {
    labels = await canvas.evaluate((c) => c.labels ?? []);
    return labels.filter((label) => label.endsWith("B/s")).length > 1 || labels;
  });
  assert.deepEqual(labels, [...new Set(labels)]);
  await tab.close();
});

await step("the navigation leads to every view", async () => {
  const visited = new Set(["#/"]);
  const links = (name) => page.getByRole("navigation", { name }).getByRole("link");
  await visit("#/overview");
  for (const section of await links("Sections").all()) {
    await section.click();
    await section.and(page.locator("[aria-current]")).waitFor();
    for (const link of [section, ...(await links(/views$/).all())])
      visited.add(await link.getAttribute("href"));
  }
  visited.delete("#/overview");
  const topLevel = VIEWS.map(([hash]) => hash.split("?")[0]).filter(
    (hash) => hash.split("/").length === 2,
  );
  assert.deepEqual([...visited], topLevel);
});

await step("an alert on the overview leads to the diagnosis of its node", async () => {
  const tab = await page.context().newPage();
  const evidence = { processes: ["stress (PID 7)"] };
  const alert = { id: "1", name: "heat", node: "here-2", state: "firing", evidence };
  const { id: node_id } = await (await fetch(`${local.http}/api/v1/nodes/here-2`)).json();
  const problems = [{ node: "here-2", node_id, message: "too hot", severity: "critical", alert }];
  await tab.route("**/api/v1/alerts", (route) => route.fulfill({ json: { alerts: [alert] } }));
  await tab.route("**/api/v1/problems*", (route) =>
    route.fulfill({ json: { problems, warnings: [] } }),
  );
  await tab.goto(local.http);
  const problem = tab.locator(".problems li.severe", { hasText: "too hot" });
  await problem.waitFor();
  const marked = tab.locator(".rows tr", { hasText: "here-2" });
  await marked.getByRole("img", { name: "critical" }).waitFor();
  assert.doesNotMatch(await marked.innerText(), /●/);
  await problem.getByRole("link", { name: "here-2" }).click();
  await tab.getByRole("heading", { name: "here-2" }).waitFor();
  await tab.locator(".health summary", { hasText: "too hot" }).press("Enter");
  await tab.getByText("top process: stress").waitFor();
  await tab.getByRole("region", { name: "Diagnosis" }).waitFor();
  await tab.close();
});

await step("the world map shows the zones and the round-trip times between them", async () => {
  await visit("#/zones");
  await until("the mesh has measured all three links", async () => {
    const labels = await page.locator(".world .link + text").allTextContents();
    return labels.filter((label) => /^[\d.]+ ms/.test(label)).length === 3 || labels;
  });
  assert.equal(await page.locator(".world .site").count(), 3);
});

await step("the world map marks a lossy link and a zone without valid coordinates", async () => {
  const lossy = await page.context().newPage();
  const links = [{ from: "here-1", to: "replay-file-server", rtt_seconds: 0.104, loss: 0.03 }];
  await lossy.route("**/api/v1/paths/mesh", (route) => route.fulfill({ json: { links } }));
  await lossy.goto(`${local.http}/#/zones`);
  await lossy.locator(".world .link.lossy + text", { hasText: "104 ms, 3.0 % loss" }).waitFor();
  await lossy.close();

  const tab = await openWithNode({}, false, { "label.latitude": "north", "label.longitude": "6" });
  await tab.goto(`${local.http}/#/zones`);
  await tab.getByText(/No coordinates for .*geneva/).waitFor();
  await tab.close();
});

await step("every view reports that it is loading or disconnected", async () => {
  for (const [respond, status] of [
    [() => {}, ".pill-loading"],
    [(route) => route.abort(), ".banner"],
  ]) {
    const tab = await page.context().newPage();
    tab.on("pageerror", (e) => violations.errors.push(e.stack));
    await tab.route("**/api/**", respond);
    for (const [hash] of VIEWS) {
      await tab.goto(`${local.http}/${hash}`);
      await tab
        .locator(`main[data-view=${hash.split(/[/?]/)[1] || "overview"}] > *`)
        .first()
        .waitFor({ state: "attached" });
      await tab.locator(`${status}, .banner`).first().waitFor();
      if (status === ".banner")
        await tab.getByText("Loading").first().waitFor({ state: "detached" });
    }
    await tab.close();
  }
});

await step("a panel that failed to load recovers by itself", async () => {
  const tab = await page.context().newPage();
  await tab.route("**/api/v1/query?*chart=*", (route) => route.abort(), { times: 1 });
  const to = Math.round(Date.now() / 1000);
  await tab.goto(`${local.http}/#/explorer?from=${to - 600}&to=${to}`);
  await tab.locator(".explorer canvas").waitFor();
  await tab.close();
});

await step("axe finds no serious accessibility violations in any view or theme", async () => {
  await page.goto(demo.adminUrl);
  await page.locator(".account", { hasText: "admin" }).waitFor();
  await visit("#/network");
  const report = await page.getByLabel("Recent tests").getByRole("link").getAttribute("href");
  VIEWS.push([report, "[aria-label='Test result']"]);

  const setTheme = (name) =>
    page.evaluate((name) => (document.documentElement.dataset.theme = name), name);
  const check = async (description) => {
    // The themes differ only in their colours.
    await setTheme("dark");
    await checkAccessibility(page, `${description} dark`, {
      runOnly: ["color-contrast", "link-in-text-block"],
    });
    await setTheme("light");
    await checkAccessibility(page, `${description} light`);
  };
  const tabs = Object.entries({
    compute: "[aria-label=Devices]",
    storage: "[aria-label=Devices]",
    network: "[aria-label=Devices]",
    events: "[aria-label=Events]",
    system: "[aria-label=System]",
  }).map(([tab, loaded]) => [`#/node/here-1?tab=${tab}`, loaded]);
  for (const [hash, loaded] of [...VIEWS, ...tabs]) {
    await openView(hash, loaded);
    if (hash.startsWith("#/alerts/")) await page.getByRole("button", { name: /^New / }).click();
    await check(hash);
  }

  await openView("#/missing", "text=Page not found");
  await check("an unknown page");
  for (const button of ["[aria-label=Help].icon", ".account"]) {
    await page.locator(button).click();
    await page.getByRole("dialog").waitFor();
    await check(`the dialog of ${button}`);
    await page.keyboard.press("Escape");
  }
});

await step("phone: no view overflows horizontally", async () => {
  await page.setViewportSize({ width: 390, height: 844 });
  for (const [hash, loaded] of VIEWS) {
    await openView(hash, loaded);
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(overflow <= 0, `${hash} is ${overflow} pixels wider than the screen`);
  }
  await page.setViewportSize({ width: 1440, height: 900 });
});

await step("a killed node is shown as down in the overview and the table", async () => {
  await visit("#/");
  demo.nodes.get("replay-busy-compute").signal("SIGKILL");
  await page.locator(".problems li", { hasText: "replay-busy-compute down for" }).waitFor();
  await until("its tile is opaque red", () =>
    page.locator(".map canvas").evaluate((canvas) => {
      const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
      return new Uint32Array(data.buffer).includes(0xff2f20c8);
    }),
  );

  await visit("#/nodes");
  await until(
    "the row shows the node as down",
    async () =>
      (await row("replay-busy-compute").innerText()).includes("down") ||
      (await row("replay-busy-compute").innerText()),
  );
});

await step("a zone is unreachable on the world map, unless its nodes are only off", async () => {
  await visit("#/zones");
  demo.nodes.get("replay-idle-desktop").signal("SIGKILL");
  await page.getByRole("img", { name: /^World map.*tokyo: 0 up/ }).waitFor();

  // The other node in this zone was killed above.
  const server = demo.nodes.get("replay-file-server");
  server.signal("SIGSTOP");
  try {
    await page.getByRole("img", { name: /^World map.*chicago: unreachable.*no updates/ }).waitFor();
  } finally {
    server.signal("SIGCONT");
  }
  await page.getByRole("img", { name: /^World map.*chicago: 1 up/ }).waitFor();
});

await step("a suspended daemon is reported until it resumes", async () => {
  local.signal("SIGSTOP");
  await page.getByRole("alert").filter({ hasText: "No updates from the daemon for" }).waitFor();
  local.signal("SIGCONT");
  await page.locator(".pill-live").waitFor();
});

await step("the UI reports a killed daemon and reconnects after a restart", async () => {
  await visit("#/node/replay-file-server");
  await page.locator(".pill-live").waitFor();
  local.signal("SIGKILL");
  await page.getByRole("alert").filter({ hasText: "Disconnected from the daemon for" }).waitFor();
  await page.locator(".pill-lost").waitFor();
  await until("the age increases", async () => {
    const text = await page.locator(".node-head .age").innerText();
    return Number.parseFloat(text) >= 3 || text;
  });
  await main.locator("h1", { hasText: "replay-file-server" }).waitFor();

  local.start();
  await page.locator(".pill-live").waitFor();
  await until(
    "the warning disappears",
    async () => (await page.getByRole("alert").innerText()) === "",
  );
  await until("values are fresh", async () => {
    const text = await page.locator(".node-head .age").innerText();
    return Number.parseFloat(text) < 3 || text;
  });
});

await step("there were no external requests or console errors", async () => {
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
});

await browser.close();
await demo.stop();
console.log(
  `${failed ? "failed" : "passed"} after ${((Date.now() - started) / 1000).toFixed(0)} s`,
);
process.exit(failed ? 1 : 0);
