//! The analysis behind `peermon why`. These functions do no I/O; `collect` supplies their data.

mod collect;
pub(crate) mod consumers;
pub(crate) mod outage;
pub(crate) mod saturation;
pub(crate) mod summary;
#[cfg(test)]
mod tests;
mod worst;

pub(super) use collect::serve;

use crate::recording::signals::Capacity;

/// Seconds before the examined time in which a saturation or an outage is still reported.
pub(crate) const RECENT: i64 = 900;
