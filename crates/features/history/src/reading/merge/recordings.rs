//! The recordings of a series, and who made each.

use peermon_model::NodeId;
use peermon_page_log::ImportId;
use peermon_storage::TieredSeries;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The node or imported server that measured the samples of a recording, as opposed to one that only stores a copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Recorder {
    /// The data does not name its recorder, such as what the external store has after its runs were chosen.
    Unknown,
    /// A member, or a former one.
    Node(NodeId),
    /// A server whose history was imported. See [`imported`](super::imported).
    Import(ImportId),
}

impl Recorder {
    /// Returns who measured `data`, which was read from the log of the node `author`: the imported server if `data`
    /// is from an import, and otherwise `author`.
    pub(crate) fn of(data: &TieredSeries, author: NodeId) -> Recorder {
        data.import.map_or(Recorder::Node(author), Recorder::Import)
    }

    pub(crate) fn node(&self) -> Option<&NodeId> {
        match self {
            Recorder::Node(id) => Some(id),
            Recorder::Unknown | Recorder::Import(_) => None,
        }
    }
}

/// The recordings of one series, keyed by the node or imported server that measured each.
pub(crate) type Recordings = BTreeMap<Recorder, TieredSeries>;
