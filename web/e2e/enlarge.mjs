// A proxy that makes the demo look like a large cluster, by copying each node in the responses.

import { createServer } from "node:http";

/** The lists that have items for each node, by endpoint. "" is the response itself. */
const LISTS = {
  alerts: ["alerts"],
  "alerts/search": ["alerts"],
  compare: ["findings"],
  config: [""],
  faults: ["faults"],
  gpus: ["gpus"],
  history: ["series"],
  "jobs/report": ["nodes"],
  members: [""],
  nodes: [""],
  problems: ["problems"],
  query: ["series"],
  series: ["series"],
  services: ["instances"],
  sources: ["sources"],
  targets: ["targets"],
  updates: ["nodes"],
  watch: ["samples"],
  workloads: ["workloads"],
};
/** A query with one of these parameters is about a few nodes. */
const NARROWING = ["node", "nodes"];
/** The daemon's limits on the nodes of a mesh, and on the peers that each probes. */
const MESH_NODES = 48;
const MESH_PEERS = 16;
/** The nodes that never answer, like two racks without power. */
const UNANSWERED = Array.from({ length: 80 }, (_, index) => `rack7-${index}`);

/** Serves `upstream` with `copies` of each node in `names`. Resolves to the server and its URL. */
export async function enlarge(upstream, names, copies) {
  const cluster = new Copies(names, copies);
  const server = createServer((request, response) => {
    forward(upstream, cluster, request, response).catch(() => response.destroy());
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  return { server, url: `http://127.0.0.1:${server.address().port}` };
}

async function forward(upstream, cluster, request, response) {
  const controller = new AbortController();
  response.on("close", () => controller.abort());
  const url = new URL(request.url, upstream);
  const { authorization = "", accept = "*/*" } = request.headers;
  const answer = await fetch(url, {
    headers: { accept, ...(authorization && { authorization }) },
    signal: controller.signal,
  });
  const type = answer.headers.get("content-type") ?? "";
  response.writeHead(answer.status, { "content-type": type });

  const change = (text) => JSON.stringify(cluster.change(url, JSON.parse(text)));
  if (type.startsWith("text/event-stream")) {
    let buffer = "";
    for await (const chunk of answer.body.pipeThrough(new TextDecoderStream())) {
      const events = (buffer + chunk).split("\n\n");
      buffer = events.pop();
      for (const event of events) response.write(`${event.replace(/(?<=^data:).*/m, change)}\n\n`);
    }
    response.end();
  } else if (type.startsWith("application/json") && answer.ok) {
    response.end(change(await answer.text()));
  } else {
    response.end(Buffer.from(await answer.arrayBuffer()));
  }
}

class Copies {
  constructor(names, count) {
    this.names = names;
    this.count = count;
    this.numbers = Array.from({ length: count }, (_, number) => number);
    this.pattern = new RegExp(`"(${names.join("|")}|[0-9a-f]{64})"`, "g");
  }

  change(url, data) {
    const path = url.pathname.replace("/api/v1/", "");
    if (path === "live") return this.live(data);
    if (path === "zones") return data.map((zone) => this.zone(zone));
    if (NARROWING.some((name) => url.searchParams.has(name))) return data;
    if (/instance=|topk|bottomk/.test(url.searchParams.get("query") ?? "")) return data;

    if (path === "paths/mesh") return this.mesh(data);
    if (path === "jobs") data.jobs = this.numbers.slice(0, 100).flatMap(() => data.jobs[0] ?? []);
    if (Array.isArray(data.unanswered))
      data.unanswered = UNANSWERED.map((node) => ({ node, error: "it is down", covered_by: [] }));
    else if (data.unanswered)
      data.unanswered = Object.fromEntries(UNANSWERED.map((node) => [node, "it is down"]));

    for (const field of LISTS[path] ?? []) {
      if (field === "") return this.list(data);
      data[field] = this.list(data[field]);
    }
    return data;
  }

  /** Copies the items that mention a node. */
  list(items) {
    const mentionsNode = (item) => JSON.stringify(item).match(this.pattern);
    return items.flatMap((item) =>
      mentionsNode(item) ? this.numbers.map((number) => this.copy(item, number)) : [item],
    );
  }

  /** Changes the names and IDs of nodes. Copy 0 is the original. */
  copy(item, number) {
    if (number === 0) return item;
    const suffix = String(number).padStart(3, "0");
    const rename = (_, text) =>
      text.length === 64 ? `"${suffix}x${text.slice(4)}"` : `"${text}-${suffix}"`;
    const copy = JSON.parse(JSON.stringify(item).replace(this.pattern, rename));
    return "this" in copy ? { ...copy, this: false } : copy;
  }

  live(update) {
    const each = (items, copy) =>
      items?.flatMap((item) => this.numbers.map((number) => copy(item, number)));
    const slot = (index, number) => index * this.count + number;
    return {
      ...update,
      ages: each(update.ages, (age) => age),
      rows: each(update.rows, ([index, values], number) => [slot(index, number), values]),
      nodes: each(update.nodes, ({ index, node }, number) => ({
        index: slot(index, number),
        node: this.copy(node, number),
      })),
    };
  }

  zone(zone) {
    const totals = Object.entries(zone.totals ?? {}).map(([name, value]) => [
      name,
      name === "cpu_busy" ? value : value * this.count,
    ]);
    return { ...zone, nodes: zone.nodes * this.count, totals: Object.fromEntries(totals) };
  }

  mesh(data) {
    const total = this.names.length * this.count;
    const name = (index) => this.copy({ name: this.names[0] }, index % MESH_NODES).name;
    const links = this.numbers.slice(0, MESH_NODES).flatMap((from) =>
      this.numbers.slice(1, MESH_PEERS + 1).map((distance) => ({
        from: name(from),
        to: name(from + distance),
        rtt_seconds: 1e-4 * distance,
        loss: from === 7 ? 0.3 : 0,
      })),
    );
    return { ...data, links, omitted: total - MESH_NODES, unanswered: UNANSWERED.slice(0, 12) };
  }
}
