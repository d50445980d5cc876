// Runs single daemons, for tests that do not need the demo's five.

import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const TIMEOUT_MS = 60_000;
/** The kernel gives none of these to another socket, and the tests in Rust use lower ones. */
const PORTS = { first: 32_000, end: 32_768 };

/**
 * Starts a daemon with a cluster of its own, whose files are below `directory`. The programs in
 * `directory` take the place of the system's. `extra` has more options of `peermon daemon`.
 */
export async function startDaemon(program, directory, name, extra = {}) {
  const home = join(directory, name);
  mkdirSync(home);
  writeFileSync(join(home, "peermon.toml"), "cpu_budget = 'off'\n");
  const options = {
    name,
    listen: `127.0.0.1:${await freePort()}`,
    http: `127.0.0.1:${await freePort()}`,
    socket: join(home, "api.sock"),
    "state-dir": join(home, "state"),
    config: join(home, "peermon.toml"),
    "with-parent": process.pid,
    ...extra,
  };
  const env = { PATH: `${directory}:${process.env.PATH}`, HOME: home, PEERMON_API: options.socket };
  const flags = Object.entries(options).map(([flag, value]) => `--${flag}=${value}`);
  const child = spawn(program, ["daemon", ...flags], { env, stdio: "ignore" });
  const exited = once(child, "exit");

  const run = async (...args) =>
    (await promisify(execFile)(program, args, { env, cwd: home })).stdout.trim();
  await until(`${name} answers`, () => run("nodes"));
  return {
    home,
    socket: options.socket,
    url: `http://${options.http}`,
    /** Runs a command, and resolves to its output. */
    run,
    json: async (...args) => JSON.parse(await run(...args, "--json")),
    async stop() {
      child.kill();
      await exited;
    },
  };
}

/** Waits until `holds` resolves to a true value. */
export async function until(description, holds) {
  const deadline = performance.now() + TIMEOUT_MS;
  let cause;
  while (performance.now() < deadline) {
    try {
      if (await holds()) return;
    } catch (error) {
      cause = error;
    }
    await sleep(100);
  }
  throw new Error(`timed out: ${description}`, { cause });
}

/** Returns a port that no other script gets until this one exits, so a daemon can restart on it. */
export async function freePort() {
  for (;;) {
    const port = randomInt(PORTS.first, PORTS.end);
    const claim = createServer().unref();
    const trial = createServer();
    try {
      await once(claim.listen(`\0peermon-e2e-port-${port}`), "listening");
      await once(trial.listen(port, "127.0.0.1"), "listening");
      await once(trial.close(), "close");
      return port;
    } catch (error) {
      if (error.code !== "EADDRINUSE") throw error;
    }
  }
}
