// Formats values given in base units. This must agree with `peermon_model::units`: both are tested
// against testdata/units.json.

export const DASH = "–";
const YEAR_SECONDS = 365 * 86400;

/** Like `toFixed`, but rounds exact ties to even, as Rust does. Zero has no sign. */
export function fixed(v: number, decimals: number): string {
  const isTie = Math.abs(v * 2 ** (decimals + 1)) % 2 === 1;
  const scale = 10 ** decimals;
  const text = (isTie ? (2 * Math.round((v * scale) / 2)) / scale : v).toFixed(decimals);
  return Number(text) === 0 ? text.replace("-", "") : text;
}

/** Formats a number with about three significant digits. */
function digits(v: number): string {
  const a = Math.abs(v);
  return fixed(v, a < 9.995 ? 2 : a < 99.95 ? 1 : 0);
}

function scaled(v: number, step: number, units: string[]): string {
  let i = 0;
  let x = v;
  // Switch units early, so that 999.6 is not rounded to 1000.
  while (Math.abs(x) >= step - 0.5 && i < units.length - 1) {
    x /= step;
    i += 1;
  }
  return `${fixed(x, i > 0 && Math.abs(x) < 99.95 ? 1 : 0)} ${units[i]}`;
}

export const bytes = (v: number) => scaled(v, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
export const rate = (v: number) => scaled(v, 1000, ["B/s", "kB/s", "MB/s", "GB/s", "TB/s"]);
/** Formats a gossiped rate. Quantisation cannot distinguish less than 1 kB/s from zero. */
export const vitalRate = (v: number) => (v < 1000 ? "<1 kB/s" : rate(v));
export const bits = (v: number) =>
  scaled(v, 1000, ["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"]);
export const celsius = (v: number) => `${fixed(v, 0)} °C`;
export const integer = (v: number) => Math.round(v).toLocaleString("en-GB");
export const number = (v: number) => (Number.isInteger(v) ? fixed(v, 0) : digits(v));

export function percent(v: number): string {
  const p = v * 100;
  return `${fixed(p, p !== 0 && Math.abs(p) < 9.95 ? 1 : 0)} %`;
}

export function seconds(v: number): string {
  const a = Math.abs(v);
  if (a === 0) return "0 s";
  if (a < 0.0009995) return `${fixed(v * 1e6, 0)} µs`;
  if (a < 0.09995) return `${fixed(v * 1e3, 1)} ms`;
  if (a < 99.5) return `${fixed(v, a < 9.95 ? 1 : 0)} s`;
  if (a < 5400) return `${fixed(v / 60, 0)} min`;
  if (a < 172800) return `${fixed(v / 3600, 0)} h`;
  if (a < 999.5 * 86400) return `${fixed(v / 86400, 0)} d`;
  return `${fixed(v / YEAR_SECONDS, a < 9.95 * YEAR_SECONDS ? 1 : 0)} y`;
}

/** Formats an age, with a resolution of at most 0.1 s. */
export const age = (v: number) => (v < 9.95 ? `${fixed(v, 1)} s` : seconds(v));

/** Formats Unix seconds as a local time, such as 2026-01-31 03:00:00. */
export const localTime = (time: number) => new Date(time * 1000).toLocaleString("sv-SE");

/** Formats two times in Unix seconds, without repeating the date. */
export function period(since: number, until: number): string {
  const [start, end] = [localTime(since), localTime(until)];
  const [date] = start.split(" ");
  return start === end ? start : `${start} to ${end.replace(`${date} `, "")}`;
}

/** Formats a value that may be unknown. NaN, such as the ratio 0 / 0, is unknown too. */
export const optional = (v: number | null | undefined, format: (v: number) => string) =>
  v == null || Number.isNaN(v) ? DASH : format(v);

/** Formats a count and a noun with a regular plural. */
export const count = (n: number, noun: string) => `${integer(n)} ${noun}${n === 1 ? "" : "s"}`;

/** Converts a sample value, which JSON gives as a string if it is not finite. */
export const toNumber = (v: number | string) =>
  typeof v === "number" ? v : Number(v.replace("Inf", "Infinity"));

/** Returns the text of a value that is not finite. */
export const specialName = (v: number) =>
  Number.isFinite(v) ? null : Number.isNaN(v) ? "NaN" : v > 0 ? "+Inf" : "-Inf";

/** Formats a value in the given base unit. */
export function inUnit(v: number | string, unit: string): string {
  if (typeof v === "string") return v;
  const special = specialName(v);
  if (special) return special;

  switch (unit) {
    case "bytes":
      return bytes(v);
    case "bytes/s":
      return rate(v);
    case "bits/s":
      return bits(v);
    case "bits":
      return bits(v).replace("/s", "");
    case "timestamp":
      return localTime(v);
    case "ratio":
      return percent(v);
    case "seconds":
      return seconds(v);
    case "celsius":
      return celsius(v);
    case "1/s":
      return `${digits(v)}/s`;
    case "hertz":
      return scaled(v, 1000, ["Hz", "kHz", "MHz", "GHz"]);
    case "watts":
      return `${fixed(v, 0)} W`;
    case "rpm":
      return `${fixed(v, 0)} rpm`;
    default:
      return number(v);
  }
}

/** Parses a size like the command line: 8G is 8 GiB, 8GB is 8e9 bytes, and only 0 needs no unit. */
export function parseBytes(text: string): number | null {
  const m = /^((?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?)\s*(|k?B|[KMGTP](?:i?B)?)$/.exec(text.trim());
  if (!m) return null;

  const [, amount, unit] = m;
  if (!unit) return Number(amount) === 0 ? 0 : null;
  const base = unit.length === 2 ? 1000 : 1024;
  const size = Number(amount) * base ** "BKMGTP".indexOf(unit[0].toUpperCase());
  return Number.isFinite(size) ? size : null;
}
