// Loads the modules in src/ for unit tests.

import { fileURLToPath } from "node:url";
import { build } from "vite";

/** Node.js 18 cannot import TypeScript directly. */
export async function load(path) {
  const entry = fileURLToPath(new URL(path, import.meta.url));
  const options = { write: false, minify: false, lib: { entry, formats: ["es"] } };
  const [{ output }] = await build({ configFile: false, logLevel: "error", build: options });
  return import(`data:text/javascript,${encodeURIComponent(output[0].code)}`);
}
