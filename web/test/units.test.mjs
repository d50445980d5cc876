// Checks src/units.ts against the cases shared with the Rust code.

import assert from "node:assert/strict";
import test from "node:test";
import cases from "../../testdata/units.json" with { type: "json" };
import * as units from "../src/units.ts";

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
