//! Decides which eligible nodes are used only after others, whatever their scores.

use crate::faults::{failing_probe, is_unhealthy};
use peermon_model::{Extension, NodeEntry};

/// The first sort key of every ranking; lower is better. The fields are in order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tier {
    /// The node is eligible only because most nodes have its fault.
    unhealthy: bool,
    busy: bool,
    critical: bool,
    console: bool,
}

impl Tier {
    /// Returns the tier of an eligible node. Only the default ranking sets `busy`.
    pub(crate) fn new(node: &NodeEntry, busy: bool) -> Tier {
        let extensions = &node.record.extensions;
        Tier {
            unhealthy: is_unhealthy(node),
            busy,
            critical: extensions.contains_key(&Extension::CRITICAL),
            console: extensions.contains_key(&Extension::CONSOLE),
        }
    }
}

/// Returns the most important reason, other than its load, why an eligible node ranks after others.
pub fn drawback(node: &NodeEntry) -> Option<String> {
    let extensions = &node.record.extensions;
    if is_unhealthy(node) {
        Some(format!("{} probe fails on most nodes", failing_probe(node)))
    } else if let Some(rule) = extensions.get(&Extension::CRITICAL) {
        let rule = String::from_utf8_lossy(rule).replace(char::is_control, " ");
        Some(format!("critical alert {rule}"))
    } else {
        let is_in_use = extensions.contains_key(&Extension::CONSOLE);
        is_in_use.then(|| "console in use".into())
    }
}
