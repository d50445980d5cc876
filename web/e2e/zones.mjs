// Makes a tab see a synthetic cluster of five zones, because the demo has only one.

/** Each entry is [zone, latitude, longitude]. The first zone is the local one. */
const ZONES = [
  ["geneva", "46.2", "6.1"],
  ["chicago", "41.9", "-87.6"],
  ["sao-paulo", "-23.6", "-46.6"],
  ["tokyo", "35.7", "139.7"],
  ["lab", "north", "200"],
];
const MESH = [
  { from: "geneva-1", to: "chicago-1", rtt_seconds: 0.104, loss: 0 },
  { from: "sao-paulo-1", to: "chicago-1", rtt_seconds: 0.138, loss: 0.03 },
];

export async function simulateZones(tab, base) {
  const fetchFirst = async (path) => (await (await fetch(`${base}/api/v1/${path}`)).json())[0];
  const [node, zone] = [await fetchFirst("nodes"), await fetchFirst("zones")];
  const zones = ZONES.map(([name], index) => ({
    ...zone,
    name,
    this: index === 0,
    stale: name === "tokyo",
    relays: [`${name}-1`],
  }));
  const nodes = ZONES.map(([zone, latitude, longitude], index) => {
    const facts = { "label.latitude": latitude, "label.longitude": longitude };
    return {
      index,
      node: { ...node, id: zone, name: `${zone}-1`, zone, facts, this: index === 0 },
    };
  });

  const respond = (path, json) =>
    tab.route(`**/api/v1/${path}`, (route) => route.fulfill({ json }));
  await respond("zones", zones);
  await respond("paths/mesh", { links: MESH });
  await tab.addInitScript(
    (event) => {
      // Playwright's routes cannot keep a response open, so replace `fetch` for the stream.
      const realFetch = fetch;
      const start = (stream) =>
        setInterval(() => stream.enqueue(new TextEncoder().encode(event)), 500);
      window.fetch = async (url, options) =>
        url.includes("/live")
          ? new Response(new ReadableStream({ start }))
          : realFetch(url, options);
    },
    `data: ${JSON.stringify({ metrics: [], nodes, rows: [], ages: nodes.map(() => 0) })}\n\n`,
  );
}
