// CSV (RFC 4180) that is safe to open in a spreadsheet. `peermon/src/csv.rs` has the same rules.

/** Spreadsheets in East Asian locales also accept the full-width signs. */
const FORMULA = /^\s*[-=+@\uff0d\uff1d\uff0b\uff20]/;
const NUMBER = /^[-+]((\d+\.?\d*|\.\d+)(e[-+]?\d+)?|inf|infinity|nan)$/i;

/** Encodes one field. Text that a spreadsheet would run as a formula gets a leading apostrophe. */
export function csvField(text: string): string {
  const inert = FORMULA.test(text) && !NUMBER.test(text) ? `'${text}` : text;
  return /[",;\t\r\n]/.test(inert) ? `"${inert.replaceAll('"', '""')}"` : inert;
}
