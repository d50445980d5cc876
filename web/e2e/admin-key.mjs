// Changes settings through a member. Usage: `node e2e/admin-key.mjs URL KEY PEER [DIRECTORY]`.

import assert from "node:assert/strict";
import { launch, open } from "./browser.mjs";

const [url, key, peer, screenshots] = process.argv.slice(2);
const browser = await launch();
try {
  const { page, violations } = await open(browser, url);
  const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
  const shoot = (name) => screenshots && page.screenshot({ path: `${screenshots}/${name}.png` });
  page.on("request", (request) => {
    const sent = JSON.stringify([request.url(), request.headers(), request.postData()]);
    if (sent.includes(key.slice(60, 90))) violations.errors.push("the key was sent");
  });

  await page.goto(`${url}/#/alerts/silences`);
  await click(page, "sign in as an admin");
  const dialog = page.getByRole("dialog", { name: "Sign in" });
  await dialog.getByLabel("Administrator key").fill(key.slice(0, -1));
  await click(dialog, "Sign in");
  await dialog.getByText("This key is incomplete").waitFor();
  await shoot("sign-in");
  await dialog.getByLabel("Administrator key").fill(key);
  await click(dialog, "Sign in");

  await click(page, "New silence");
  await page.getByRole("textbox", { name: "Nodes" }).fill(peer);
  await page.getByLabel("Comment").fill("power supply");
  await click(page, "Create silence");
  await page.getByText("admin:ada · power supply").waitFor();

  await page.getByRole("link", { name: "Receivers" }).click();
  await click(page, "New receiver");
  await page.getByLabel("Name").fill("hook");
  await page.getByLabel("URL").fill("http://127.0.0.1:9/hook");
  await page.getByLabel("Only record messages").check();
  await click(page, "Save receiver");
  // The list can show the receiver while its first form is still open.
  await page.getByText("Saved the receiver hook.").waitFor();
  await click(page, "Edit");
  await page.getByLabel("Lowest severity").selectOption("critical");
  await click(page, "Save receiver");
  await page.getByText("critical or worse").waitFor();

  await page.getByRole("link", { name: "Admin" }).first().click();
  await page.getByLabel("Nodes to drain").fill(peer);
  await page.getByLabel("Reason").fill("replacing a disk");
  await click(page, "Drain");
  await page.getByRole("region", { name: "Audit log" }).getByText("replacing a disk").waitFor();
  await page.getByRole("region", { name: "Administrators" }).getByText("ada").waitFor();
  await shoot("admin");

  const stored = await page.evaluate(() => JSON.stringify([sessionStorage, localStorage]));
  assert.ok(!stored.includes("pmk1-"));
  assert.deepEqual(violations.errors, []);
} finally {
  await browser.close();
}
