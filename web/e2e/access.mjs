// Tests signing in and the navigation bar. Usage: `node e2e/access.mjs URL ADMIN_TOKEN`.

import assert from "node:assert/strict";
import { checkAccessibility, launch, open } from "./browser.mjs";

const [url, token] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, context, violations } = await open(browser, url);
  const dialog = page.getByRole("dialog", { name: "Sign in" });
  const submit = async (text) => {
    await dialog.getByLabel("API token").fill(text);
    await page.keyboard.press("Enter");
  };

  // A visitor sees no control that needs a role, only a way to sign in.
  await page.goto(`${url}/#/admin`);
  await page.getByRole("region", { name: "Members" }).getByRole("rowheader").first().waitFor();
  const hint = page.getByRole("button", { name: "sign in as an admin" });
  await hint.waitFor();
  assert.deepEqual(await page.locator("main button:not(.command *)").allInnerTexts(), [
    "sign in as an admin",
  ]);
  await hint.click();
  await submit("wrong");
  await dialog.getByText("incorrect").waitFor();
  await checkAccessibility(page, "the sign-in dialog");
  await submit(token);
  await page.getByLabel("Token name").fill("grafana");
  await page.getByRole("button", { name: "Create token" }).click();
  await page.getByRole("rowheader", { name: "grafana" }).waitFor();
  assert.deepEqual(await context.cookies(), []);

  for (const width of [1440, 800, 360]) {
    await page.setViewportSize({ width, height: 800 });
    for (const control of await page.locator("header nav a, .account").all()) {
      // On a phone, the links scroll sideways.
      await control.evaluate((element) => element.scrollIntoView({ inline: "center" }));
      const box = await control.boundingBox();
      assert.ok(box.x + box.width <= width, `${await control.innerText()} at ${width} px`);
    }
  }

  await page.locator(".account", { hasText: "admin" }).click();
  await dialog.getByRole("button", { name: "Sign out" }).click();
  await page.locator(".account", { hasText: "Sign in" }).waitFor();

  const linked = await context.newPage();
  await linked.goto(`${url}/#token=${token}`);
  await linked.locator(".account", { hasText: "admin" }).waitFor();
  await linked.locator("main[data-view=overview]").waitFor();
  assert.ok(!linked.url().includes(token));
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
