// Heat map colour scales. Lightness varies along with hue, so the scales remain readable with
// red-green colour blindness.

const DARK = ["#18303f", "#1d5566", "#2a8c7f", "#a3b548", "#f0a93b", "#e5533d"];
const LIGHT = ["#e3edf2", "#b4d8dc", "#74bdb0", "#e6c84f", "#ee8f3a", "#c8303a"];
const STEPS = 100;

/** The colours of a node that is down. Magenta is on neither scale, so it cannot pass for load. */
export const DOWN = { fill: "#c018c0", foreground: "#ffffff" };

function channels(hex: string): [number, number, number] {
  const n = Number.parseInt(hex.slice(1), 16);
  return [n >> 16, (n >> 8) & 255, n & 255];
}

function scale(stops: string[]): { fill: string; foreground: string }[] {
  const points = stops.map(channels);
  return Array.from({ length: STEPS + 1 }, (_, i) => {
    const position = (i / STEPS) * (points.length - 1);
    const from = points[Math.floor(position)]!;
    const to = points[Math.min(Math.floor(position) + 1, points.length - 1)]!;
    const [r, g, b] = from.map((c, k) => Math.round(c + (to[k]! - c) * (position % 1))) as [
      number,
      number,
      number,
    ];
    // Choose a contrasting text colour from the luma (ITU-R BT.601).
    const luma = 0.299 * r + 0.587 * g + 0.114 * b;
    return { fill: `rgb(${r} ${g} ${b})`, foreground: luma > 128 ? "#10181d" : "#f4f8fa" };
  });
}

const scales = { dark: scale(DARK), light: scale(LIGHT) };

/** Returns the background and text colours for a level from 0 to 1. */
export function colour(level: number, dark: boolean): { fill: string; foreground: string } {
  return scales[dark ? "dark" : "light"][Math.round(Math.min(1, Math.max(0, level)) * STEPS)]!;
}

/** Returns the current value of a CSS custom property. */
export function css(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(name).trim();
}
