// Checks the rows and the command of the Watch view.

import assert from "node:assert/strict";
import test from "node:test";
import { toArguments, toSeconds } from "../src/views/watch/definition.ts";
import { Received } from "../src/views/watch/received.ts";

const series = (node) => ({ node, metric: "cpu.busy > 40%", labels: {} });
const sample = (node) => ({ ...series(node), value: 0.89 });

test("a series that leaves the result loses its row", () => {
  const received = new Received();
  received.add({ notices: [], samples: [sample("a"), sample("b")] });
  received.add({ notices: [], samples: [sample("a")], ended: [series("a")] });
  const nodes = [...received.rows.values()].map(({ latest }) => latest.node);
  assert.deepEqual(nodes, ["b"]);
});

test("a false condition is not described as waiting", () => {
  const received = new Received();
  received.add({ notices: [], samples: [] });
  assert.match(received.whyEmpty, /^No series has a value/);
});

test("an interval has one unit", () => {
  for (const [typed, expected] of Object.entries({ "200ms": "0.2s", " 2 ": "2s", "1 min": "60s" }))
    assert.equal(toArguments({ interval: toSeconds(typed) }), `--interval ${expected}`);
  assert.equal(toArguments({ interval: "200ms" }), "--interval 200ms");
});
