// A Vite plugin that writes the licences of all bundled packages to one file.

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";

const LICENCE_FILE = /^(licen[cs]e|copying)(_apache2)?(\.(md|txt))?$/i;

/** Returns the directory of the package that contains a module, or null for project code. */
function packageDir(id) {
  const path = id.replace(/^\0/, "").replace(/\?.*$/, "");
  if (!path.includes("/node_modules/")) return null;
  // Skip nested package.json files, which lack a name or a version.
  for (let dir = dirname(path); !dir.endsWith("/node_modules"); dir = dirname(dir)) {
    const file = join(dir, "package.json");
    const { name, version } = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : {};
    if (name && version) return dir;
  }
  return null;
}

/** Formats a package's name and licence. Throws if the licence is missing. */
function licenceText(dir) {
  const { name, version, license } = JSON.parse(readFileSync(join(dir, "package.json"), "utf8"));
  const file = readdirSync(dir).find((f) => LICENCE_FILE.test(f));
  const heading = `## ${name} - ${version} (${license})\n`;
  // A dedication to the public domain requires no notice.
  if (license === "CC0-1.0" && !file) return heading;
  if (!license || !file)
    throw new Error(`${name} ${version} has no licence in ${dir}; do not ship it`);
  return `${heading}\n${readFileSync(join(dir, file), "utf8").trim()}\n`;
}

export function licences(fileName) {
  const packageDirs = new Set();
  function add(id) {
    const dir = packageDir(id);
    if (dir) packageDirs.add(resolve(dir));
  }
  return {
    name: "licences",
    apply: "build",
    // The bundle does not list packages that only supply CSS.
    moduleParsed({ id }) {
      if (id.endsWith(".css")) add(id);
    },
    generateBundle(_, bundle) {
      for (const { modules = {} } of Object.values(bundle))
        for (const [id, { renderedLength }] of Object.entries(modules)) if (renderedLength) add(id);
      const source = `# Licences\n\nThe web UI includes these packages:\n\n${[...packageDirs].sort().map(licenceText).join("\n")}`;
      this.emitFile({ type: "asset", fileName, source });
    },
  };
}
