// The name of a new dashboard. Its table of scripts is large, so pages load it when they need it.

import transliterate from "@sindresorhus/transliterate";

const NAME_LENGTH_MAX = 64;

/** Derives the name in a dashboard's URL from its title. It is none of the names that are `taken`. */
export function nameFrom(title: string, taken: string[]): string {
  const latin = transliterate(title).toLowerCase();
  // A number alone says little, which is all that remains of a title in some scripts.
  const words = (/[a-z]/.test(latin) ? latin : `dashboard ${latin}`).match(/[a-z\d]+/g)!;
  for (let number = 1; ; number++) {
    const suffix = number > 1 ? `-${number}` : "";
    const name = words.join("-").slice(0, NAME_LENGTH_MAX - suffix.length) + suffix;
    if (!taken.includes(name)) return name;
  }
}
