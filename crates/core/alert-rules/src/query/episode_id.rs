//! The ID of an episode. A rule query uses these IDs to name the orphaned episodes that need a result.

use peermon_model::NodeId;
use serde::{Deserialize, Serialize};

/// Identifies one start of a daemon. It is random, so that no ID is used twice even if a state
/// directory is lost, cloned or restored from a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StartId(pub u64);

/// Identifies an episode (one firing of an alert) in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EpisodeId {
    /// The node that opened the episode.
    pub origin: NodeId,
    /// Identifies the daemon process on `origin` that opened the episode.
    pub run: StartId,
    /// The episode's sequence number among the episodes opened in `run`.
    pub number: u32,
}
