// Measures the performance of the web UI. Usage: `node e2e/measure.mjs URL`. For a large cluster,
// run `peermon-bench table --nodes 2200 --http 127.0.0.1:19899`.

import { launch, open } from "./browser.mjs";

const SECONDS = 20;
const [base] = process.argv.slice(2);
if (!base) {
  console.error("usage: node e2e/measure.mjs URL");
  process.exit(2);
}

const browser = await launch();
const { page, context, violations } = await open(browser, base);
const cdp = await context.newCDPSession(page);
await cdp.send("Performance.enable");
let received = 0;
cdp.on("Network.dataReceived", (e) => {
  received += e.dataLength;
});
await cdp.send("Network.enable");

/** Returns the main thread's cumulative busy, script and layout time in seconds. */
async function counters() {
  const { metrics } = await cdp.send("Performance.getMetrics");
  const metric = (name) => metrics.find((m) => m.name === name)?.value ?? 0;
  return {
    busy: metric("TaskDuration"),
    script: metric("ScriptDuration"),
    layout: metric("LayoutDuration") + metric("RecalcStyleDuration"),
  };
}

async function heap() {
  await cdp.send("HeapProfiler.collectGarbage");
  return cdp.send("Runtime.getHeapUsage").then((h) => h.usedSize);
}

/**
 * Runs `work` and returns frame intervals, main thread utilisation and bytes received per second.
 */
async function measureFrames(work) {
  await page.evaluate(() => {
    window.frameTimes = [];
    const next = (t) => {
      window.frameTimes.push(t);
      window.frameRequest = requestAnimationFrame(next);
    };
    window.frameRequest = requestAnimationFrame(next);
  });

  const [before, bytes] = [await counters(), received];
  const started = Date.now();
  await work();
  const elapsed = (Date.now() - started) / 1000;
  const after = await counters();
  const times = await page.evaluate(() => {
    cancelAnimationFrame(window.frameRequest);
    return window.frameTimes;
  });

  const gaps = times
    .slice(1)
    .map((t, i) => t - times[i])
    .sort((a, b) => a - b);
  const quantile = (q) => gaps[Math.min(gaps.length - 1, Math.floor(gaps.length * q))] ?? 0;
  return {
    median: quantile(0.5),
    p99: quantile(0.99),
    max: quantile(1),
    busy: (after.busy - before.busy) / elapsed,
    script: (after.script - before.script) / elapsed,
    layout: (after.layout - before.layout) / elapsed,
    bytes: (received - bytes) / elapsed,
  };
}

const ms = (v) => `${v.toFixed(1)} ms`;
const percent = (v) => `${(v * 100).toFixed(1)} %`;
async function printRow(name, f) {
  console.log(
    `| ${name} | ${ms(f.median)}, ${ms(f.p99)}, ${ms(f.max)} | ${percent(f.busy)} | ${percent(f.script)} | ${percent(f.layout)} | ${(f.bytes / 1000).toFixed(0)} kB/s | ${((await heap()) / 1e6).toFixed(1)} MB |`,
  );
}

const opened = Date.now();
await page.goto(base);
await page.locator(".card .big").first().waitFor();
const paint = await page.evaluate(
  () => performance.getEntriesByName("first-contentful-paint")[0].startTime,
);
console.log(
  `first contentful paint ${Math.round(paint)} ms, data shown after ${Date.now() - opened} ms, ${(received / 1e6).toFixed(2)} MB received`,
);
await page.waitForTimeout(8000);

console.log(
  "\n| view | frame interval: median, p99, max | main thread busy | script | layout and style | received | heap |\n| --- | --- | --- | --- | --- | --- | --- |",
);
await printRow("overview", await measureFrames(() => page.waitForTimeout(SECONDS * 1000)));
const draws = await page.evaluate(() => {
  const all = performance
    .getEntriesByName("map.draw")
    .map((e) => e.duration)
    .sort((a, b) => a - b);
  return { median: all[all.length >> 1], max: all[all.length - 1] };
});

await printRow(
  "overview, typing",
  await measureFrames(async () => {
    const filter = page.getByLabel("Filter nodes");
    for (const end = Date.now() + SECONDS * 1000; Date.now() < end; await filter.clear())
      await filter.pressSequentially("node0123", { delay: 100 });
  }),
);

await page.goto(`${base}/#/nodes`);
await page.locator(".rows tbody tr").nth(5).waitFor();
await page.waitForTimeout(2000);
await printRow("table", await measureFrames(() => page.waitForTimeout(SECONDS * 1000)));

const box = await page.locator(".rows").boundingBox();
await page.mouse.move(box.x + 200, box.y + 200);
await printRow(
  "table, scrolling",
  await measureFrames(async () => {
    for (let i = 0; i < SECONDS * 10; i++) {
      await page.mouse.wheel(0, 400);
      await page.waitForTimeout(100);
    }
  }),
);

await page.locator(".rows tbody tr a").first().click();
await page.locator(".chart .uplot").first().waitFor();
await page.waitForTimeout(2000);
await printRow("node", await measureFrames(() => page.waitForTimeout(SECONDS * 1000)));

console.log(`\ndrawing the map: median ${ms(draws.median)}, max ${ms(draws.max)}`);
if (violations.errors.length) console.log(violations.errors);
await browser.close();
