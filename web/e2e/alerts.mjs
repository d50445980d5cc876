// Tests the Alerts view. Usage: `node e2e/alerts.mjs URL ADMIN_TOKEN VIEWER_TOKEN [SCREENSHOT]`.
// The cluster must have an `app.queue` above 5 and a working receiver.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const [url, token, viewerToken, screenshot] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const panel = (name) => page.getByRole("region", { name });
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  const openTab = (name) =>
    page.getByRole("navigation", { name: "Tabs" }).getByRole("link", { name }).press("Enter");
  await page.goto(`${url}/#token=${token}`);
  await page.getByRole("link", { name: "Alerts" }).first().click();

  await openTab("Rules");
  await click(page, "New rule");
  await panel("Rules").getByLabel("Name", { exact: true }).fill("backlog");
  await page.getByLabel("Fire when").fill("app.queue > > 5");
  await page.getByText("column 13").waitFor();
  await page.getByLabel("Fire when").fill("app.queue > 5");
  await page.getByText("would have fired").waitFor();
  if (screenshot) await page.screenshot({ path: screenshot, fullPage: true });
  await click(page, "Save rule");
  await panel("Rules").locator("li", { hasText: "backlog" }).waitFor();

  await openTab("Current");
  const alert = panel("Current alerts").locator("li", { hasText: "backlog · firing" }).last();
  await alert.getByText(/^backlog on .*: 9$/).waitFor();
  await click(alert, "Silence");
  await click(page, "Create silence");
  await alert.getByText("silenced by").waitFor();
  await openTab("Silences");
  await click(panel("Silences"), "End");
  await page.getByText("Nothing is silenced").waitFor();

  await click(page, "New silence");
  await panel("Silences").getByLabel("Rule").fill("oom-kill");
  await page.getByLabel("Starts").selectOption("later");
  await page.getByLabel("Date and time").fill(`${new Date().getFullYear() + 2}-01-31T02:00`);
  await click(page, "Create silence");
  await panel("Silences").getByText("scheduled").waitFor();

  await openTab("Routes");
  await page.getByLabel("Labels of an alert").fill("severity=critical");
  await page.keyboard.press("Enter");
  await page.getByText("This alert goes to hook").waitFor();

  await openTab("Receivers");
  await click(page, "New receiver");
  const form = page.getByRole("form", { name: "Receiver editor" });
  await form.getByLabel("Name").fill("pager");
  await form.getByLabel("URL").fill("http://127.0.0.1:9/hook");
  await form.getByLabel("Only with labels").fill("sevrity=critical");
  await click(form, "Save receiver");
  await page.getByText("did you mean severity=critical").waitFor();
  const pager = panel("Receivers").locator("li", { hasText: "pager" });
  page.once("dialog", (dialog) => dialog.accept());
  await click(pager, "Remove");
  await pager.waitFor({ state: "detached" });

  await click(panel("Receivers"), "Test");
  await page.getByText("trial message was accepted").waitFor();
  await openTab("Current");
  await alert.getByRole("link", { name: "Why" }).click();
  await panel("Why").getByText("1 alert is firing").waitFor();
  await openTab("Current");
  await alert.getByRole("link", { name: "Chart" }).click();
  await page.getByRole("img", { name: /^app.queue/ }).waitFor();

  await page.goto(`${url}/#token=${viewerToken}`);
  await page.getByRole("link", { name: "Alerts" }).first().click();
  await page.getByText("sign in as an admin").waitFor();
  const controls = page.getByRole("button", {
    name: /^(New |Silence|End|Test|Edit|Remove)/,
  });
  for (const name of ["Current", "Silences", "Rules", "Receivers"]) {
    await openTab(name);
    await panel(name).locator("li").first().waitFor();
    assert.equal(await controls.count(), 0, name);
  }
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
