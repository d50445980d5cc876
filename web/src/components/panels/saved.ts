// The addresses of saved dashboards.

export const dashboardUrl = (name: string) => `#/dashboards/${encodeURIComponent(name)}`;
