//! Says when former members left the cluster. Their time counts as an outage until then, and no longer.

use super::label_changes;
use peermon_model::{Snapshot, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::Context;
use std::collections::{BTreeMap, HashMap};

/// The most by which the copies of a running member's history are behind.
const COPY_LAG: Millis = 18_000;

/// The removal of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Removal {
    time: Millis,
    /// Only a revocation can remove a member that is running.
    is_revocation: bool,
}

impl Removal {
    /// Returns until when the member counts as one, given the time of its `last` sample.
    pub(crate) fn membership_end(self, last: Millis) -> Millis {
        let was_running = self.is_revocation && self.time - last <= COPY_LAG;
        if was_running {
            last.min(self.time)
        } else {
            self.time
        }
    }
}

/// Returns the removals from `start` on, by name. A name that a member has again is left out.
pub(crate) fn since(cx: &Context, table: &Snapshot, start: Timestamp) -> BTreeMap<String, Removal> {
    // The last change of a node that is not in the table is its removal.
    let mut last = HashMap::new();
    label_changes::visit(cx, table, start, |change, node| {
        if node.is_none() {
            let removal = Removal {
                time: change.until.as_millis(),
                is_revocation: false,
            };
            last.insert(change.node, (removal, change.name.to_string()));
        }
    });
    if last.is_empty() {
        return BTreeMap::new();
    }
    for id in cx.host.revoked().borrow().iter() {
        if let Some((removal, _)) = last.get_mut(&id.nid()) {
            removal.is_revocation = true;
        }
    }

    let mut removals = Vec::from_iter(last.into_values());
    removals.sort();
    let mut by_name = BTreeMap::from_iter(removals.into_iter().map(|(one, name)| (name, one)));
    for node in &table.nodes {
        by_name.remove(node.record.name.as_str());
    }
    by_name
}
