//! The widths of rollups, in milliseconds.

use peermon_promql::Millis;

pub(crate) const MINUTE: Millis = 60_000;
pub(crate) const HOUR: Millis = 60 * MINUTE;
