//! The reasons for which a job does not start on a node.

use serde::{Deserialize, Serialize};

/// Why a supervisor has not started its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// What the cause concerns.
    pub kind: RefusalKind,
    /// The cause in words. All users can read it in the job's record.
    pub reason: String,
    /// The file or directory that it concerns, which only the job's owner is shown.
    pub path: Option<String>,
}

/// The causes of a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalKind {
    /// The job was cancelled.
    Cancelled,
    /// The daemon does not answer, or has no grant for the job any more.
    Grant,
    /// The node cannot offer the job's directory, output file or limits.
    #[serde(other)]
    Place,
}

impl Refusal {
    pub(crate) fn new(kind: RefusalKind, reason: impl Into<String>) -> Refusal {
        Refusal {
            kind,
            reason: reason.into(),
            path: None,
        }
    }
}
