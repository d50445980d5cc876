// Checks src/units.ts against the cases shared with the Rust code.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";
import { transformWithEsbuild } from "vite";

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
const cases = JSON.parse(read("../../testdata/units.json"));
// Node.js 18 cannot import TypeScript directly.
const { code } = await transformWithEsbuild(read("../src/units.ts"), "units.ts");
const units = await import(`data:text/javascript,${encodeURIComponent(code)}`);

test("formats every unit", () => {
  for (const [unit, value, text] of cases.format) assert.equal(units.inUnit(value, unit), text);
});

test("formats ages", () => {
  for (const [value, text] of cases.age) assert.equal(units.age(value), text);
});

test("parses sizes", () => {
  for (const [text, bytes] of cases.parse_bytes) assert.equal(units.parseBytes(text), bytes, text);
});

test("does not show light gossiped traffic as zero", () => {
  assert.equal(units.vitalRate(0), "<1 kB/s");
  assert.equal(units.vitalRate(1000), "1.0 kB/s");
});

test("keeps values that are not finite", () => {
  for (const text of ["NaN", "+Inf", "-Inf"])
    assert.equal(units.inUnit(units.toNumber(text), "bytes"), text);
});
