// Builds, shares and attacks dashboards. Usage: node e2e/dashboards.mjs PEERMON

import assert from "node:assert/strict";
import { checkAccessibility, launch, open } from "./browser.mjs";
import { startDemo } from "./demo.mjs";

const PANELS = [
  ["cpu.busy", "Heat map"],
  ["http_requests_total", "Stacked"],
  ["sum(mem.available)", "Single value"],
  ["max(fs.used.max)", "Gauge"],
  ["load.1", "Bars"],
  ["mem.total", "Table"],
];

const TIMEOUT_MS = 600_000;

const demo = await startDemo(process.argv[2]);
const browser = await launch();
try {
  const author = await open(browser, demo.nodes.get("here-1").http);
  await author.page.goto(demo.adminUrl);
  await build(author.page);
  await importHostileFile(author.page);
  assert.deepEqual(author.violations, { externalRequests: [], errors: [] });
  await author.context.close();

  const other = demo.nodes.get("here-2").http;
  const viewer = await open(browser, other);
  await viewer.page.goto(`${other}/#/dashboards/night-shift`);
  await checkSaved(viewer.page);
  assert.equal(await viewer.page.getByRole("button", { name: "Edit" }).count(), 0);
  await checkAccessibility(viewer.page, "a saved dashboard");

  demo.nodes.get("here-1").signal("SIGKILL");
  await viewer.page.reload();
  await viewer.page.locator(".group-warnings", { hasText: "here-1" }).waitFor();
  await viewer.page
    .locator("figure .panel-warnings > button", { hasText: "here-1" })
    .first()
    .waitFor();
  await checkSaved(viewer.page);
  await checkMarker(viewer.page, other);
  assert.deepEqual(viewer.violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
  await demo.stop();
}

async function build(page) {
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  await page.getByRole("link", { name: "Explorer" }).first().click();
  const editor = page.locator(".cm-content");
  await editor.fill("");
  await editor.pressSequentially("mem.avai");
  await page.getByRole("option", { name: /^mem\.available/ }).waitFor();
  await editor.fill("");
  await editor.pressSequentially("node_boot_time");
  await page.getByRole("option", { name: /^node_boot_time_seconds/ }).waitFor();
  await page.waitForTimeout(200);
  await page.keyboard.press("ArrowDown");
  await page.locator(".cm-completionInfo", { hasText: /boot/i }).waitFor();
  await editor.fill("");
  await editor.pressSequentially("mem.total");
  await page.getByRole("option", { name: /^mem\.total/ }).waitFor();
  await page.keyboard.press("Enter");
  await page.locator(".cm-tooltip-autocomplete").waitFor({ state: "detached" });

  for (const [index, [query, label]] of PANELS.entries()) {
    await editor.fill(query);
    await click(page, "Run");
    await page.getByLabel("Chart type").selectOption({ label });
    await page.getByRole("figure", { name: query }).waitFor();
    if (index === 0) await page.getByLabel("Dashboard title").fill("Night shift");
    await click(page, "Add to dashboard");
    await page.getByText("Added to").waitFor();
  }

  await page.getByRole("link", { name: "Night shift" }).click();
  await click(page, "Edit");
  const dialog = page.getByRole("dialog", { name: "Panel editor" });
  await page.getByRole("button", { name: "Edit panel" }).first().press("Enter");
  const query = dialog.locator(".cm-content");
  assert.equal(await query.innerText(), "cpu.busy");
  await query.fill("cpu.bu");
  await dialog.getByRole("option", { name: /^cpu\.busy/ }).waitFor();
  await page.keyboard.press("Tab");
  assert.equal(await query.innerText(), "cpu.busy");
  await dialog.getByLabel("Title").fill("Processors");
  await dialog.getByLabel("Width").fill("16");
  await page.keyboard.press("Enter");

  await page.getByRole("button", { name: "Add panel" }).press("Enter");
  await dialog.getByLabel("Metric or PromQL").fill("vector(0) / 0");
  await dialog.getByLabel("Type").selectOption({ label: "Gauge" });
  await dialog.getByLabel("Unit").selectOption("ratio");
  await dialog.getByRole("figure").and(page.locator(":not([data-state=loading])")).waitFor();
  assert.doesNotMatch(await dialog.innerText(), /NaN/);
  await dialog.getByLabel("Metric or PromQL").fill("vector(0.97)");
  await dialog.getByRole("button", { name: "Add threshold" }).press("Enter");
  await dialog.getByRole("region", { name: "Preview" }).getByText("97 %").waitFor();
  await checkAccessibility(page, "the panel editor");
  await dialog.getByRole("button", { name: "Apply" }).press("Enter");
  await click(page.getByRole("figure", { name: "vector(0.97)" }).first(), "Remove panel");

  const renamed = page.getByRole("figure", { name: "Processors" });
  await click(renamed, "Move later");
  await checkAccessibility(page, "a dashboard that is being edited");

  // Leaving the page keeps the changes.
  await page.getByRole("link", { name: "Saved", exact: true }).click();
  await page.getByRole("link", { name: "Night shift" }).click();
  await click(page, "Save");
  await page.getByRole("button", { name: "Edit", exact: true }).waitFor();
}

async function checkSaved(page) {
  const figure = (name) => page.getByRole("figure", { name, exact: true });
  await figure("Processors").waitFor({ timeout: 60_000 });
  const titles = PANELS.map(([query]) => query).slice(1);
  titles.splice(1, 0, "Processors");
  assert.deepEqual(await page.locator(".chart-title").allTextContents(), titles);
  for (const title of titles) {
    await figure(title).scrollIntoViewIfNeeded();
    await figure(title).and(page.locator("[data-state=drawn]")).waitFor();
  }
  const width = async (name) => (await figure(name).boundingBox()).width;
  assert.ok((await width("Processors")) > (await width("load.1")));
  await figure("http_requests_total").getByText(/\d\/s/).first().waitFor();
}

/** Points at the middle of a range that has the failure of the author's node in its middle. */
async function checkMarker(page, base) {
  let event;
  while (!event) {
    const response = await fetch(`${base}/api/v1/history/events?kind=member.down&nodes=here-1`);
    [event] = (await response.json()).events;
    assert.ok(performance.now() < TIMEOUT_MS, "no event says that here-1 is down");
    await page.waitForTimeout(200);
  }
  const time = Math.round(event.time);
  const events = page.waitForResponse(/history\/events/);
  await page.goto(`${base}/#/explorer?from=${time - 300}&to=${time + 300}`);
  await (await events).finished();
  await page.locator(".explorer .u-over").hover();
  await page.locator(".chart-events", { hasText: "here-1 is down" }).waitFor();
}

/** Puts markup in every text of a file. Running or loading any of it would be a violation. */
async function importHostileFile(page) {
  const url = "http://127.0.0.1:9/x";
  const markup = `<img src=${url} onerror=alert(1)><script>alert(1)</script>`;
  const color = `url(${url})`;
  const panel = (type) => ({
    type,
    title: markup,
    description: markup,
    links: [{ url: "javascript:alert(1)" }],
    options: { content: markup },
    targets: [{ expr: `label_replace(load.1, "x", "${markup}", "", "")`, legendFormat: "{{x}}" }],
    fieldConfig: {
      defaults: {
        unit: markup,
        mappings: [{ type: "value", options: { 0: { text: markup } } }],
        thresholds: { steps: [{ color }] },
      },
      overrides: [
        { matcher: { id: "byRegexp", options: "/(/" }, properties: [{ id: "unit", value: "s" }] },
        {
          matcher: { id: "byRegexp", options: ".*" },
          properties: [{ id: "color", value: { fixedColor: color } }],
        },
      ],
    },
  });
  const types = ["text", "timeseries", "stat", "gauge", "bargauge", "table", "heatmap"];
  const variable = { type: "custom", name: "__proto__", label: markup, query: markup };
  const file = {
    title: `Hostile ${markup}`,
    description: markup,
    templating: { list: [variable] },
    panels: [{ type: "row", title: markup }, ...types.map(panel)],
  };

  page.on("dialog", () => assert.fail("a script ran"));
  await page.getByRole("link", { name: "Saved", exact: true }).click();
  const buffer = Buffer.from(JSON.stringify(file));
  const upload = { name: "hostile.json", mimeType: "application/json", buffer };
  await page.getByLabel("A JSON file").setInputFiles(upload);
  await page.getByRole("button", { name: "Save" }).click();
  await page.locator(".chart-text").waitFor();
  await page.setViewportSize({ width: 1440, height: 1600 });
  await page.locator("[data-state=drawn]").nth(5).waitFor();
  assert.equal(await page.locator("main :is(img, script, iframe, a, [style*=url])").count(), 0);
}
