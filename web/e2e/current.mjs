// Checks that each value is current, or looks as if it is not: with two daemons in two zones, and
// with the 500 nodes that LARGE_URL serves (see crates/peermon/tests/web_ui/large_cluster.rs).
// Usage: node e2e/current.mjs PEERMON [LARGE_URL]. SCREENSHOTS names a directory for pictures.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { promisify } from "node:util";
import { launch, open } from "./browser.mjs";
import { freePort, until } from "./daemon.mjs";
import { checkLayoutsOf } from "./layouts.mjs";

const GIB = 2 ** 30;
/** The colour of a critical tile, as a pixel of a canvas. */
const RED = 0xff2f20c8;
const TRACE = `peermon-trace 1
fact cpu.threads 8
fact mem.total ${64 * GIB}
sample peermon_gpu_info{gpu="0",vendor="nvidia",model="A100",pci="0000:01:00.0"} 1 0
sample peermon_gpu_device_busy_ratio{gpu="0"} 0 0
sample peermon_gpu_device_mem_used_bytes{gpu="0"} 0 0
sample peermon_gpu_device_mem_total_bytes{gpu="0"} ${80 * GIB} 0
vitals cpu.busy mem.available load.1
0.1 ${60 * GIB} 0.5
`;

const [program, largeUrl] = [resolve(process.argv[2]), process.argv[3]];
const home = mkdtempSync(join(tmpdir(), "peermon-current-"));
const keys = join(home, "near", "cluster.keys");
const processes = [];
const browser = await launch();
let page;
try {
  const near = await daemon("near", "home");
  await until("the first daemon has a key", () => existsSync(keys));
  const far = await daemon("far", "away", `--join=${near.listen}`, `--cluster-key-file=${keys}`);
  if (largeUrl) await inTab(largeUrl, checkLargeCluster);

  await until("both nodes are up", async () => (await near.run("nodes")).includes("far"));
  await inTab(near.url, async () => {
    await checkRanking(near);
    await checkWatch(near);
    await checkFilters(near, far);
    await checkFailedRepetition();
    await checkLostNode(near, far);
    await checkLostDaemon(near);
  });
} finally {
  await browser.close();
  const running = processes.filter((one) => one.kill("SIGKILL"));
  await Promise.all(running.map((one) => once(one, "exit")));
  rmSync(home, { recursive: true, force: true });
}

async function checkLargeCluster() {
  await see(".cards", /Nodes up\s*491 of 500/);
  await see(".cards", "of ≥ 3,928 CPUs");
  await see(".cards", /Memory\s*50 %/);
  await see(".totals-gaps", "Totals leave out 8 nodes");
  await see(".totals-gaps", "2 summarised zones");
  await see(".problems li.severe", "5 × down");
  await see(".problems li.severe", /home-42 a file system is 99 % full/);
  await see(".problems li", "Zone east 3 unlisted nodes are down or stopped");
  await checkLayouts("large", page.locator(".totals-gaps"));

  await page.getByRole("button", { name: "and 1 more" }).click();
  await page.getByRole("heading", { name: "Nodes (5 of 312)" }).waitFor();
  await visit("nodes");
  await see(".rows tr", "home-0");

  await visit("zones");
  await see(".zone-card", "294 up, 5 down, 1 stopped");
  await see(".zone-card", "97 up, 3 down or stopped");
  await checkLayouts("zones", page.locator(".zone-card").first());
}

async function checkRanking(near) {
  await visit("which?gpus=1&zone=home");
  const memory = page.getByLabel("Available memory");
  for (const [typed, spelt] of Object.entries({ "8g": "8G", "8 gb": "8GB", "8gib": "8GiB" })) {
    await memory.fill(typed);
    await see(".results .command", `--mem ${spelt} `);
  }
  await see(".ranking", "near");
  await checkLayouts("which", page.locator(".ranking"));

  await memory.fill("lots");
  await see(".results", "Correct the requirements");
  assert.equal(await page.locator(".ranking").count(), 0);

  // While a new question has no answer, the old one is gone.
  await memory.fill("8g");
  await see(".ranking", "near");
  await page.route("**/api/v1/best?*gpus=1*", () => {});
  await memory.fill("9g");
  await see(".results", "Loading…");
  assert.equal(await page.locator(".ranking").count(), 0);
  await page.unroute("**/api/v1/best?*gpus=1*");

  await memory.fill("10g");
  await see(".ranking", "near");
  await near.run("best", "--zone=home", "--gpus=1", "--claim=5m");
  await see(".results", "No node meets the requirements");
}

async function checkWatch(near) {
  await near.run("push", "queue_length", "5");
  await visit("watch");
  await page.getByLabel("Metric or query").fill("queue_length > 40");
  await page.getByLabel("Interval in seconds").fill("200ms");
  await page.getByRole("button", { name: "Watch" }).click();
  await see(".command", "--interval 0.2s");

  const row = page.getByRole("row", { name: /^near queue_length/ });
  await near.run("push", "queue_length", "89");
  await row.waitFor();
  await near.run("push", "queue_length", "5");
  await row.waitFor({ state: "detached" });
  await see(".watch", "No series has a value now");

  await visit("watch?selector=no_such_series");
  await page.getByRole("region", { name: "Subscription" }).locator("p.dim code").first().waitFor();
}

async function checkFilters(near, far) {
  await near.run("service", "add", "web", "--port=80", "--ttl=1h");
  await far.run("service", "add", "web", "--port=80", "--ttl=1h", "--label=tier=Gold");
  await visit("services");
  await see("[aria-label=web] h2", "2 of 2 healthy");
  await page.getByLabel("Filter services").fill("GOLD");
  await page.getByRole("row", { name: /^near/ }).waitFor({ state: "detached" });
  await see("[aria-label=web] h2", "2 of 2 healthy");

  const closed = `127.0.0.1:${await freePort()}`;
  await near.run("source", "add", "tcp", closed, "--name=printer", "--nodes=near", "--interval=1s");
  await visit("targets");
  await page.getByLabel("Filter targets and sources").fill("PRINTER");
  const targets = page.getByRole("region", { name: "Targets" });
  await checkLayouts("targets", targets.getByText(/refused/i).filter({ visible: true }));

  await visit(`compare?node=${encodeURIComponent(" near ")}`);
  await see(".command code", /^peermon compare near$/);
}

async function checkFailedRepetition() {
  await visit("services");
  await see("[aria-label=web] h2", "healthy");
  const json = { error: { message: "out of order" } };
  await page.route("**/api/v1/services", (route) => route.fulfill({ status: 503, json }));
  await see(".outdated", "out of order (last answer at");
  await checkLayouts("outdated", page.locator(".outdated"));
  await page.unroute("**/api/v1/services");
  await page.locator(".outdated").waitFor({ state: "detached" });
}

async function checkLostNode(near, far) {
  await visit("overview");
  await see(".cards", "of 16 CPUs");
  far.kill();
  await see(".problems li.severe", "far zone unreachable for");
  await see(".cards", "of ≥ 8 CPUs");
  await see(".totals-gaps", "Totals leave out 1 node");
  await until("the tile is opaque red", () =>
    page.locator(".map canvas").evaluate((canvas, red) => {
      const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
      return new Uint32Array(data.buffer).includes(red);
    }, RED),
  );
  await see(".rows .offline s", "%");
  await page.setViewportSize({ width: 390, height: 900 });
  await see(".rows .offline th", /\d (s|min) old/);
  await checkLayouts("lost", page.locator(".totals-gaps"));

  assert.match(await near.run("top", "--once"), /▲ far {2}zone unreachable for/);
  const status = await near.run("status", "far").catch((failure) => failure.stdout);
  assert.match(status, /critical +zone unreachable, for/);

  await visit("services");
  await see("[aria-label=web] h2", "1 of ≥ 1 healthy");
  await see(".services .warn", "cannot list the services on far");

  const now = Math.round(Date.now() / 1000);
  await visit(`node/far?from=${now - 600}&to=${now}`);
  await see(".health", "zone unreachable");
  const banner = page.getByText("state: stale").first();
  await banner.waitFor({ state: "attached" });
  await checkLayouts("node", page.locator(".health"));
  far.start();
  await see(".node-head", "alive for");
  await page.getByRole("img", { name: /^CPU: busy/ }).waitFor();
  await banner.waitFor({ state: "detached" });
}

async function checkLostDaemon(near) {
  await visit("nodes");
  await see(".totals", /^● 2 up/);
  near.kill();
  await see(".totals .outdated", "Last known");
  await checkLayouts("disconnected", page.locator(".banner"));
}

function checkLayouts(name, essential) {
  return checkLayoutsOf(page, name, essential, process.env.SCREENSHOTS);
}

async function inTab(url, check) {
  const tab = await open(browser, url);
  page = tab.page;
  try {
    await page.goto(url);
    await check();
  } catch (error) {
    console.log(`FAILED at ${page.url()}: ${error.stack}\n${await page.innerText("body")}`);
    throw error;
  }
  assert.deepEqual(tab.violations, { externalRequests: [], errors: [] });
  await tab.context.close();
}

function visit(hash) {
  return page.evaluate((hash) => (location.hash = `#/${hash}`), hash);
}

function see(selector, hasText) {
  return page.locator(selector, { hasText }).first().waitFor();
}

/** Starts a daemon that replays `TRACE`. */
async function daemon(name, zone, ...more) {
  const file = (suffix) => join(home, name + suffix);
  writeFileSync(file(".toml"), `zone = "${zone}"\n`);
  writeFileSync(file(".trace"), TRACE);
  const options = {
    name,
    listen: `127.0.0.1:${await freePort()}`,
    http: `127.0.0.1:${await freePort()}`,
    socket: file(".sock"),
    "state-dir": file(""),
    config: file(".toml"),
    replay: file(".trace"),
    log: "error",
    "with-parent": process.pid,
  };
  const args = Object.entries(options).map(([option, value]) => `--${option}=${value}`);
  const env = { HOME: home, PEERMON_API: options.socket };

  let child;
  const start = () => {
    const stdio = ["ignore", "ignore", "inherit"];
    child = spawn(program, ["daemon", ...args, ...more], { env, stdio });
    processes.push(child);
  };
  start();
  return {
    listen: options.listen,
    url: `http://${options.http}`,
    start,
    kill: () => child.kill("SIGKILL"),
    run: async (...words) => (await promisify(execFile)(program, words, { env })).stdout,
  };
}
