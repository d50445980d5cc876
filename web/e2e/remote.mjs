// Checks that a node's page lists a process. Usage: node remote.mjs URL COMMAND

import assert from "node:assert/strict";
import { launch, open, preferCurrentProcesses } from "./browser.mjs";

const [url, command] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, new URL(url).origin);
  await preferCurrentProcesses(page);
  await page.goto(url);
  await page.getByRole("link", { name: "Processes", exact: true }).click();
  await page.getByRole("row", { name: command }).first().waitFor();
  await page.getByRole("link", { name: "Compute" }).click();
  await page.getByRole("region", { name: "Devices" }).waitFor();
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
