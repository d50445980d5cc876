// Finds, explains and cancels jobs on a node with two imitated GPUs.
// Usage: node e2e/jobs.mjs PEERMON [DIRECTORY FOR SCREENSHOTS]

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { tmpdir, userInfo } from "node:os";
import { join, resolve } from "node:path";
import { launch, open } from "./browser.mjs";
import { startDaemon, until } from "./daemon.mjs";
import { checkLayoutsOf } from "./layouts.mjs";

const GIB = 2 ** 30;
/** More jobs than one list shows. */
const SWEEP_JOBS = 520;

const program = resolve(process.argv[2]);
const screenshots = process.argv[3];
const directory = mkdtempSync(join(tmpdir(), "peermon-jobs-"));
const daemon = await startGpuNode();
const { home, socket, url, run: peermon } = daemon;
const browser = await launch();
try {
  // A job that the table has no GPU for is refused, and does not wait.
  await until("the table has the GPUs", () => peermon("best", "--gpus", "2"));
  const { page, violations } = await open(browser, url);
  const holder = await submit("holder", "--gpu-model", "a100");
  const byModel = await submit("by-model", "--gpu-model", "a100");
  const byMemory = await submit("by-memory", "--gpu-mem", "40G");

  await checkReasons(page, byModel, byMemory);
  await checkOnlyTheOwnerCancels(page, byMemory);
  await checkJobThatStartsMeanwhile(page, holder, byModel);
  await checkEachNodeHasItsOutcome(page, holder);
  await checkDiagnosis(page, holder);
  await checkFilters(page);
  assert.deepEqual(violations, { externalRequests: [], errors: [] });
} finally {
  // This ends the jobs of a test that has failed.
  await peermon("job", "cancel", "--all").catch(() => {});
  await browser.close();
  await daemon.stop();
  rmSync(directory, { recursive: true, force: true });
}

async function checkReasons(page, byModel, byMemory) {
  await page.goto(url);
  await page.getByRole("navigation", { name: "Sections" }).getByText("Jobs & GPUs").click();
  await page.getByRole("row", { name: /by-memory.*2nd.*40.0 GiB free/ }).waitFor();
  const waiting = page.getByRole("row", { name: /by-memory/ });
  assert.doesNotMatch(await waiting.innerText(), /\d\d:\d\d/, "a waiting job has no start");
  await checkLayouts(page, "list", page.getByText("40.0 GiB free"));

  await page.getByRole("link", { name: byModel }).click();
  await fact(page, "Place in the queue").getByText("1", { exact: true }).waitFor();
  await fact(page, "Request").getByText('1 GPU (model "a100"), 1 CPU').waitFor();
  await page.getByText("Other jobs hold what it needs").waitFor();
  assert.equal(await page.getByRole("region", { name: "Diagnosis" }).count(), 0);

  await peermon("drain", "gpu-1", "--reason", "new disk", "--for", "1h");
  await until("the job is blocked", async () => (await api("jobs/waiting")).jobs[1].is_blocked);
  await page.goto(`${url}/#/jobs/${byMemory}`);
  await fact(page, "Place in the queue").getByText("2", { exact: true }).waitFor();
  await page.getByText("the end of other jobs will not help").waitFor();
  await checkLayouts(page, "waiting", page.getByText("drained: new disk"));
  await peermon("drain", "remove", "gpu-1");
}

async function checkOnlyTheOwnerCancels(page, id) {
  const button = page.getByRole("button", { name: "Cancel job" });
  const hint = page.getByRole("button", { name: "sign in as its owner or an admin" });
  const cancel = (token, id) => api("jobs/cancel", { ids: [id], running: true }, token);

  // A token that is only named after the owner.
  const namesake = await peermon("access", "token", "add", userInfo().username, "--role", "user");
  await signIn(page, hint, namesake);
  await page.locator(".account", { hasText: "user" }).waitFor();
  assert.equal(await button.count(), 0);
  assert.deepEqual((await cancel(namesake, id)).cancelled, []);

  // The owner is an admin on the socket, and their personal token is not.
  const personal = await peermon("access", "login");
  const other = { id: "run-0000000a", wait: true, query: { gpu_model: "a100" } };
  await api("jobs/submit", other, namesake);
  assert.deepEqual((await cancel(personal, other.id)).cancelled, []);
  assert.deepEqual((await cancel(namesake, other.id)).cancelled, [other.id]);

  await signIn(page, hint, personal);
  page.once("dialog", (dialog) => dialog.accept());
  await button.click();
  await page.getByText("The job was cancelled while it waited.").waitFor();
  await fact(page, "State").getByText("cancelled").waitFor();
}

async function checkJobThatStartsMeanwhile(page, holder, id) {
  await page.goto(`${url}/#/jobs/${id}`);
  await fact(page, "State").getByText("waiting").waitFor();
  const asked = page.waitForEvent("dialog");
  const clicked = page.getByRole("button", { name: "Cancel job" }).click();
  const dialog = await asked;
  await peermon("job", "cancel", holder);
  await until("the job starts", async () => {
    const { launch } = await api(`jobs/report?id=${id}`);
    return launch.parts?.[0]?.output;
  });
  await dialog.accept();
  await clicked;

  await page.getByText("The job had started in the meantime. It was cancelled").waitFor();
  await page.getByRole("row", { name: /gpu-1 cancelled/ }).waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /failed/i);
  await checkLayouts(page, "cancelled", page.getByText(join(home, `peermon-${id}.out`)));
}

async function checkEachNodeHasItsOutcome(page, id) {
  const job = await api(`jobs/report?id=${id}`);
  const part = (node, state, text) => ({ node, state, outcome: { text } });
  const parts = [part("gpu-2", "failed", "exit 3"), part("gpu-1", "finished", "exit 0")];
  const launch = { ...job.launch, ...parts[0], nodes: "gpu-[1-2]", node_count: 2, parts };
  const json = { ...job, state: "failed", nodes: [], launch };
  await page.route("**/jobs/report?*", (route) => route.fulfill({ json }));
  await page.goto(`${url}/#/jobs/${id}`);
  await page.getByRole("row", { name: /gpu-2 failed exit 3/ }).waitFor();
  await page.getByRole("row", { name: /gpu-1 finished exit 0/ }).waitFor();
  await page.unroute("**/jobs/report?*");
}

/** The job has slept on an imitated GPU, so this adds usage and causes to its real report. */
async function checkDiagnosis(page, id) {
  const diagnosis = page.getByRole("region", { name: "Diagnosis" });
  await page.reload();
  await diagnosis.getByText((await api(`jobs/why?id=${id}`)).summary[0]).waitFor();

  const job = await api(`jobs/report?id=${id}`);
  const until = Math.floor(job.end);
  const since = until - 600;
  const usage = { cpus: [1, 2, 1], memory: [GIB, GIB, 2 * GIB] };
  const report = {
    ...job,
    start: since,
    end: Date.now() / 1000,
    launch: {
      ...job.launch,
      start: since,
      request: { ...job.launch.request, memory: 8 * GIB },
      terms: { enforces_memory: true },
    },
    timeline: { ...usage, step: 200 },
    nodes: [{ node: "gpu-1", state: job.state, timeline: usage }],
    gpu_usage: [0, 1].map((index) => ({ node: "gpu-1", index, shared: index === 1 })),
  };
  const text = "It waited for <i>/data</i> for 10 min. The likely cause is rsync on gpu-4.";
  const culprit = { node: "gpu-4", user: "bob", workload: { kind: "job", id: "4711" } };
  const causes = [{ kind: "file_server", node: "gpu-1", since, until, culprit, text }];
  const { promise: isReleased, resolve: release } = Promise.withResolvers();
  await page.route("**/jobs/report?*", (route) => route.fulfill({ json: report }));
  await page.route("**/jobs/why?*", async (route) => {
    await isReleased;
    await route.fulfill({ json: { job: id, summary: [text], causes, unanswered: [] } });
  });

  // The rest of the page does not wait for the diagnosis.
  await page.reload();
  await fact(page, "Memory limit").getByText("killed above 8.0 GiB").waitFor();
  await page.getByRole("figure", { name: "GPU utilisation" }).scrollIntoViewIfNeeded();
  await page.getByRole("img", { name: /gpu-1 GPU 0 0 %, gpu-1 GPU 1 0 %/ }).waitFor();
  await diagnosis.getByText("Examining this job").waitFor();
  release();
  await checkLayouts(page, "diagnosis", diagnosis.getByText(text));

  const href = (name) => diagnosis.getByRole("link", { name }).getAttribute("href");
  const period = `at=${since + 300}&from=${since - 600}&to=${until + 600}`;
  assert.equal(await href("Diagnose gpu-1"), `#/node/gpu-1?${period}`);
  assert.equal(await href("Diagnose gpu-4"), `#/node/gpu-4?${period}`);
  assert.equal(await href("Job 4711"), "#/jobs/4711?user=bob");
  await page.unrouteAll();
}

async function checkFilters(page) {
  const record = (number, user, name, outcome) => {
    const id = `run-1${String(number).padStart(7, "0")}`;
    return api("jobs/update", { id, user, name, node_count: 1, nodes: "gpu-1", outcome });
  };
  await record(0, "bob", "Tokenise", { kind: "not_started", text: "see `peermon nodes`" });
  for (let number = 1; number <= SWEEP_JOBS; number++)
    await record(number, "ada", "sweep", { kind: "exited", exit_status: 1, text: "exit 1" });

  const rows = page.getByRole("region", { name: "Jobs" }).locator("tbody tr");
  const found = rows.first().getByText("Tokenise");
  await page.goto(`${url}/#/jobs`);
  await page.getByLabel("State").selectOption("failed");
  await page.getByText("Only the first 500 jobs are listed.").waitFor();
  await page.getByLabel("User", { exact: true }).fill(" bob ");
  await found.waitFor();
  assert.equal(new URL(page.url()).hash, "#/jobs?state=failed&user=bob");

  await page.reload();
  await rows.locator("code", { hasText: "peermon nodes" }).waitFor();
  assert.equal(await page.getByLabel("User", { exact: true }).inputValue(), "bob");
  await page.goto(`${url}/#/jobs?name=absent`);
  await page.getByText("No job of this period matches").waitFor();
  await page.getByLabel("Name or ID").fill("tOKEN");
  await found.waitFor();
  assert.equal(await rows.count(), 1);
}

function checkLayouts(page, name, essential) {
  return checkLayoutsOf(page, name, essential, screenshots);
}

function fact(page, name) {
  return page.locator("dt", { hasText: name }).locator("+ dd");
}

async function signIn(page, opener, token) {
  await opener.click();
  const dialog = page.getByRole("dialog", { name: "Sign in" });
  await dialog.getByLabel("Administrator key or API token").fill(token);
  await dialog.getByRole("button", { name: "Sign in", exact: true }).click();
  await dialog.waitFor({ state: "detached" });
}

function startGpuNode() {
  // The node is this machine, so a login only runs its command.
  const ssh = '#!/bin/sh\nfor command; do :; done\nexec sh -c "$command"\n';
  writeFileSync(join(directory, "ssh"), ssh, { mode: 0o755 });
  const replay = join(directory, "trace");
  writeFileSync(replay, trace());
  return startDaemon(program, directory, "gpu-1", { replay });
}

function trace() {
  const gpu = (index, model, gib) => [
    `sample peermon_gpu_info{gpu="${index}",vendor="nvidia",model="${model}",pci="0000:0${index}:00.0"} 1 0`,
    `sample peermon_gpu_device_busy_ratio{gpu="${index}"} 0 0`,
    `sample peermon_gpu_device_mem_used_bytes{gpu="${index}"} 0 0`,
    `sample peermon_gpu_device_mem_total_bytes{gpu="${index}"} ${gib * GIB} 0`,
  ];
  return [
    "peermon-trace 1",
    "fact cpu.threads 8",
    `fact mem.total ${64 * GIB}`,
    ...gpu(0, "A100", 80),
    ...gpu(1, "T4", 16),
    "vitals cpu.busy mem.available load.1",
    `0 ${60 * GIB} 0\n`,
  ].join("\n");
}

/** Submits a job that runs until it is cancelled, and returns its ID. */
function submit(name, ...request) {
  return peermon("run", "--wait", "--detach", "--name", name, ...request, "--", "sleep", "600");
}

/** Calls the API through the Unix socket. A `body` makes it a POST. */
async function api(path, body, token) {
  const call = request({
    socketPath: socket,
    path: `/api/v1/${path}`,
    method: body ? "POST" : "GET",
    headers: {
      "content-type": "application/json",
      ...(token && { authorization: `Bearer ${token}` }),
    },
  });
  const [response] = await once(call.end(body && JSON.stringify(body)), "response");
  const text = Buffer.concat(await response.toArray()).toString();
  assert.equal(response.statusCode, 200, `${path}: ${text}`);
  return JSON.parse(text);
}
