//! The features that are built into the daemon.

use peermon_runtime::Feature;

/// All features, in the order in which they start.
pub(crate) const FEATURES: &[Feature] = &[
];
