//! Events that are kept in history.

use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};

/// Something that happened to a node or to the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct JournalEvent {
    /// When it happened, in Unix seconds.
    pub time: Timestamp,
    /// A dotted name, such as `member.down` or `alert.firing`.
    pub kind: String,
    /// The node or target that it concerns.
    pub node: String,
    /// A one-line description.
    pub message: String,
    /// Details, which depend on `kind`.
    #[serde(default)]
    pub data: serde_json::Value,
}
