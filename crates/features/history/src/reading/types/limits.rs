//! Limits that several stages of a query share.

use std::time::Duration;

/// The most nodes that a query asks directly. With more, one node in each other zone relays the requests and
/// combines that zone's results.
pub(crate) const DIRECT_NODES_MAX: usize = 64;
/// A node that is silent for this long counts as hung.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
