// Launches headless Chromium and records errors and external requests.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { chromium } from "playwright-core";

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

const CHROMIUM_PATHS = [
  process.env.CHROMIUM,
  "/usr/bin/chromium",
  "/usr/bin/chromium-browser",
  "/usr/bin/google-chrome",
];

export async function launch() {
  const executablePath = CHROMIUM_PATHS.find((n) => n && existsSync(n));
  if (!executablePath)
    throw new Error("Chromium not found; install the chromium package or set CHROMIUM to its path");
  // The sandbox does not work as root in containers, and the tests load only trusted content.
  return chromium.launch({
    executablePath,
    args: ["--no-sandbox", "--disable-gpu", "--enable-precise-memory-info"],
  });
}

/**
 * Serves the UI from `dist` with the daemon's headers, so that it can be tested without rebuilding
 * the daemon.
 */
async function serveFromDist(context, base, dist) {
  await context.route(`${base}/`, async (route) => {
    const response = await route.fetch();
    const headers = { ...response.headers() };
    delete headers["content-encoding"];
    await route.fulfill({
      status: response.status(),
      headers,
      body: readFileSync(`${dist}/index.html`),
    });
  });
  await context.route(`${base}/assets/*`, (route) =>
    route.fulfill({ path: `${dist}${new URL(route.request().url()).pathname}` }),
  );
}

/** Opens a tab that records console errors and requests to other origins. */
export async function open(browser, base, options = {}) {
  const context = await browser.newContext({
    viewport: { width: 1440, height: 900 },
    colorScheme: "light",
    ...options,
  });
  if (process.env.PEERMON_DIST) await serveFromDist(context, base, process.env.PEERMON_DIST);
  const page = await context.newPage();

  const violations = { externalRequests: [], errors: [] };
  page.on("request", (r) => {
    if (!r.url().startsWith(base) && !r.url().startsWith("data:"))
      violations.externalRequests.push(r.url());
  });
  page.on("pageerror", (e) => violations.errors.push(e.stack ?? String(e)));
  page.on("console", (m) => {
    // Some tests cause network errors on purpose.
    if (m.type() === "error" && !m.text().startsWith("Failed to load resource"))
      violations.errors.push(m.text());
  });
  page.setDefaultTimeout(60_000);
  return { page, context, violations };
}

/** Waits until no text says that it is loading, and no panel on the screen does. */
export async function waitUntilLoaded(page) {
  await page
    .getByText(/^(Loading|Examining).*…$/)
    .first()
    .waitFor({ state: "detached" });
  await page.waitForFunction(() =>
    [...document.querySelectorAll("[data-state=loading]")].every(
      (panel) => panel.getBoundingClientRect().top >= innerHeight,
    ),
  );
}

/** On a busy host, the Processes tab can open at a past saturation. This returns to the present. */
export function preferCurrentProcesses(page) {
  const button = page.getByRole("button", { name: "Show the current ones" });
  return page.addLocatorHandler(button, () => button.click());
}

/** Fails if axe finds a serious violation in `tab`. */
export async function checkAccessibility(tab, description, options = {}) {
  if (await tab.evaluate(() => !window.axe)) await tab.evaluate(axe);
  // axe skips the contrast of text on a gradient, such as the shadow of a scrollable table.
  await tab.locator(".scroll").evaluateAll((all) => {
    for (const e of all) e.style.background = "none";
  });
  const results = await tab.evaluate(
    (options) => axe.run(document, { resultTypes: ["violations"], ...options }),
    options,
  );
  const serious = results.violations.filter((v) => ["serious", "critical"].includes(v.impact));
  const messages = serious.map(
    (v) =>
      `${v.id}: ${v.help}: ${v.nodes.map((n) => `${n.target} ${n.failureSummary}`).join("; ")}`,
  );
  assert.deepEqual(messages, [], description);
}
