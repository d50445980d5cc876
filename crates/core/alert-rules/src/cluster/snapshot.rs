//! A node's clock readings and cluster table at one step of alerting.

use super::members::is_lost;
use fnv::FnvHasher;
use peermon_api::hardware::FaultView;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, Snapshot, Timestamp, Usage, duty};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// The time that a node needs to hear from any peer, after it has started or resumed.
pub const FIRST_CONTACT_WAIT: Duration = Duration::from_secs(3);
/// The time that a starting node needs to learn the whole cluster table. Until then, counts of members are too low.
pub const FULL_TABLE_WAIT: Duration = Duration::from_secs(10);
/// Nodes that are lost within this time of each other were probably lost for the same reason.
pub const SAME_CAUSE: Duration = Duration::from_secs(10);

/// What this node knows about itself and the cluster at one point in time.
#[derive(Clone, Copy, Debug)]
pub struct NodeSnapshot<'a> {
    /// The reading of this node's monotonic clock.
    pub now: Instant,
    /// This node's wall-clock time at `now`.
    pub wall: Timestamp,
    /// This node's name.
    pub name: &'a str,
    /// The cluster table, without the former installations of reinstalled machines.
    pub table: &'a Snapshot,
    /// The processes that use the most resources on this node.
    pub usage: Option<&'a Usage>,
    /// The text of each problem that this node reports about itself, by the name of the affected component.
    pub problems: Option<&'a BTreeMap<String, String>>,
    /// This node's hardware faults.
    pub faults: &'a [FaultView],
}

impl<'a> NodeSnapshot<'a> {
    /// Lists the members that alerting considers. This leaves out nodes that only observe the cluster (`listen_only`),
    /// and nodes that this node has not heard of since its own recent start (`awaited`), which may still be booting.
    pub fn members(&self) -> impl Iterator<Item = &'a NodeEntry> + Clone + use<'a> {
        self.table
            .nodes
            .iter()
            .filter(|node| !node.record.listen_only && !node.awaited)
    }

    /// Returns a value that changes with the record or state of any member, but not with their vitals. Returns `None`
    /// if the table has no generation, so that a change of a record would go unnoticed.
    pub(crate) fn members_digest(&self) -> Option<u64> {
        let mut hasher = FnvHasher::default();
        (self.table.generation, self.table.nodes.len()).hash(&mut hasher);
        for (index, node) in self.table.nodes.iter().enumerate() {
            if node.state != MemberState::Alive || node.awaited {
                (index, node.state as u8, node.awaited).hash(&mut hasher);
            }
        }
        (self.table.generation != 0).then(|| hasher.finish())
    }

    /// Returns whether this node is in safe mode, in which the daemon runs without history and sources because it has
    /// died repeatedly. The node then cannot tell which series it lacks, so every result of a rule counts as
    /// incomplete.
    pub fn is_in_safe_mode(&self) -> bool {
        self.table
            .node(&self.table.me)
            .is_some_and(|me| me.record.is_in_safe_mode())
    }

    /// Chooses up to `count` of `nodes` for alerting work, among those that are up. Returns the owner's ID first, and
    /// then the IDs of the standbys. Chooses none if this node is away from the cluster's network.
    pub fn assign<'n>(
        &self,
        count: usize,
        nodes: impl IntoIterator<Item = &'n NodeEntry>,
    ) -> Vec<NodeId> {
        if self.table.is_away() {
            return Vec::new();
        }
        let live = nodes
            .into_iter()
            .filter(|node| is_live(node) && !node.record.listen_only);
        let chosen = duty::assign(duty::Duty::Alert, count, live, |node| {
            duty::Candidate::of(node)
        });
        chosen.iter().map(|node| node.record.id).collect()
    }

    /// Returns one member per name. If several share a name, as after a machine was reinstalled, prefers one that is
    /// up, and then the one whose state changed most recently.
    pub fn members_by_name(&self) -> BTreeMap<&'a str, &'a NodeEntry> {
        let mut by_name = BTreeMap::new();
        for node in self.members() {
            let chosen = by_name.entry(node.record.name.as_str()).or_insert(node);
            if (!is_live(node), node.in_state) < (!is_live(chosen), chosen.in_state) {
                *chosen = node;
            }
        }
        by_name
    }

    /// Returns whether at least as many members are lost (down or stale) as are up. If so, this node may be on the
    /// smaller side of a partition.
    pub fn is_minority(&self) -> bool {
        let nodes = self
            .table
            .nodes
            .iter()
            .filter(|node| !node.record.listen_only);
        let live = nodes.clone().filter(|node| is_live(node));
        let lost = nodes.filter(|node| is_lost(node));
        if lost.clone().count() < live.clone().count().max(1) {
            return false;
        }
        // Do not count a lost member that has the same name as a member that is up: it is a former installation of that
        // machine.
        let names = BTreeSet::from_iter(live.map(|node| node.record.name.as_str()));
        lost.filter(|node| !names.contains(node.record.name.as_str()))
            .count()
            >= names.len().max(1)
    }

    /// Returns whether this node may be in one half of an evenly split cluster: exactly as many members are lost as
    /// are up.
    pub fn is_half(&self) -> bool {
        let live = self.members().filter(|node| is_live(node)).count();
        live == self.members().filter(|node| is_lost(node)).count()
    }

    /// If this node is isolated, returns the names of the peers that it lost last, within [`SAME_CAUSE`] of each other.
    /// Such a simultaneous loss suggests a fault in this node's own network. Returns an empty set if any peer is alive,
    /// or if that loss was of a single peer or only of ephemeral peers.
    pub(crate) fn isolated_from(&self) -> BTreeSet<&'a str> {
        let others = self.members().filter(|node| {
            node.record.id != self.table.me && node.state != MemberState::Left && !node.record.left
        });
        if others.clone().any(|node| node.state == MemberState::Alive) {
            return BTreeSet::new();
        }

        let latest = others
            .clone()
            .map(|node| node.in_state)
            .min()
            .unwrap_or_default();
        let lost = others.filter(|node| node.in_state <= latest + SAME_CAUSE);
        let has_failure = lost.clone().any(|node| !node.record.is_ephemeral());
        let lost = BTreeSet::from_iter(lost.map(|node| node.record.name.as_str()));
        if has_failure && lost.len() > 1 {
            lost
        } else {
            BTreeSet::new()
        }
    }
}

/// Returns whether `node` is alive or suspect.
pub fn is_live(node: &NodeEntry) -> bool {
    node.state.is_live()
}
