//! Formatting that the alert commands share.

use crate::Failure;
use crate::output::{Cell, Output};
use owo_colors::Style;
use peermon_alerts::api::AlertChange;
use peermon_api::AlertSeverity;
use peermon_import::wording::print_notes;
use peermon_model::{Matchers, ParseMatcherError};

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

/// Parses the values of `--match`. In one such as `mountpoint=/scratch*`, which has no quotes, `*`
/// is any text.
pub(super) fn parse_matchers(
    texts: &[String],
    output: &mut Output<'_>,
) -> Result<Matchers, Failure> {
    let invalid = |error: ParseMatcherError| Failure::new(format!("--match: {error}"));
    let mut all = Matchers::default();
    for text in texts {
        let parsed: Matchers = text.parse().map_err(invalid)?;
        if parsed.is_empty() {
            return Err(invalid(ParseMatcherError::Form(text.clone())));
        }
        for matcher in parsed.iter() {
            let (label, value) = (matcher.label(), matcher.value());
            let is_plain = !matcher.operator().to_string().contains('~');
            if !is_plain || !value.contains('*') || text.contains('"') {
                all.add(label, matcher.operator(), value).map_err(invalid)?;
            } else if matcher.required_value().is_some() && !value.contains(".*") {
                all.add_wildcard(label, value).map_err(invalid)?;
                let read = all.texts().pop().unwrap_or_default();
                print_notes(
                    &[format!(
                        "{label}={value} is read as {read}; for a literal *, quote the value"
                    )],
                    output,
                )?;
            } else {
                return Err(Failure::new(format!(
                    "--match {text}: for a regular expression, use =~ or !~; for a literal *, quote the value"
                )));
            }
        }
    }
    Ok(all)
}
