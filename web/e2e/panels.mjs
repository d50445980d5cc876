// Checks that panels show the present result of their queries, and that imported ones show
// Grafana's values or a reason. Usage: node e2e/panels.mjs PEERMON

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkAccessibility, launch, open } from "./browser.mjs";
import { startDaemon, until } from "./daemon.mjs";

/** Had a value until five seconds before the script started. */
const ENDED = `vector(42) and vector(time()) < ${Math.floor(Date.now() / 1000) - 5}`;
const labelled = (value, name, label) => `label_replace(${value}, "${name}", "${label}", "", "")`;
/** The series `old` was the highest until it ended. */
const TOP = `topk(1, ${labelled(ENDED, "who", "old")} or ${labelled("vector(7)", "who", "new")})`;

const panel = (type, title, targets, fields) => ({ type, title, targets, ...fields });
const down = { type: "value", options: { 0: { text: "Down", color: "red" } } };
const FILE = {
  title: "Imported",
  schemaVersion: 39,
  time: { from: "now-5m", to: "now" },
  templating: {
    list: [
      {
        name: "card",
        type: "query",
        query: `query_result(${labelled(labelled("vector(1)", "model", "Fast"), "watts", "271")})`,
        regex: '/model="(?<text>[^"]+)|watts="(?<value>[^"]+)/g',
      },
    ],
  },
  panels: [
    panel("stat", "Site", [{ expr: "vector(0)" }], {
      fieldConfig: { defaults: { mappings: [down], thresholds: { steps: [{ color: "green" }] } } },
    }),
    panel("stat", "Instant", [{ expr: ENDED, instant: true }]),
    panel("stat", "Ended", [{ expr: ENDED }]),
    panel("bargauge", "Top", [{ expr: TOP, legendFormat: "{{who}}" }]),
    panel("stat", "Yesterday", [{ expr: ENDED, instant: true }], { timeShift: "1d" }),
    panel("stat", "Power of $card", [{ expr: "vector($card)" }]),
    panel(
      "table",
      "Drained",
      [{ expr: labelled("vector(1)", "host", "cn07"), instant: true, format: "table" }],
      {
        transformations: [
          { id: "organize", options: { excludeByName: { Time: true, Value: true } } },
        ],
      },
    ),
    panel(
      "timeseries",
      "Axes",
      [
        { expr: "vector(2048)", legendFormat: "used" },
        { expr: "vector(5)", legendFormat: "share" },
      ],
      {
        fieldConfig: {
          defaults: { unit: "bytes" },
          overrides: [
            {
              matcher: { id: "byName", options: "share" },
              properties: [{ id: "unit", value: "percent" }],
            },
          ],
        },
      },
    ),
    panel("timeseries", "Shifted with a long title", [{ expr: "vector(3)", legendFormat: "x" }], {
      timeFrom: "5m",
      timeShift: "1m",
      options: { legend: { calcs: ["lastNotNull"] } },
    }),
    panel("stat", "Trend", [{ expr: "vector(1)" }], { transformations: [{ id: "regression" }] }),
    panel("text", "Help", [], {
      options: {
        content: `**Call** [us](https://example.org/) <a href="javascript:alert(1)">now</a>
          <b style="position: fixed" onclick="alert(1)">!</b><img src="x" onerror="alert(1)">
          <style>* { display: none }</style><script>alert(1)</script>`,
      },
    }),
  ].map((one) => ({ ...one, gridPos: { w: 6, h: 5 } })),
};

const directory = mkdtempSync(join(tmpdir(), "peermon-panels-"));
const daemon = await startDaemon(process.argv[2], directory, "n1");
const browser = await launch();
try {
  const { page, violations } = await open(browser, daemon.url);
  page.on("dialog", () => assert.fail("a script ran"));
  await checkImported(page);
  await checkLoading(page);
  await checkExplorer(page);
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
  await daemon.stop();
  rmSync(directory, { recursive: true });
}

function figure(page, name) {
  return page.getByRole("figure", { name, exact: true });
}

async function shows(page, name, expected) {
  await until(`${name} shows ${expected}`, async () => {
    const text = (await figure(page, name).innerText()).replace(name, "");
    assert.match(text.replace(/\s+/g, " ").trim(), expected);
    return true;
  });
}

async function checkImported(page) {
  writeFileSync(join(daemon.home, "imported.json"), JSON.stringify(FILE));
  const output = await daemon.run("dashboard", "import", "imported.json");
  assert.match(output, /in place of numbers:\n.*"regression".*\(Trend\)/);

  await page.goto(`${daemon.url}/#/dashboards/imported`);
  for (const [name, expected] of Object.entries({
    Site: /^Down$/,
    Instant: /^No data$/,
    Ended: /^No data Was 42, .* ago$/,
    Top: /^new 7$/,
    Yesterday: /^1d earlier 42$/,
    "Power of Fast": /^271$/,
    Drained: /^host cn07$/,
    Axes: /^used 2 KiB share \(right axis\) 5%$/,
    "Shifted with a long title": /^Last 5 minutes, 1m earlier x last 3$/,
    Trend: /^Cannot be shown: the transformation "regression" is not supported\.$/,
    Help: /^⚠ Images.* left out\. Call us now !$/,
  }))
    await shows(page, name, expected);

  const shifted = figure(page, "Shifted with a long title");
  assert.equal((await shifted.locator(".chart-legend").textContent()).match(/last/g).length, 1);
  assert.ok(await shifted.locator(".chart-range").evaluate((e) => e.scrollWidth <= e.clientWidth));
  assert.match(await figure(page, "Site").locator(".stat").getAttribute("style"), /--hot/);
  assert.equal(
    (await figure(page, "Help").locator(".chart-text").innerHTML()).replace(/\s+/g, " ").trim(),
    '<p><strong>Call</strong> <a href="https://example.org/" target="_blank" rel="noopener noreferrer">us</a> now <b>!</b> </p>',
  );
  await checkAccessibility(page, "an imported dashboard");
}

/** Holds back the answers for another range. */
async function checkLoading(page) {
  const { promise, resolve } = Promise.withResolvers();
  const queries = /\/api\/v1\/query/;
  await page.route(queries, (route) => promise.then(() => route.continue()));
  await page.goto(`${daemon.url}/#/dashboards/imported?last=900`);
  for (const name of ["Site", "Axes"])
    await figure(page, name).and(page.locator("[data-state=loading]")).waitFor();
  await shows(page, "Site", /^$/);
  await shows(page, "Axes", /^$/);
  resolve();
  await shows(page, "Site", /^Down$/);
  await page.unrouteAll({ behavior: "wait" });
}

async function checkExplorer(page) {
  for (const [metric, as, expected] of [
    [ENDED, "stat", /^No data$/],
    [TOP, "bars", /^who=new 7$/],
    [TOP, "table", /^who Value new 7$/],
  ]) {
    await page.goto(`${daemon.url}/#/explorer?${new URLSearchParams({ metric, as })}`);
    await shows(page, metric, expected);
  }

  await until("cpu.busy is stored", async () => /n1/.test(await daemon.run("query", "cpu.busy")));
  const editor = page.locator(".cm-content");
  await editor.fill("");
  await editor.pressSequentially("cpu.busy{inst");
  await page.getByRole("option", { name: "instance" }).waitFor();
}
