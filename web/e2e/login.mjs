// Tests the login page of a daemon that requires a token.
// Usage: `node e2e/login.mjs URL TOKEN KEY`.

import assert from "node:assert/strict";
import { checkAccessibility, launch, open } from "./browser.mjs";

const [url, token, key] = process.argv.slice(2);
const shared = new URL("/#/alerts?from=a-message", url).href;
const browser = await launch();
try {
  for (const [colorScheme, width, secret] of [
    ["light", 1440, token],
    ["dark", 360, key],
  ]) {
    const viewport = { width, height: 800 };
    const { page, violations } = await open(browser, url, { colorScheme, viewport });
    const submit = async (text) => {
      await page.getByLabel("API token").fill(text);
      await page.getByRole("button", { name: "Log in" }).click();
    };

    await page.goto(shared);
    await submit("wrong");
    await page.getByRole("alert").getByText("incorrect").waitFor();
    assert.equal(await page.getByText("Loading").count(), 0);
    await checkAccessibility(page, `login ${colorScheme}`);
    assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width);

    await submit(secret);
    await page.locator("main[data-view=alerts]").waitFor();
    assert.equal(page.url(), shared);
    // The secret gives this tab its role without a second sign-in, and lets other tabs read.
    await page.locator(".account", { hasText: "admin" }).waitFor();
    const other = await page.context().newPage();
    await other.goto(url);
    await other.locator(".pill-live").waitFor({ state: "attached" });
    assert.deepEqual(violations, { externalRequests: [], errors: [] });
  }
} finally {
  await browser.close();
}
