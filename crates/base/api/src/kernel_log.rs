//! Keeps the text of a host's kernel log from those who cannot read it on that host.
//!
//! An event that quotes the log is public only if it says so, because older versions stored such
//! events without regard to `kernel.dmesg_restrict`.

use crate::JournalEvent;
use crate::hardware::KERNEL_WARNING;
use serde_json::Value;

/// The field of an event's data that is `true` if all users of the host could read its kernel log.
pub const PUBLIC: &str = "public";
/// The start of a fault's evidence that quotes the kernel log.
pub const EVIDENCE_PREFIX: &str = "kernel log: ";
/// Takes the place of the text.
pub const HIDDEN: &str = "(only admins can read this line of the kernel log)";

/// Removes what an event quotes from a kernel log that is not public. Returns whether it quoted any.
pub fn hide_in_event(event: &mut JournalEvent) -> bool {
    if event.data.get(PUBLIC) == Some(&Value::Bool(true)) {
        return false;
    }
    if event.kind == KERNEL_WARNING {
        event.message = HIDDEN.into();
        return true;
    }
    match event.data.get_mut("evidence") {
        Some(Value::String(evidence)) => hide_in_evidence(evidence),
        _ => false,
    }
}

/// Removes what a fault's evidence quotes from the kernel log. Returns whether it quoted any.
pub fn hide_in_evidence(evidence: &mut String) -> bool {
    let is_quote = evidence.starts_with(EVIDENCE_PREFIX);
    if is_quote {
        *evidence = HIDDEN.into();
    }
    is_quote
}
