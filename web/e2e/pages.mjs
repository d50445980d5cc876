// Takes a screenshot of every page in each layout and state, and checks it with axe.

import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { checkAccessibility, launch, open } from "./browser.mjs";
import { startDemo } from "./demo.mjs";
import { enlarge } from "./enlarge.mjs";

const PAGES = [
  ...["overview", "nodes", "which", "workloads", "jobs", "jobs/4712", "compare", "dashboards"],
  ...[
    "dashboards/example",
    "saved",
    "gpus",
    "storage",
    "switches",
    "explorer",
    "watch?selector=load.1",
  ],
  ...[
    "alerts",
    "alerts/rules",
    "network",
    "zones",
    "targets",
    "services",
    "admin",
    "daemon",
    "node/here-1",
  ],
];
const STATES = ["small", "large", "empty", "disconnected"];
const LAYOUTS = {
  light: { width: 1440, height: 900, colorScheme: "light" },
  dark: { width: 1440, height: 900, colorScheme: "dark" },
  phone: { width: 390, height: 844, colorScheme: "light" },
};
const COPIES = 400;
const EMPTY_ADDRESS = "127.0.0.1:19898";
const SETTLE_MS = 1_500;

const [peermon, outputDir, onlyState, ...onlyPages] = process.argv.slice(2);
if (!outputDir || (onlyState && !STATES.includes(onlyState))) {
  console.error(`usage: node e2e/pages.mjs PEERMON DIR [${STATES.join("|")} [PAGE...]]`);
  process.exit(2);
}
mkdirSync(outputDir, { recursive: true });

const browser = await launch();
for (const state of onlyState ? [onlyState] : STATES) {
  const cluster = await (state === "empty" ? startEmpty() : startCopies(state));
  try {
    for (const path of onlyPages.length ? onlyPages : PAGES) await capture(cluster, state, path);
  } finally {
    await cluster.stop();
  }
}
await browser.close();

/** Starts the demo behind a proxy, which can be disconnected. */
async function startCopies(state) {
  const demo = await startDemo(peermon);
  const names = [...demo.nodes.keys()];
  const copies = state === "large" ? COPIES : 1;
  const upstream = demo.nodes.get("here-1").http;
  const { server, url } = await enlarge(upstream, names, copies);
  const stop = async () => {
    server.close();
    server.closeAllConnections();
    await demo.stop();
  };
  return {
    url: state === "small" ? upstream : url,
    hash: new URL(demo.adminUrl).hash,
    server,
    stop,
  };
}

/** Starts one new daemon. */
async function startEmpty() {
  const directory = mkdtempSync(`${tmpdir()}/peermon-pages-`);
  const daemon = spawn(
    peermon,
    [
      "daemon",
      "--name",
      "here-1",
      "--http",
      EMPTY_ADDRESS,
      "--listen",
      "127.0.0.1:19897",
      "--state-dir",
      directory,
      "--socket",
      `${directory}/sock`,
    ],
    { stdio: "ignore" },
  );
  const url = `http://${EMPTY_ADDRESS}`;
  while (!(await fetch(url).catch(() => null))) {
    if (daemon.exitCode !== null) throw new Error("the daemon exited");
    await sleep(100);
  }
  const stop = async () => {
    daemon.kill();
    await new Promise((resolve) => daemon.on("exit", resolve));
    rmSync(directory, { recursive: true });
  };
  return { url, hash: "", stop };
}

async function capture({ url, hash, server }, state, path) {
  const { page, context, violations } = await open(browser, url);
  await page.goto(`${url}/${hash}`);
  await page.locator("main .panel").first().waitFor();
  if (state === "disconnected") {
    await context.route("**/api/**", (route) => route.abort());
    server.closeAllConnections();
  }
  await page.evaluate((path) => location.assign(`#/${path}`), path);
  await page.waitForTimeout(SETTLE_MS);
  const loading = page.getByText(/^(Loading|Examining).*…$/).first();
  await loading.waitFor({ state: "detached" }).catch(() => violations.errors.push("still loading"));

  for (const [layout, { colorScheme, ...size }] of Object.entries(LAYOUTS)) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    await page.waitForTimeout(SETTLE_MS / 3);
    await page.screenshot({
      path: `${outputDir}/${state}-${path.replace(/\W/g, "-")}-${layout}.png`,
    });
    const overflows = await page.evaluate(() => document.body.scrollWidth > innerWidth);
    if (overflows) violations.errors.push(`${layout}: wider than the screen`);
    await checkAccessibility(page, layout).catch((error) => {
      violations.errors.push(`${layout}: ${error.actual ?? error}`.slice(0, 500));
    });
  }

  console.log(`${state} ${path}: ${violations.errors.join("\n  ") || "ok"}`);
  if (violations.errors.length) process.exitCode = 1;
  await context.close();
}
