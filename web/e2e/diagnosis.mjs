// Tests that the page of a node follows the diagnosed moment. `history.mjs` runs these in the demo,
// whose sample history has a saturated disk 8 hours ago and a crash 3 hours ago.

import assert from "node:assert/strict";
import { open } from "./browser.mjs";
import { until } from "./daemon.mjs";
import { checkLayoutsOf } from "./layouts.mjs";

const HOUR = 3600;
const DAY = 24 * HOUR;
const NODE = "replay-busy-compute";
const CRASH_CAUSE = "The likely cause is sample-train";

const now = () => Math.round(Date.now() / 1000);
const parameters = (url) => new URLSearchParams(url.split("?")[1]);
const diagnosisOf = (page) => page.getByRole("region", { name: "Diagnosis" });
const barOf = (page) => page.getByRole("complementary", { name: "Examined moment" });

/** Returns the time in a heading, in Unix seconds. */
async function timeOf(heading) {
  const [, date, time] = /(\S+) (\S+)$/.exec(await heading.innerText());
  return Date.parse(`${date}T${time}`) / 1000;
}

export async function checkDiagnosis(browser, base, screenshots) {
  const { page, context, violations } = await open(browser, base, { hasTouch: true });
  const visit = (query) => page.goto(`${base}/#/node/${NODE}?${query}`);
  await checkLongRange(page, visit);
  await checkPresetRange(page, visit, screenshots);
  await checkKeyboard(page, visit);
  await checkTouch(page, visit, screenshots);
  await checkFileServer(page, visit, screenshots);
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
  await context.close();
}

async function checkLongRange(page, visit) {
  await visit(`from=${now() - 9 * DAY}&to=${now() - 6 * HOUR}`);
  await diagnosisOf(page).getByText("had a saturated disk").waitFor();
  await visit(`last=${30 * DAY}`);
  await diagnosisOf(page).getByText(CRASH_CAUSE).waitFor();
}

async function checkPresetRange(page, visit, screenshots) {
  const diagnosis = diagnosisOf(page);
  const heading = diagnosis.getByRole("heading", { name: "Diagnosis for" });
  await visit(`last=${DAY}`);
  await diagnosis.getByText(CRASH_CAUSE).waitFor();
  await until("the URL has the moment", () => parameters(page.url()).has("worst"));
  const worst = Number(parameters(page.url()).get("worst"));
  const stop = await timeOf(diagnosis.getByText("Evidence at"));
  const [, earlier] = /stopped reporting (\d+) s earlier/.exec(await diagnosis.innerText());
  assert.equal((await timeOf(heading)) - earlier, stop);

  // A reload still looks for the worst moment.
  await page.reload();
  await diagnosis.getByText("The charts mark the worst moment").waitFor();

  await diagnosis.getByRole("link", { name: "Processes at that time" }).click();
  const processes = page.getByRole("heading", { name: /^Processes at/ });
  assert.ok(Math.abs((await timeOf(processes)) - stop) <= 60);
  await checkLayoutsOf(page, "processes", barOf(page).getByText("Details"), screenshots);

  // The same address is opened when its range no longer includes the moment.
  await visit(`last=600&worst=${worst}`);
  await diagnosis.getByText(CRASH_CAUSE).waitFor();
  await until("the range is fixed", () => parameters(page.url()).has("to"));
  const { from, at, to } = Object.fromEntries(parameters(page.url()));
  assert.ok(from < worst && Number(at) === worst && worst < to, page.url());

  await visit(`at=${stop + 24 * 60}`);
  await diagnosis.getByText("stopped reporting 24 min earlier").waitFor();
  assert.equal(await timeOf(heading), stop + 24 * 60);
}

/** Opens a range without saturation, and returns its first chart. */
async function quietChart(page, visit) {
  const from = now() - 6 * HOUR;
  await visit(`from=${from}&to=${from + HOUR}`);
  await page.reload();
  await diagnosisOf(page).getByText("Found no cause").waitFor();
  await page.getByRole("figure", { name: "CPU" }).scrollIntoViewIfNeeded();
  return { from, chart: page.getByRole("img", { name: /^CPU: / }) };
}

const spanOf = (page) => parameters(page.url()).get("to") - parameters(page.url()).get("from");

async function checkKeyboard(page, visit) {
  const { from, chart } = await quietChart(page, visit);
  for (const key of ["Home", "Shift+ArrowRight", "Enter"]) await chart.press(key);
  await diagnosisOf(page).getByRole("heading", { name: "Diagnosis for" }).waitFor();
  assert.ok(Math.abs(parameters(page.url()).get("at") - from - HOUR / 10) < 30, page.url());
  await page.keyboard.press("+");
  await until("the chart is zoomed in", () => spanOf(page) < HOUR / 2);
}

async function checkTouch(page, visit, screenshots) {
  await page.setViewportSize({ width: 390, height: 844 });
  await quietChart(page, visit);
  const chart = page.getByRole("figure", { name: "Disk I/O" });
  await chart.evaluate((element) => element.scrollIntoView({ block: "center" }));
  const plot = chart.locator(".u-over");
  await plot.tap();
  await barOf(page).getByText("Found no cause").waitFor();
  if (screenshots) await page.screenshot({ path: `${screenshots}/tapped-390.png` });

  const { x, y, width } = await plot.boundingBox();
  const session = await page.context().newCDPSession(page);
  const touch = (type, ...parts) => {
    const touchPoints = parts.map((part) => ({ x: x + part * width, y: y + 20 }));
    return session.send("Input.dispatchTouchEvent", { type, touchPoints });
  };
  await touch("touchStart", 0.25);
  for (const part of [0.35, 0.5, 0.75]) await touch("touchMove", part);
  await touch("touchEnd");
  await until("the drag zooms in", () => Math.abs(spanOf(page) - HOUR / 2) < 60);
  await page.setViewportSize({ width: 1440, height: 900 });
}

/** The demo has no NFS client and no similar nodes, so this adds them to a real answer. */
async function checkFileServer(page, visit, screenshots) {
  const at = now() - 8 * HOUR;
  const job = (id) => ({ kind: "job", id });
  await page.route("**/api/v1/why?*", async (route) => {
    const json = await (await route.fetch()).json();
    const [disk] = json.resources;
    disk.workloads = [{ workload: { kind: "service", id: "backup" }, pids: [], usage: 2e8 }];
    json.resources.unshift({
      ...disk,
      resource: "file_server",
      signals: [{ name: "NFS wait", value: 0.9, usual: 0.01, threshold: 0.5 }],
      mount: "/data",
      processes: [],
      users: [],
      workloads: [],
      waiting: [{ command: "<b>train</b>", user: "ada", workload: job("7"), pids: [9], usage: 4 }],
      culprit: { node: "here-2", command: "rsync", user: "bob", workload: job("4711") },
    });
    await route.fulfill({ json: { ...json, differences: [{}] } });
  });
  await visit(`at=${at}`);
  const diagnosis = diagnosisOf(page);
  await diagnosis.getByText("Evidence at").click();
  const row = diagnosis.getByRole("row", { name: "NFS wait /data" });
  await row.getByText("Waiting: <b>train</b> (4 processes, ada, job 7)").waitFor();
  await diagnosis.getByText("By workload: service backup 200 MB/s").waitFor();
  await checkLayoutsOf(page, "file-server", row, screenshots);
  await page.unroute("**/api/v1/why?*");

  const href = (name) => diagnosis.getByRole("link", { name }).getAttribute("href");
  assert.equal(await href("Job 4711"), "#/jobs/4711?user=bob");
  assert.match(await href("Diagnose here-2"), new RegExp(`^#/node/here-2\\?at=${at}&`));
  const compared = page.waitForRequest("**/api/v1/compare?*");
  await diagnosis.getByRole("link", { name: "Compare with similar nodes" }).click();
  assert.equal(parameters((await compared).url()).get("to"), String(at));
  await page.getByText(`peermon compare ${NODE} --until`).waitFor();
}

/** Follows the link of an alert message to a node that has just been killed. */
export async function checkDeadNode(page, base, name, screenshots) {
  await page.goto(`${base}/#/node/${name}`);
  const nextStep = page.getByRole("region", { name: "Health" }).getByRole("link", {
    name: "See what it ran last",
  });
  await nextStep.click();
  await page.getByRole("heading", { name: /^Processes at/ }).waitFor();

  await page.goto(`${base}/#/node/${name}`);
  await diagnosisOf(page).getByText("stopped reporting").waitFor();
  await until("the URL has the moment", () => parameters(page.url()).has("worst"));
  // At an earlier time, the silence is too short to count as an outage.
  const at = Math.max(now(), Number(parameters(page.url()).get("worst")));
  const charted = page.waitForRequest((request) => {
    const query = parameters(request.url());
    return query.get("query") === "cpu.busy" && query.get("from") < at - 1700;
  });
  await page.goto(`${base}/#/node/${name}?at=${at}&from=${at - 1800}&to=${at + 600}`);
  assert.ok(parameters((await charted).url()).get("to") <= now() + 1, "charts end now");
  await diagnosisOf(page).getByText("stopped reporting").waitFor();
  await page.getByRole("img", { name: /^CPU/ }).locator("canvas").waitFor();
  await checkLayoutsOf(page, "dead-node", nextStep, screenshots);
}
