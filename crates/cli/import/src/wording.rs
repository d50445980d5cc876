//! Text that `peermon import` shares with other commands.

use peermon_alerts::api::{AlertDifference, AlertEffect};
use peermon_history::sizing::Sizing;
use peermon_terminal::Failure;
use peermon_terminal::output::{Output, bytes, sanitise};

/// Returns a text such as `1 rule` or `2 rules`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Prints each note as a hint.
pub fn print_notes(notes: &[String], output: &mut Output<'_>) -> Result<(), Failure> {
    for note in notes {
        let lines: Vec<_> = note.lines().map(sanitise).collect();
        output.hint(&format!("note: {}", lines.join("\n")))?;
    }
    Ok(())
}

/// Returns a line such as `Changed rule low-memory (for, labels)`.
pub(crate) fn describe_difference(difference: &AlertDifference, is_dry_run: bool) -> String {
    let (done, planned) = match difference.effect {
        AlertEffect::Added => ("Added", "Would add"),
        AlertEffect::Changed => ("Changed", "Would change"),
        AlertEffect::Restored => ("Restored the default", "Would restore the default"),
        AlertEffect::Removed => ("Removed", "Would remove"),
    };
    let verb = if is_dry_run { planned } else { done };
    let mut line = format!("{verb} {} {}", difference.kind, difference.name);
    if !difference.fields.is_empty() {
        line += &format!(" ({})", difference.fields.join(", "));
    }
    sanitise(&line)
}

/// Says what fits on a node, and what it needs.
pub fn describe_sizing(sizing: &Sizing) -> [String; 2] {
    let days = |seconds: f64| (seconds / 864.0).round() / 100.0;
    let advice = |is_enough, text| if is_enough { "" } else { text };
    let fits = format!(
        "about {} of {} days of samples fit in {}, for {} series including copies",
        days(sizing.fitting_seconds),
        days(sizing.retention_seconds),
        bytes(sizing.disk_limit_bytes as f64),
        sizing.series
    );
    let remedy = match sizing.is_disk_too_small {
        true => {
            " (the file system has less room; move history.directory or shorten history.retention)"
        }
        false => " (raise history.size_max or shorten history.retention)",
    };
    let needs = format!(
        "{} of disk for all samples and rollups{}, and a memory limit of {}{}",
        bytes(sizing.disk_needed_bytes as f64),
        advice(sizing.disk_needed_bytes <= sizing.disk_limit_bytes, remedy),
        bytes(sizing.memory_needed_bytes as f64),
        advice(sizing.has_enough_memory, " (raise MemoryMax)")
    );
    [fits, needs]
}
