//! Formatting that the alert commands share.

use crate::Failure;
use crate::output::{Cell, Output};
use owo_colors::Style;
use peermon_alerts::InputError;
use peermon_alerts::api::{AlertChange, ParsedMatchers};
use peermon_api::AlertSeverity;
use peermon_import::wording::print_notes;
use peermon_model::Matchers;

pub(super) fn severity_cell(severity: AlertSeverity) -> Cell {
    Cell::new(severity.name()).styled(match severity {
        AlertSeverity::Info => Style::new(),
        AlertSeverity::Warning => Style::new().yellow(),
        AlertSeverity::Critical => Style::new().red(),
    })
}

/// Returns a cell with `text`, or the placeholder if it is empty.
pub(super) fn text_cell(text: &str) -> Cell {
    if text.is_empty() {
        Cell::unknown()
    } else {
        Cell::new(text)
    }
}

/// Joins the lines of a query or annotation with single spaces.
pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

pub(super) fn print_change(
    change: &AlertChange,
    json: bool,
    text: &str,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if json {
        return output.json(change);
    }
    output.paragraph(text)?;
    print_notes(&change.warnings, output)
}

/// Parses the values of `--match`, and prints how a `*` in them was read.
pub(super) fn parse_matchers(
    texts: &[String],
    output: &mut Output<'_>,
) -> Result<Matchers, Failure> {
    let parsed = ParsedMatchers::parse(texts).map_err(invalid_input)?;
    print_notes(&parsed.warnings, output)?;
    Ok(parsed.matchers)
}

/// Names the flag that has the mistake.
pub(super) fn invalid_input(error: InputError) -> Failure {
    Failure::new(match error {
        InputError::Matcher(cause) => format!("--match: {cause}"),
        InputError::Pattern(_) => format!("--match {error}"),
        InputError::UnknownRule(_) => error.to_string(),
    })
}
