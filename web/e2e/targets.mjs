// Tests the Targets view against `peermon demo`. Usage: `node e2e/targets.mjs URL [DIRECTORY]`.
// Screenshots are saved in the directory.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const [url, directory] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const panel = (name) => page.getByRole("region", { name, exact: true });
  const shoot = (name) => directory && page.screenshot({ path: `${directory}/${name}.png` });
  await page.goto(url);
  await page.getByRole("link", { name: "Targets" }).first().click();

  await panel("Sources")
    .getByRole("row", { name: /example-service ok/ })
    .waitFor();
  const link = panel("Targets").getByRole("link", { name: "example-switch" });
  await link.waitFor();
  await panel("Dropped targets")
    .getByRole("row", { name: /example-workers .*role is "spare"/ })
    .waitFor();
  await shoot("targets");
  await panel("Targets").getByRole("link", { name: "example-render" }).click();
  await page.getByText("Labels", { exact: true }).click();
  await page.getByRole("row", { name: /^instance .* example-render/ }).waitFor();
  await shoot("labels");
  await page.goBack();
  await link.click();

  await panel("Ports")
    .getByRole("row", { name: /Gi0\/1 up .* Mbit\/s/ })
    .waitFor();
  await shoot("ports");
  await panel("Ports").getByRole("link", { name: "Gi0/1", exact: true }).click();
  await page.getByRole("img", { name: /^port.\*.bytes/ }).waitFor();
  await shoot("explorer");
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
