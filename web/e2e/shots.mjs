// Takes the screenshots for the documentation.

import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, open, waitUntilLoaded } from "./browser.mjs";
import { startDemo } from "./demo.mjs";

const [peermon, outputDir, largeClusterUrl] = process.argv.slice(2);
if (!peermon || !outputDir) {
  console.error("usage: node e2e/shots.mjs PEERMON DIR [LARGE_CLUSTER_URL]");
  process.exit(2);
}
mkdirSync(outputDir, { recursive: true });

/** Returns the parameters of a past range. The demo has a saturated disk eight hours ago. */
function hoursAgo(from, to) {
  const time = (hours) => Math.round(Date.now() / 1000 - hours * 3600);
  return `from=${time(from)}&to=${time(to)}`;
}

/** Each entry is [name, route, width, height, theme, whether it uses the large cluster]. */
const HEALTHY_SHOTS = [
  ["why", `#/node/replay-busy-compute?${hoursAgo(9.5, 7)}`, 1440, 1026, "light", false],
  ["overview-large", "#/", 1440, 774, "dark", true],
  ["nodes-large", "#/nodes", 1440, 560, "light", true],
  ["node", "#/node/replay-file-server", 1440, 984, "dark", false],
  ["dashboard", "#/dashboards/example?last=120", 1440, 660, "light", false],
  ["gpus", "#/gpus?last=120", 1440, 420, "dark", false],
  ["alerts", "#/alerts", 1440, 660, "light", false],
  ["which", "#/which?n=2&cpus=1&mem=8G", 1440, 620, "light", false],
  ["ports", "#/targets/example-switch", 1440, 544, "light", false],
  ["zones", "#/zones", 1440, 666, "light", false],
];
/** These are taken while the self-probes of one node fail. */
const FAILING_SHOTS = [
  ["overview", "#/", 1440, 628, "dark", false],
  ["failing", "#/node/here-2", 1440, 292, "light", false],
  ["phone", "#/", 390, 844, "dark", false],
];
/** Long enough to fill the sparklines and charts. */
const WARMUP_MS = 125_000;
/** A file descriptor limit low enough to make one daemon's self-probes fail. */
const OPEN_FILES_MAX = 8;
const FAIL_MS = 30_000;

const demo = await startDemo(peermon);
const browser = await launch();
console.log(`waiting ${WARMUP_MS / 1000} s for the charts to fill`);
try {
  await sleep(WARMUP_MS);
  for (const shot of HEALTHY_SHOTS) await capture(...shot);

  const pid = String(demo.nodes.get("here-2").pid);
  execFileSync("prlimit", ["--pid", pid, `--nofile=${OPEN_FILES_MAX}:${OPEN_FILES_MAX}`]);
  await sleep(FAIL_MS);
  for (const shot of FAILING_SHOTS) await capture(...shot);
} finally {
  await browser.close();
  await demo.stop();
}

async function capture(name, hash, width, height, colorScheme, isLarge) {
  const base = isLarge ? largeClusterUrl : demo.nodes.get("here-1").http;
  if (!base) return;
  const { page, context } = await open(browser, base, { viewport: { width, height }, colorScheme });
  // The synthetic cluster serves only the table.
  if (isLarge) await page.route("**/api/v1/alerts", (r) => r.fulfill({ json: { alerts: [] } }));
  await page.goto(`${base}/${hash}`);
  await page.locator("main .panel, main .rows, main .panel-grid").first().waitFor();
  await page.waitForTimeout(4000);
  await waitUntilLoaded(page);
  // The README's picture leaves out the current values, which distract from the diagnosis.
  const top = name === "why" ? (await page.getByLabel("Diagnosis").boundingBox()).y - 8 : 0;
  const clip = { x: 0, y: top, width, height: height - top };
  await page.screenshot({ path: `${outputDir}/${name}.png`, clip });
  await context.close();
}
