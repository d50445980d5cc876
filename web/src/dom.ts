// Browser helpers: hash routing, persisted settings, the theme and the clipboard.

import { signal } from "@preact/signals";

export interface Route {
  view: string;
  /** The path segment after the view name, such as a node ID. */
  param: string;
  query: URLSearchParams;
}

function parseRoute(): Route {
  const [path = "", query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [view = "", param = ""] = path.split("/");
  let name = param;
  try {
    name = decodeURIComponent(param);
  } catch {
    // Keep a malformed escape sequence as it is.
  }
  return { view: view || "overview", param: name, query: new URLSearchParams(query) };
}

export const route = signal<Route>(parseRoute());
addEventListener("hashchange", () => {
  route.value = parseRoute();
});

export const navigate = (hash: string) => {
  location.hash = hash;
};
export const nodeUrl = (id: string) => `#/node/${encodeURIComponent(id)}`;

/** Replaces the route's query without adding a history entry. `state` becomes `history.state`. */
export function setQuery(query: URLSearchParams, state: string | null = null): void {
  const [path] = location.hash.split("?");
  const text = query.toString();
  history.replaceState(state, "", `${path || "#/"}${text ? `?${text}` : ""}`);
  route.value = parseRoute();
}

/** Returns a signal that is saved in localStorage, if the browser allows it. */
export function persisted<T>(name: string, defaultValue: T) {
  let value = defaultValue;
  try {
    const text = localStorage.getItem(`peermon.${name}`);
    if (text !== null) value = JSON.parse(text) as T;
  } catch {
    // Storage is unavailable or corrupt, so use the default.
  }

  const s = signal<T>(value);
  s.subscribe((v) => {
    try {
      localStorage.setItem(`peermon.${name}`, JSON.stringify(v));
    } catch {
      // Without storage, the value lasts until the next reload.
    }
  });
  return s;
}

export type Theme = "auto" | "light" | "dark";
export const theme = persisted<Theme>("theme", "auto");
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
/** Whether the dark theme is active. */
export const dark = signal(false);
function applyTheme(): void {
  dark.value = theme.value === "dark" || (theme.value === "auto" && prefersDark.matches);
  document.documentElement.dataset.theme = dark.value ? "dark" : "light";
}
theme.subscribe(applyTheme);
prefersDark.addEventListener("change", applyTheme);

const narrowScreen = matchMedia("(max-width: 620px)");
/** Whether the phone layout of narrow.css is active. */
export const narrow = signal(narrowScreen.matches);
narrowScreen.addEventListener("change", () => (narrow.value = narrowScreen.matches));

/** The status message for screen readers. */
export const announcement = signal("");

/**
 * Copies text to the clipboard. Falls back to `execCommand`, because the Clipboard API requires a
 * secure context.
 */
export async function copy(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    const area = document.createElement("textarea");
    area.value = text;
    document.body.append(area);
    area.select();
    const copied = document.execCommand("copy");
    area.remove();
    return copied;
  }
}

/** Offers text as a file to save. */
export function download(name: string, text: string): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text]));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}
