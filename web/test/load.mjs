// Loads the modules in src/ for unit tests.

import { fileURLToPath } from "node:url";
import { build } from "vite";

/** Bundles a module first, because Node.js resolves neither JSX nor imports without an extension. */
export async function load(path) {
  const entry = fileURLToPath(new URL(path, import.meta.url));
  const options = { write: false, minify: false, lib: { entry, formats: ["es"] } };
  const [{ output }] = await build({ configFile: false, logLevel: "error", build: options });
  return import(`data:text/javascript,${encodeURIComponent(output[0].code)}`);
}
