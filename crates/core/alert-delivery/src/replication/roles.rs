//! Which nodes send to each receiver, and which keep the episodes of all nodes.
//!
//! Each node derives the roles from its own table. There is no election, so each side of a
//! partition has senders if it has nodes that may send. A node that sees the senders but can call none of
//! them, as behind a blocked port, *stands in* for them and sends its own alerts.
//!
//! # Invariants
//!
//! - Nodes with the same table and settings choose the same senders, in the same order.
//! - A former sender is still believed for [`HANDOVER`], so that its last deliveries are not
//!   repeated.

use peermon_alert_rules::cluster::snapshot::NodeSnapshot;
use peermon_model::{Instant, NodeEntry, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of senders per receiver: an owner and two standbys. The cluster has equally many keepers.
const SENDERS: usize = 3;
/// How long a former sender is still believed and keeps its records, so that the new senders can fetch what it has
/// delivered.
pub(crate) const HANDOVER: Duration = Duration::from_mins(5);
/// How long a node keeps fetching all nodes' episodes after a client has asked it to list alerts.
const READING: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub struct Roles {
    me: NodeId,
    /// The owner of each receiver, then its standbys.
    senders: BTreeMap<String, Vec<NodeId>>,
    /// The receivers to which this node may send.
    usable: BTreeSet<String>,
    /// The receivers to which this node sends its own alerts, because all their senders are unreachable.
    stands_in: BTreeSet<String>,
    /// The nodes that keep episodes even if they send to no receiver. They record the failures of
    /// members while all senders are off, and can list the alerts of a node that has stopped.
    keepers: Vec<NodeId>,
    /// The recent senders of each receiver, and when their [`HANDOVER`] ends.
    former: BTreeMap<(NodeId, String), Instant>,
    reading_until: Option<Instant>,
    /// Increases whenever the result of [`Roles::terms`] may have changed.
    generation: u64,
}

/// Which records this node requests and accepts from one peer.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Terms {
    pub(crate) keeps_episodes: bool,
    /// The receivers to which this node sends.
    pub(crate) receivers: BTreeSet<String>,
    /// The receivers to which the peer sends or has recently sent.
    pub(crate) peer_sends_to: BTreeSet<String>,
}

impl Terms {
    /// Returns whether `self` accepts a record that `other` does not.
    pub(crate) fn exceeds(&self, other: &Terms) -> bool {
        (self.keeps_episodes && !other.keeps_episodes)
            || !self.receivers.is_subset(&other.receivers)
            || !self.peer_sends_to.is_subset(&other.peer_sends_to)
    }
}

impl Roles {
    pub(crate) fn new(me: NodeId) -> Roles {
        Roles {
            me,
            senders: BTreeMap::new(),
            usable: BTreeSet::new(),
            stands_in: BTreeSet::new(),
            keepers: Vec::new(),
            former: BTreeMap::new(),
            reading_until: None,
            generation: 1,
        }
    }

    /// Chooses the keepers, and the senders of each receiver. `eligible` has, by receiver, the nodes that may send to
    /// it. If the roles change, the previous senders are remembered for [`HANDOVER`].
    pub(crate) fn assign(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        eligible: BTreeMap<String, Vec<&NodeEntry>>,
    ) {
        let usable = eligible
            .iter()
            .filter(|(_, nodes)| nodes.iter().any(|node| node.record.id == self.me));
        self.usable = usable.map(|(name, _)| name.clone()).collect();

        let keepers = snapshot.assign(SENDERS, snapshot.members());
        let senders = eligible.into_iter();
        let senders: BTreeMap<_, _> = senders
            .map(|(name, nodes)| (name, snapshot.assign(SENDERS, nodes)))
            .collect();
        if senders == self.senders && keepers == self.keepers {
            return;
        }

        self.keepers = keepers;
        self.generation += 1;
        for (receiver, nodes) in std::mem::replace(&mut self.senders, senders) {
            let former = nodes.into_iter().map(|node| (node, receiver.clone()));
            self.former
                .extend(former.map(|key| (key, snapshot.now + HANDOVER)));
        }
    }

    /// Updates the receivers for which this node is a stand-in: those to which it may send, and whose senders are all
    /// unreachable.
    pub(crate) fn follow_links(&mut self, is_unreachable: impl Fn(NodeId) -> bool) {
        let lacks_senders = |receiver: &&String| {
            let senders = self.senders(receiver);
            !senders.is_empty() && senders.iter().copied().all(&is_unreachable)
        };
        let receivers = BTreeSet::from_iter(self.usable.iter().filter(lacks_senders).cloned());
        if receivers != self.stands_in {
            tracing::info!(
                ?receivers,
                "the receivers whose senders do not answer have changed; this node sends to them itself"
            );
            self.stands_in = receivers;
        }
    }

    pub(crate) fn is_stand_in(&self, receiver: &str) -> bool {
        self.stands_in.contains(receiver)
    }

    /// Returns the senders that coordinate a receiver's messages, or only this node if it stands in for them.
    pub(crate) fn acting_senders(&self, receiver: &str) -> &[NodeId] {
        if self.is_stand_in(receiver) {
            return std::slice::from_ref(&self.me);
        }
        self.senders(receiver)
    }

    /// Makes this node fetch all nodes' episodes for [`READING`], so that it can list them.
    pub(crate) fn start_reading(&mut self, now: Instant) {
        self.generation += u64::from(self.reading_until.replace(now + READING).is_none());
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        let ended = self.former.extract_if(.., |_, until| now >= *until).count();
        let has_stopped_reading = self.reading_until.take_if(|until| now >= *until).is_some();
        self.generation += u64::from(ended > 0 || has_stopped_reading);
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns a receiver's owner, followed by its standbys.
    pub fn senders(&self, receiver: &str) -> &[NodeId] {
        self.senders.get(receiver).map_or(&[], Vec::as_slice)
    }

    /// Returns 0 if this node owns the receiver or stands in, and 1 or 2 if it is a standby.
    pub(crate) fn position(&self, receiver: &str) -> Option<usize> {
        self.acting_senders(receiver)
            .iter()
            .position(|id| *id == self.me)
    }

    /// Returns the nodes that store the alert log: the senders and the keepers.
    pub(crate) fn log_nodes(&self) -> BTreeSet<NodeId> {
        let senders = self.senders.values().flatten();
        senders.chain(&self.keepers).copied().collect()
    }

    /// Returns whether this node is a sender or a keeper.
    pub fn stores_alert_log(&self) -> bool {
        let mut senders = self.senders.values().flatten();
        self.keepers.contains(&self.me) || senders.any(|id| *id == self.me)
    }

    pub(crate) fn keeps_episodes(&self) -> bool {
        self.stores_alert_log() || self.reading_until.is_some()
    }

    /// Returns whether this node is a sender of any receiver, or was one within the last [`HANDOVER`].
    pub(crate) fn has_sent(&self) -> bool {
        let former = self.former.keys().map(|(id, _)| id);
        self.senders
            .values()
            .flatten()
            .chain(former)
            .any(|id| *id == self.me)
    }

    /// Returns the receivers to which a node sends or has recently sent.
    pub(crate) fn sends_to(&self, node: NodeId) -> BTreeSet<String> {
        let former = self.former.keys().filter(|(id, _)| *id == node);
        let mut receivers = self.receivers_of(node);
        receivers.extend(former.map(|(_, receiver)| receiver.clone()));
        if node == self.me {
            receivers.extend(self.stands_in.iter().cloned());
        }
        receivers
    }

    pub(crate) fn terms(&self, peer: NodeId) -> Terms {
        Terms {
            keeps_episodes: self.keeps_episodes(),
            receivers: self.receivers_of(self.me),
            peer_sends_to: self.sends_to(peer),
        }
    }

    fn receivers_of(&self, node: NodeId) -> BTreeSet<String> {
        let senders = self
            .senders
            .iter()
            .filter(|(_, nodes)| nodes.contains(&node));
        senders.map(|(receiver, _)| receiver.clone()).collect()
    }
}

#[cfg(test)]
mod tests;
