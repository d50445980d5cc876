//! Formatting that the alert commands share.

use crate::Failure;
use crate::output::{Cell, Output, sanitise};
use owo_colors::Style;
use peermon_alerts::api::AlertChange;
use peermon_api::AlertSeverity;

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

pub(super) fn print_notes(notes: &[String], output: &mut Output<'_>) -> Result<(), Failure> {
    notes
        .iter()
        .try_for_each(|note| output.hint(&format!("note: {}", sanitise(note))))
}
