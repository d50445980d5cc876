//! CSV (RFC 4180) that is safe to open in a spreadsheet. `web/src/csv.ts` has the same rules.

use crate::Failure;
use crate::output::{Output, sanitise};

/// The starts of a formula. Spreadsheets in East Asian locales also accept the full-width signs.
const FORMULA_SIGNS: [char; 8] = [
    '=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}',
];

/// Prints one record.
pub(crate) fn print_csv(fields: &[String], output: &mut Output<'_>) -> Result<(), Failure> {
    output.line(&Vec::from_iter(fields.iter().map(|text| field(text))).join(","))
}

/// Encodes one field. Text that a spreadsheet would run as a formula gets a leading apostrophe.
fn field(text: &str) -> String {
    let mut text = sanitise(text);
    if text.trim_start().starts_with(FORMULA_SIGNS) && text.parse::<f64>().is_err() {
        text.insert(0, '\'');
    }
    // Some spreadsheets also split at a semicolon.
    if text.contains([',', '"', ';']) {
        return format!("\"{}\"", text.replace('"', "\"\""));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_become_text_and_numbers_stay_numbers() -> serde_json::Result<()> {
        let cases = include_str!("../../../testdata/csv-fields.json");
        for [text, expected] in serde_json::from_str::<Vec<[String; 2]>>(cases)? {
            assert_eq!(field(&text), expected);
        }
        assert_eq!(field("\t\r=1"), "'=1");
        Ok(())
    }
}
