// Names and addresses of saved dashboards.

const NAME_LENGTH_MAX = 64;

export const dashboardUrl = (name: string) => `#/dashboards/${encodeURIComponent(name)}`;

/** Derives the name in a dashboard's URL from its title. */
export function nameFrom(title: string): string {
  const words = title.toLowerCase().match(/[a-z\d]+/g);
  return words?.join("-").slice(0, NAME_LENGTH_MAX) ?? `dashboard-${Date.now().toString(36)}`;
}
