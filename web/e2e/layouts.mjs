// Checks a page on a phone in the dark theme, and on a desktop in the light one.

import { checkAccessibility } from "./browser.mjs";
import { until } from "./daemon.mjs";

const LAYOUTS = [
  [390, "dark"],
  [1440, "light"],
];

/**
 * Checks that `essential` fits the width of each screen, and that the page is accessible.
 * `screenshots` names a directory for pictures.
 */
export async function checkLayoutsOf(page, name, essential, screenshots) {
  for (const [width, colorScheme] of LAYOUTS) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    // The page hears of both changes only with its next frame.
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor({ state: "attached" });
    await until(`${name} fits ${width} px`, async () => {
      const box = await essential.boundingBox();
      return box && box.x + box.width <= width;
    });
    if (!screenshots) continue;
    await essential.evaluate((element) => element.scrollIntoView({ block: "center" }));
    await page.screenshot({ path: `${screenshots}/${name}-${width}.png` });
  }
  await checkAccessibility(page, name);
}
