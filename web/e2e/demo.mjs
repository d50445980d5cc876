// Runs `peermon demo` and lets tests kill and restart its daemons.

import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";

const STARTUP_TIMEOUT_MS = 120_000;
/** Leaves only the `sockets` and `peers` probes, because the others depend on the host's health. */
const env = {
  ...process.env,
  PEERMON_PROBES_WITHOUT: "resolver,mount,write,fork,limits,ssh,time,kmsg,cpu,space",
};

/** Starts the demo and resolves once the cluster has converged. Nodes are keyed by name. */
export async function startDemo(peermon) {
  const demo = spawn(peermon, ["demo"], { env, stdio: ["ignore", "pipe", "inherit"] });
  let output = "";
  const ready = new Promise((resolve, reject) => {
    const timer = setTimeout(() => {
      demo.kill();
      reject(new Error(`the demo did not start:\n${output}`));
    }, STARTUP_TIMEOUT_MS);
    demo.stdout.on("data", (text) => {
      output += text;
      if (output.includes("Ctrl-C")) {
        clearTimeout(timer);
        resolve();
      }
    });
    demo.on("exit", () => reject(new Error(`the demo exited:\n${output}`)));
  });
  await ready;

  const nodes = new Map();
  for (const [, name, http, pid] of output.matchAll(/^\s+(\S+)\s+(http:\/\/\S+)\s+\S+\s+(\d+)$/gm))
    nodes.set(name, new Daemon(name, http, Number(pid)));
  return {
    nodes,
    adminUrl: /^As admin: (\S+)/m.exec(output)?.[1],
    stop: async () => {
      for (const n of nodes.values()) n.stop();
      const exited = new Promise((resolve) => demo.on("exit", resolve));
      demo.kill("SIGINT");
      await exited;
    },
  };
}

class Daemon {
  constructor(name, http, pid) {
    this.name = name;
    this.http = http;
    this.pid = pid;
    const argv = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").slice(0, -1);
    // A restarted daemon is not a child of the demo process.
    const parent = argv.indexOf("--with-parent");
    if (parent >= 0) argv.splice(parent, 2);
    this.argv = argv;
    this.socket = argv[argv.indexOf("--socket") + 1];
    this.restarted = null;
  }

  signal(name) {
    process.kill(this.restarted?.pid ?? this.pid, name);
  }

  start() {
    const [program, ...args] = this.argv;
    this.restarted = spawn(program, args, { stdio: "ignore", env });
  }

  stop() {
    this.restarted?.kill("SIGKILL");
  }
}
