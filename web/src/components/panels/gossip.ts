// Answers the queries of a node's charts from gossip, which carries its vitals and facts.

export const MEMORY_TOTAL = "mem.total";
export const MEMORY_USED = "mem.total - mem.available";

/** A vital, and the function that turns its values into those of a query. */
interface GossipSource {
  metric: string;
  convert(value: number): number;
}

/** Gossip has no history of facts, so the node's current `memoryTotal` applies to all times. */
export function gossipSource(expr: string, memoryTotal: number | null): GossipSource | undefined {
  if (expr !== MEMORY_USED && expr !== MEMORY_TOTAL)
    return { metric: expr, convert: (value) => value };
  if (memoryTotal === null) return undefined;
  return {
    metric: "mem.available",
    convert: (available) => (expr === MEMORY_USED ? memoryTotal - available : memoryTotal),
  };
}
