// Checks that the modules in src/ have no import cycles.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import test from "node:test";
import { fileURLToPath } from "node:url";

const SOURCES = fileURLToPath(new URL("../src", import.meta.url));

function importsOf(file) {
  const imports = readFileSync(file, "utf8").matchAll(/(?:from |import\()"(\.[^"]*)"/g);
  return [...imports].map(([, path]) =>
    [".ts", ".tsx", "/index.ts", "/index.tsx", ""]
      .map((end) => join(dirname(file), path) + end)
      .find(existsSync),
  );
}

test("there are no import cycles", () => {
  const checked = new Set();
  const visit = (file, importers) => {
    const chain = [...importers, file];
    assert.ok(!importers.includes(file), chain.map((f) => relative(SOURCES, f)).join(" -> "));
    if (checked.has(file)) return;
    for (const imported of importsOf(file)) visit(imported, chain);
    checked.add(file);
  };
  visit(join(SOURCES, "main.tsx"), []);
});
