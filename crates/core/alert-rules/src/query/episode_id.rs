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
    /// The start of the origin's daemon during which the episode was opened.
    pub run: StartId,
    /// The episode's sequence number since that start of the daemon.
    pub number: u32,
}
