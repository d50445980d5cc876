// Tests the explorer, and a node's stored history and diagnosis.
// Usage: node e2e/history.mjs PEERMON [DIRECTORY FOR SCREENSHOTS]

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { launch, open } from "./browser.mjs";
import { startDemo } from "./demo.mjs";
import { checkDeadNode, checkDiagnosis } from "./diagnosis.mjs";

const screenshots = process.argv[3];
const demo = await startDemo(process.argv[2]);
const browser = await launch();
try {
  const base = demo.nodes.get("here-1").http;
  const { page, violations } = await open(browser, base);
  const chart = (name) => page.getByRole("img", { name }).locator("canvas").waitFor();
  const type = async (label, text) => {
    await page.getByLabel(label, { exact: true }).fill(text);
    await page.keyboard.press("Enter");
  };

  await page.goto(`${base}/#/explorer`);
  await chart(/^cpu.busy: here-1 \d.*replay-file-server \d/);
  await page.locator('.histogram li[title*="replay-file-server"]').waitFor();

  await page.locator(".cm-content").waitFor();
  await type("Metric or PromQL", "sum(raet(load.1[1m]))");
  const error = await page.locator("pre", { hasText: "unknown function" }).textContent();
  assert.match(error, /\n {2}sum\(raet.*\n {6}\^{4}\n/);
  await type("Metric or PromQL", "sum(mem.avialable)");
  await page.getByText("did you mean mem.available?").waitFor();
  await type("Metric or PromQL", "quantile(2, load.1)");
  await page.locator(".warn", { hasText: "quantile" }).waitFor();
  await type("Metric or PromQL", "sum by (zone) (mem.available)");
  await chart(/zone=chicago [\d.]+ GiB.*zone=geneva/);

  // The URL holds the whole query.
  await type("Metric or PromQL", "load.1");
  await type("Nodes", "replay-file-server");
  await page.getByRole("button", { name: "1 h" }).click();
  await page.reload();
  await chart(/^load.1: replay-file-server [\d.]+$/);

  const download = page.waitForEvent("download");
  await page.getByRole("button", { name: "Export CSV" }).click();
  const csv = readFileSync(await (await download).path(), "utf8");
  assert.match(csv, /^time,node,metric,labels,value\n\d+,replay-file-server,peermon_load_1,{},\d/);

  // A scraped series has the name and labels that its exporter gave it.
  await page.goto(`${base}/#/explorer?metric=http_requests_total&nodes=example-app`);
  await chart(/^http_requests_total: example-app code=200 \d.*example-app code=500 \d/);

  // The link of an alert about the whole cluster has no node.
  await page.goto(`${base}/#/explorer?metric=cpu.busy&nodes=`);
  await page.reload();
  await chart(/^cpu.busy/);

  // A new node's chart begins with its data, instead of ten minutes ago.
  const fitted = page.waitForRequest((request) => {
    const query = new URL(request.url()).searchParams;
    const seconds = query.get("to") - query.get("from");
    return query.get("query") === "cpu.busy" && seconds > 0 && seconds < 500;
  });
  await page.goto(`${base}/#/node/here-1`);
  await fitted;

  await page.goto(`${base}/#/node/here-1?last=4`);
  await chart(/^CPU.*: busy \d/);
  await page.getByRole("link", { name: "Compute" }).click();
  await chart(/^Each CPU/);
  await page.getByRole("link", { name: "Processes" }).click();
  await page.getByRole("button", { name: "Custom" }).click();
  await page.getByRole("heading", { name: /^Processes at/ }).waitFor();

  // The sample history has a crash three hours ago.
  const crash = Math.round(Date.now() / 1000) - 3 * 3600;
  await page.goto(`${base}/#/node/replay-busy-compute?from=${crash - 9000}&to=${crash + 1800}`);
  const diagnosis = page.getByRole("region", { name: "Diagnosis" });
  await diagnosis.getByText("The likely cause is sample-train").waitFor();
  await diagnosis.getByText("Evidence at").click();
  await diagnosis.getByRole("row", { name: /memory usage.*sample-train/ }).waitFor();
  await page
    .locator(".u-over")
    .first()
    .click({ position: { x: 20, y: 20 } });
  await diagnosis.getByText("Found no cause").waitFor();
  await diagnosis.getByRole("button", { name: "Find the worst moment" }).click();
  await diagnosis.getByText("The likely cause is sample-train").waitFor();

  await checkDiagnosis(browser, base, screenshots);

  demo.nodes.get("replay-file-server").signal("SIGKILL");
  await page.goto(`${base}/#/node/replay-file-server?last=600`);
  await page
    .locator(".group-warnings", { hasText: /replay-file-server.*Showing a copy/ })
    .waitFor();
  await chart(/^CPU/);
  await page.getByRole("link", { name: "Events" }).click();
  await page.getByLabel("Events").getByText("replay-file-server is down").first().waitFor();

  demo.nodes.get("here-2").signal("SIGKILL");
  await checkDeadNode(page, base, "here-2", screenshots);
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
  await demo.stop();
}
