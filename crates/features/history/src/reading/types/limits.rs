//! Limits that several stages of a query share.

use std::time::Duration;

/// With more nodes than this, each other zone combines its own results.
pub(crate) const DIRECT_NODES_MAX: usize = 64;
/// A node that is silent for this long counts as hung.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
