// The definition of a subscription, as sent to /api/v1/watch.

export type Definition = Record<string, string | number | boolean | string[] | null>;

/** Lists the fields that are set, with one entry per element of a list. */
export function entries(definition: Definition): [string, string][] {
  return Object.entries(definition).flatMap(([name, values]) =>
    [values]
      .flat()
      .filter((value) => value !== null && value !== false && value !== "")
      .map((value): [string, string] => [name, String(value)]),
  );
}

/** Formats a definition as the arguments of `peermon watch`. */
export function toArguments(definition: Definition): string {
  return entries(definition)
    .map(([name, value]) => {
      if (name === "selector") return quote(value);
      if (name === "allow_unknown") return "--allow-unknown";
      const unit = name === "interval" && /\d$/.test(value) ? "s" : "";
      return `--${quote(name)} ${quote(value + unit)}`;
    })
    .join(" ");
}

const SECONDS: Record<string, number> = { ms: 0.001, s: 1, m: 60, min: 60, h: 3600 };

/** Converts an interval such as `200ms` to seconds. Leaves other text for the daemon to refuse. */
export function toSeconds(text: string): string {
  const [, amount, unit = ""] = /^([\d.]+)\s*(ms|s|m|min|h)$/.exec(text.trim()) ?? [];
  const seconds = Number(amount) * (SECONDS[unit] ?? Number.NaN);
  return Number.isNaN(seconds) ? text.trim() : String(Number(seconds.toPrecision(12)));
}

export const watchUrl = (definition: Definition) =>
  `#/watch?${new URLSearchParams(entries(definition))}`;

const quote = (text: string) =>
  /^[\w.,%=@/-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
