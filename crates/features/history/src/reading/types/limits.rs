//! Limits that several stages of a query share.

use std::time::Duration;

/// The most nodes that a query asks directly. If a query needs more nodes than this, one node in each remote zone
/// relays the requests within that zone and combines the results.
pub(crate) const DIRECT_NODES_MAX: usize = 64;
/// If a node sends nothing for this long in answer to a query's request, the query treats the node as failed.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
