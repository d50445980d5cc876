//! The ID of an episode, by which a query names the orphaned alerts that it is to decide.

use peermon_model::NodeId;
use serde::{Deserialize, Serialize};

/// Identifies one start of a daemon. It is random, so that no ID is used twice even if a state
/// directory is lost, cloned or restored from a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StartId(pub u64);

/// The node that opened an episode, and its place among those of that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EpisodeId {
    pub origin: NodeId,
    pub run: StartId,
    pub number: u32,
}
