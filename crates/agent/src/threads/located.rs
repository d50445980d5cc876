//! Remembers members that were looked up because the table omits them.

use peermon_model::NodeId;
use peermon_transport::Target;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Enough for the nodes that the users of one daemon inspect at the same time.
const NODES_MAX: usize = 256;
/// Longer than a request. Each request repeats the lookup, so a removed member soon expires.
const LIFETIME: Duration = Duration::from_secs(8);

/// A member of a summarised zone.
#[derive(Clone, Debug)]
pub(crate) struct Located {
    pub(crate) id: NodeId,
    pub(crate) target: Target,
    /// The member of that zone that answered the lookup.
    pub(crate) relay: NodeId,
}

/// The results of recent lookups, newest first.
#[derive(Debug, Default)]
pub(crate) struct LocatedNodes(Mutex<VecDeque<(Instant, Located)>>);

impl LocatedNodes {
    pub(crate) fn insert(&self, node: Located) {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.push_front((Instant::now(), node));
        nodes.truncate(NODES_MAX);
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<Located> {
        let nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (time, node) = nodes.iter().find(|(_, node)| node.id == id)?;
        (time.elapsed() < LIFETIME).then(|| node.clone())
    }
}
