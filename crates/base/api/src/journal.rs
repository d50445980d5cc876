//! Events that are kept in history.

use crate::kernel_log::PUBLIC;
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

impl JournalEvent {
    /// Returns whether the message or the data contains `text`.
    pub fn contains(&self, text: &str) -> bool {
        self.message.contains(text) || self.data.to_string().contains(text)
    }

    /// Drops the data, except for its summary and the field that says who may read the message.
    pub fn make_brief(&mut self) {
        let field = |name: &str| Some((name.to_string(), self.data.get(name)?.clone()));
        let kept = serde_json::Map::from_iter(["summary", PUBLIC].into_iter().filter_map(field));
        self.data = (!kept.is_empty()).then_some(kept).into();
    }
}
