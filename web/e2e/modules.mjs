// Tests the Modules panel. Usage: `node e2e/modules.mjs URL ADMIN_TOKEN [SCREENSHOT]`.

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { launch, open } from "./browser.mjs";

const [url, token, screenshot] = process.argv.slice(2);
const example = (name) => fileURLToPath(new URL(`../../examples/modules/${name}`, import.meta.url));
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const panel = page.getByRole("region", { name: "Modules" });
  const row = panel.locator("tr", { hasText: "anomaly" });
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  page.on("dialog", (dialog) => dialog.accept("threshold=3"));
  await page.goto(`${url}/#token=${token}`);
  await page.getByRole("link", { name: "Admin" }).first().click();

  await panel.getByLabel("Module file").setInputFiles(example("anomaly.c"));
  await click(panel, "Deploy");
  await panel.getByText("neither a WebAssembly module nor").waitFor();
  await panel.getByLabel("Module file").setInputFiles(example("anomaly.wasm"));
  await panel.getByLabel("Module parameters").fill("window");
  await click(panel, "Deploy");
  await panel.getByText("expected a parameter such as").waitFor();
  await panel.getByLabel("Module parameters").fill("window=30");
  await click(panel, "Deploy");
  await row.getByText("window=30").waitFor();

  await click(row, "Edit");
  await row.getByText("threshold=3 window=30").waitFor();
  await row.getByText("running").waitFor();
  if (screenshot) await page.screenshot({ path: screenshot, fullPage: true });

  await click(row, "Remove");
  await row.waitFor({ state: "detached" });
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
