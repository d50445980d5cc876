// Values derived from the vitals of a node, for columns and sparklines.

export type TraceName = "cpu" | "mem" | "net" | "press" | "load" | "disk" | "gpu";

/** The values of a node. */
interface Values {
  fact(name: string): number | null;
  vital(name: string): number | null;
}

export const clamp = (v: number | null) => (v === null ? null : Math.min(1, Math.max(0, v)));

export function memoryUsed(n: Values): number | null {
  const total = n.fact("mem.total");
  const free = n.vital("mem.available");
  return total === null || total <= 0 || free === null ? null : 1 - free / total;
}

export function traffic(n: Values): number | null {
  const rx = n.vital("net.rx.rate");
  const tx = n.vital("net.tx.rate");
  return rx === null || tx === null ? null : rx + tx;
}

export function pressure(n: Values): number | null {
  let max: number | null = null;
  for (const name of ["pressure.cpu", "pressure.memory", "pressure.io"]) {
    const v = n.vital(name);
    if (v !== null && (max === null || v > max)) max = v;
  }
  return max;
}

/** Maps traffic to a level, on a logarithmic scale from 1 kB/s to 10 GB/s. */
export const trafficLevel = (rate: number) => Math.log10(Math.max(rate, 1e3) / 1e3) / 7;

export function loadLevel(n: Values): number | null {
  const load = n.vital("load.1");
  const threads = n.fact("cpu.threads");
  return load === null || threads === null || threads <= 0 ? null : load / threads;
}

/** Computes the current level, from 0 to 1, of each sparkline. */
export const LEVELS: Record<TraceName, (n: Values) => number | null> = {
  cpu: (n) => clamp(n.vital("cpu.busy")),
  mem: (n) => clamp(memoryUsed(n)),
  net: (n) => {
    const t = traffic(n);
    return t === null ? null : clamp(trafficLevel(t));
  },
  press: (n) => clamp(pressure(n)),
  load: (n) => clamp(loadLevel(n)),
  disk: (n) => clamp(n.vital("disk.busy")),
  gpu: (n) => clamp(n.vital("gpu.busy")),
};
export const TRACES = Object.keys(LEVELS) as TraceName[];
