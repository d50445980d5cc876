// Takes a screenshot of every page in each layout and state, and checks it with axe.

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { checkAccessibility, launch, open, waitUntilLoaded } from "./browser.mjs";
import { startDaemon } from "./daemon.mjs";
import { startDemo } from "./demo.mjs";
import { enlarge } from "./enlarge.mjs";

/** Pages that need more than a URL. Each starts at the overview, signed in as an admin. */
const SCENES = {
  async why(page) {
    await visit(page, "alerts");
    await page.getByRole("listitem").getByRole("link", { name: "Why" }).first().click();
  },
  "panel-editor": (page) => editPanel(page, "example"),
  "text-editor": (page, socket) => editPanel(page, importDashboard(socket, notes())),
};
const PAGES = [
  ...["overview", "nodes", "which", "compare", "node/here-1"],
  ...["jobs", "jobs/4712", "gpus", "workloads"],
  ...["dashboards", "storage", "switches", "saved", "dashboards/example"],
  ...["explorer", "watch?selector=load.1"],
  ...["alerts", "alerts/silences", "alerts/rules", "alerts/routes?labels=severity=critical"],
  ...["alerts/receivers", "alerts/history"],
  ...["network", "zones", "targets", "services", "admin", "daemon"],
];
const STATES = ["small", "large", "empty", "disconnected"];
const LAYOUTS = {
  light: { width: 1440, height: 900, colorScheme: "light" },
  dark: { width: 1440, height: 900, colorScheme: "dark" },
  phone: { width: 390, height: 844, colorScheme: "light" },
};
const COPIES = 400;
/** A screenshot shows at most this many pixels of a long page. */
const HEIGHT_MAX = 2_400;
const SETTLE_MS = 1_500;

const [peermon, outputDir, onlyState, ...onlyPages] = process.argv.slice(2);
if (!outputDir || (onlyState && !STATES.includes(onlyState))) {
  console.error(`usage: node e2e/pages.mjs PEERMON DIR [${STATES.join("|")} [PAGE...]]`);
  process.exit(2);
}
mkdirSync(outputDir, { recursive: true });
const directory = mkdtempSync(join(tmpdir(), "peermon-pages-"));

const browser = await launch();
for (const state of onlyState ? [onlyState] : STATES) {
  const cluster = await (state === "empty"
    ? startDaemon(peermon, directory, "here-1")
    : startCopies(state));
  try {
    const all = state === "small" ? [...PAGES, ...Object.keys(SCENES)] : PAGES;
    for (const path of onlyPages.length ? onlyPages : all) await capture(cluster, state, path);
  } finally {
    await cluster.stop();
  }
}
await browser.close();
rmSync(directory, { recursive: true });

/** Starts the demo behind a proxy, which can be disconnected. */
async function startCopies(state) {
  const demo = await startDemo(peermon);
  const names = [...demo.nodes.keys()];
  const copies = state === "large" ? COPIES : 1;
  const { http: upstream, socket } = demo.nodes.get("here-1");
  const { server, url } = await enlarge(upstream, names, copies);
  const stop = async () => {
    server.close();
    server.closeAllConnections();
    await demo.stop();
  };
  return {
    url: state === "small" ? upstream : url,
    hash: new URL(demo.adminUrl).hash,
    socket,
    server,
    stop,
  };
}

function visit(page, path) {
  return page.evaluate((path) => location.assign(`#/${path}`), path);
}

/** Imports a dashboard of Grafana, and returns its name. */
function importDashboard(socket, file) {
  const name = basename(file, ".json");
  execFileSync(peermon, ["--api", socket, "dashboard", "import", file, "--name", name]);
  return name;
}

/** Writes a dashboard with a text panel, and returns its file. */
function notes() {
  const content = "**Maintenance** is on Friday.\n\n- Drain the node\n- Run `peermon status`";
  const panels = [{ type: "text", title: "Notes", options: { content } }];
  const file = join(directory, "notes.json");
  writeFileSync(file, JSON.stringify({ title: "Notes", schemaVersion: 39, panels }));
  return file;
}

async function editPanel(page, dashboard) {
  await visit(page, `dashboards/${dashboard}`);
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByRole("button", { name: "Edit panel" }).first().click();
}

async function capture({ url, hash = "", socket, server }, state, path) {
  const isFile = path.endsWith(".json");
  const name = isFile ? basename(path, ".json") : path.replace(/\W/g, "-");
  const { page, context, violations } = await open(browser, url);
  await page.goto(`${url}/${hash}`);
  await page.locator("main .panel").first().waitFor();
  if (state === "disconnected") {
    await context.route("**/api/**", (route) => route.abort());
    server.closeAllConnections();
  }
  if (Object.hasOwn(SCENES, path)) await SCENES[path](page, socket);
  else await visit(page, isFile ? `dashboards/${importDashboard(socket, path)}` : path);
  await page.waitForTimeout(SETTLE_MS);

  for (const [layout, { colorScheme, ...size }] of Object.entries(LAYOUTS)) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    await waitUntilLoaded(page).catch(() => violations.errors.push(`${layout}: still loading`));
    await page.waitForTimeout(SETTLE_MS / 3);
    await page.screenshot({
      path: `${outputDir}/${state}-${name}-${layout}.png`,
      fullPage: true,
      clip: { x: 0, y: 0, width: size.width, height: HEIGHT_MAX },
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
