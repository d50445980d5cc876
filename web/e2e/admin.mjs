// Tests the administration view. Usage: `node e2e/admin.mjs URL ADMIN_TOKEN PEER [SCREENSHOT]`.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const [url, token, peer, screenshot] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const panel = (name) => page.getByRole("region", { name });
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  page.on("dialog", (dialog) => dialog.accept());
  await page.goto(`${url}/#token=${token}`);
  await page.getByRole("link", { name: "Admin" }).first().click();

  await panel("Updates").getByText("update.keys").waitFor();

  await page.getByLabel("Nodes to drain").fill(peer);
  await page.getByLabel("Reason").fill("replacing a disk");
  await page.getByLabel("Alerts during the drain").selectOption("Silence for 2 hours");
  await click(page, "Drain");
  await panel("Drained nodes").getByText("silenced for").waitFor();
  await panel("Audit log").getByText("replacing a disk").waitFor();

  await page.getByLabel("Option").fill("ebpf");
  await page.getByLabel("Value").fill("north");
  await click(page, "Set");
  await page.getByText("cannot be set at run time").waitFor();
  await page.getByLabel("Option").fill("labels.site");
  await click(page, "Set");
  await panel("Configuration overrides").getByText("north").waitFor();

  await click(page, "Create invitation");
  await page.getByText("peermon join pm1-").waitFor();
  if (screenshot) await page.screenshot({ path: screenshot, fullPage: true });

  await click(page, "Undrain");
  await panel("Drained nodes").getByText("None.").waitFor();
  await page.getByLabel("Nodes to drain").fill(peer);
  await page.getByLabel("Reason").fill("leaving");
  await click(page, "Drain");
  await panel("Drained nodes").getByText("leaving").waitFor();
  await click(panel("Members").locator("tr", { hasText: peer }), "Revoke");
  await panel("Drained nodes").getByText("None.").waitFor();
  await page.getByText("Open invitations were revoked").waitFor();
  await page.getByText("No invitation is open").waitFor();
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
