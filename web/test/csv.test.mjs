// Checks src/csv.ts against the cases shared with the Rust code.

import assert from "node:assert/strict";
import test from "node:test";
import cases from "../../testdata/csv-fields.json" with { type: "json" };
import { csvField } from "../src/csv.ts";

test("formulas become text, and numbers stay numbers", () => {
  for (const [text, field] of cases) assert.equal(csvField(text), field);
});

test("a control character neither hides a formula nor starts a row", () => {
  assert.equal(csvField("\t=1"), `"'\t=1"`);
  assert.equal(csvField("a\r=1"), `"a\r=1"`);
});
