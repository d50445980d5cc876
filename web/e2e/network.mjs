// Tests the Network view: selects a link of the mesh, tests it and reads the result.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";
import { startDemo } from "./demo.mjs";

const demo = await startDemo(process.argv[2]);
const browser = await launch();
try {
  const [a, b] = demo.nodes.values();
  const { page, violations } = await open(browser, a.http.replace(/\/$/, ""));
  await page.goto(demo.adminUrl);
  await page.getByLabel("Sections").getByRole("link", { name: "Network", exact: true }).click();

  const path = `${a.name} to ${b.name}`;
  await page.getByRole("button", { name: path }).click();
  await page.getByLabel("Limit in Mbit/s").fill("100");
  await page.getByRole("button", { name: "Run test" }).click();
  await page.getByText(`Testing TCP, ${path}`).waitFor();

  await page.getByLabel("Test result").getByText("Path MTU").waitFor();
  await page.getByLabel("Recent tests").getByRole("link", { name: path }).waitFor();

  await page.getByRole("button", { name: "Create ticket" }).click();
  await page.getByText(/^peermon path 'http:.*ticket=/).waitFor();
  if (process.env.SCREENSHOT)
    await page.screenshot({ path: process.env.SCREENSHOT, fullPage: true });
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
  await demo.stop();
}
