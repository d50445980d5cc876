//! One hardware fault.

use crate::kinds::Kind;
use crate::text::one_line;
use peermon_api::kernel_log::EVIDENCE_PREFIX;

/// What a check has found.
#[derive(Clone, PartialEq, Debug)]
pub struct Fault {
    /// Decides its effect and how it ends.
    pub kind: &'static Kind,
    /// The device's name or PCI address.
    pub device: String,
    /// What is wrong. It is gossiped, so it should not contain a number that changes.
    pub reason: String,
    /// The reading or message that shows it, and where that comes from.
    pub(crate) evidence: String,
    /// How bad it is, such as a number of errors. A rise cancels an acknowledgement.
    pub(crate) count: u64,
}

impl Fault {
    /// Creates a fault. Each text is cut to one line of limited size.
    pub fn new(kind: &'static Kind, device: &str, reason: &str, evidence: &str) -> Fault {
        Fault {
            kind,
            device: one_line(device),
            reason: one_line(reason),
            evidence: one_line(evidence),
            count: 0,
        }
    }

    /// Creates a fault whose evidence is `text` from the kernel log, which not everybody may read.
    pub fn logged(kind: &'static Kind, device: &str, reason: &str, text: &str) -> Fault {
        Fault::new(kind, device, reason, &format!("{EVIDENCE_PREFIX}{text}"))
    }

    /// Sets how bad it is, such as a number of errors. A rise cancels an acknowledgement.
    pub fn with_count(self, count: u64) -> Fault {
        Fault { count, ..self }
    }

    pub(crate) fn is_same(&self, other: &Fault) -> bool {
        std::ptr::eq(self.kind, other.kind) && self.device == other.device
    }
}
