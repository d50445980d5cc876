// Runs the browser path test at the given address and prints its summary.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const base = process.argv[2];
const browser = await launch();
try {
  const { page, violations } = await open(browser, base);
  await page.goto(base);
  await page.getByRole("button", { name: "Start test" }).click();
  console.log(await page.locator("#summary").or(page.getByText("The test failed")).textContent());
  if (process.env.SCREENSHOT) await page.screenshot({ path: process.env.SCREENSHOT });
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  await browser.close();
}
