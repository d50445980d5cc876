// Generates src/api/schema.ts from a daemon's OpenAPI document. Usage: `node api-types.mjs PEERMON`.
// With `--check`, it writes nothing, and fails if the file differs.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { compile } from "json-schema-to-typescript";

const PREFIX = "/api/v1/";
const STARTUP_TIMEOUT_MS = 30_000;

const { values, positionals } = parseArgs({
  options: { check: { type: "boolean" } },
  allowPositionals: true,
});
const [peermon] = positionals;
if (!peermon) {
  console.error("usage: node api-types.mjs [--check] PEERMON");
  process.exit(2);
}

// Without descriptions and defaults, editing those in the Rust code does not change the output.
const isAnnotation = (key, value) =>
  (key === "description" && typeof value === "string") || (key === "default" && !value?.type);
const { paths, components } = JSON.parse(await fetchDocument(), (key, value) =>
  isAnnotation(key, value) ? undefined : value,
);
const json = (content) => content["application/json"]?.schema;
const stream = (content) => content["text/event-stream"]?.["x-data-schema"];
// The document names the items of this stream only in its description.
paths[`${PREFIX}live`].get.responses[200].content["text/event-stream"]["x-data-schema"] ??= {
  $ref: "#/components/schemas/LiveUpdate",
};
const api = object({
  get: responses(["get"], json),
  post: responses(["post"], json),
  stream: responses(["get", "post"], stream),
});
const source = await compile({ ...api, components }, "Responses", {
  additionalProperties: false,
  bannerComment: "// Generated from the OpenAPI document by `make web-types`. Do not edit.",
  style: { printWidth: 100, bracketSpacing: true, trailingComma: "all" },
});
const schemaFile = new URL("src/api/schema.ts", import.meta.url);
if (!values.check) {
  writeFileSync(schemaFile, source);
} else if (readFileSync(schemaFile, "utf8") !== source) {
  console.error(
    "failed: web/src/api/schema.ts differs from the daemon's API; run `make web-types`",
  );
  process.exitCode = 1;
}

/** Returns the schema of an object that maps each path to its successful response. */
function responses(methods, schemaOf) {
  const entries = Object.entries(paths)
    .filter(([path]) => path.startsWith(PREFIX))
    .flatMap(([path, item]) =>
      methods.map((method) => [
        path.slice(PREFIX.length),
        schemaOf(item[method]?.responses[200]?.content ?? {}),
      ]),
    );
  return object(Object.fromEntries(entries.filter(([, schema]) => schema)));
}

function object(properties) {
  return { type: "object", properties, required: Object.keys(properties) };
}

/** Runs an isolated daemon until it has served the document. */
async function fetchDocument() {
  const directory = mkdtempSync(join(tmpdir(), "peermon-types-"));
  const [config, socketPath] = [join(directory, "peermon.toml"), join(directory, "api.sock")];
  writeFileSync(config, "[discovery]\nenabled = false\n");
  const options = {
    config,
    socket: socketPath,
    "state-dir": join(directory, "state"),
    listen: "127.0.0.1:0",
    http: "off",
    log: "error",
  };
  const flags = Object.entries(options).map(([name, value]) => `--${name}=${value}`);
  const daemon = spawn(peermon, ["daemon", "--listen-only", ...flags], { stdio: "inherit" });
  const exited = once(daemon, "exit");

  try {
    const deadline = Date.now() + STARTUP_TIMEOUT_MS;
    while (daemon.exitCode === null && Date.now() < deadline) {
      const request = get({ socketPath, path: `${PREFIX}openapi.json` });
      const [response] = await once(request, "response").catch(() => []);
      if (response?.statusCode === 200) return await text(response);
      await sleep(100);
    }
    throw new Error(`${peermon} did not serve its OpenAPI document`);
  } finally {
    daemon.kill();
    await exited;
    rmSync(directory, { recursive: true });
  }
}
