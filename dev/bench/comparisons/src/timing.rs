//! The time limits that apply to all systems.

use std::time::Duration;

/// Time for a new cluster to reach its steady state.
pub(crate) const SETTLE: Duration = Duration::from_secs(20);
/// Time allowed for the cluster to converge.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Time allowed for all nodes to detect a crash.
pub(crate) const DETECTION_TIMEOUT: Duration = Duration::from_secs(180);
