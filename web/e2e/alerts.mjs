// Tests the Alerts view. Usage: `node e2e/alerts.mjs URL ADMIN_TOKEN [SCREENSHOT]`.
// The cluster must have an `app.queue` above 5 and a working receiver.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const [url, token, screenshot] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const panel = (name) => page.getByRole("region", { name });
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  await page.goto(`${url}/#token=${token}`);
  await page.getByRole("link", { name: "Alerts" }).first().click();

  await click(page, "New rule");
  await panel("Rules").getByLabel("Name").fill("backlog");
  await page.getByLabel("Fire when").fill("app.queue > > 5");
  await page.getByText("column 13").waitFor();
  await page.getByLabel("Fire when").fill("app.queue > 5");
  await page.getByText("would have fired").waitFor();
  if (screenshot) await page.screenshot({ path: screenshot, fullPage: true });
  await click(page, "Save rule");

  const alert = panel("Current alerts").locator("li", { hasText: "backlog · firing" }).last();
  await click(alert, "Silence");
  await click(page, "Create silence");
  await alert.getByText("silenced by").waitFor();
  await click(panel("Silences"), "End");
  await page.getByText("Nothing is silenced").waitFor();

  await click(panel("Receivers"), "Test");
  await page.getByText("trial message was accepted").waitFor();
  await alert.getByRole("link", { name: "Chart" }).click();
  await page.getByRole("img", { name: /^app.queue/ }).waitFor();
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
