//! The node's key and incarnation, and the cluster policy that it enforces.

use super::store::Store;
use crate::peers::Membership;
use crate::process::clock;
use crate::state;
use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use peermon_admin::Policy;
use peermon_model::{Incarnation, Instant, Labels, NodeId};
use peermon_node::{Command, Node};
use peermon_trust::{Keyring, NodeKey};
use std::net::SocketAddr;
use std::sync::Arc;

/// A consequence of a new policy that the event loop must handle.
pub(super) enum PolicyChange {
    /// The node uses a new gossip key.
    Key,
    /// The cluster has forgotten this incarnation, so a new one must join.
    Forgotten,
    /// The node has left its cluster, and a new incarnation must join another.
    Cluster,
}

pub(super) struct Identity {
    membership: Arc<Membership>,
    /// The policy that the node enforces.
    policy: Arc<Policy>,
    incarnation: Incarnation,
    key_changes: u64,
}

impl Identity {
    pub(super) fn new(membership: Arc<Membership>, incarnation: Incarnation) -> Self {
        Identity {
            policy: membership.policy(),
            membership,
            incarnation,
            key_changes: 0,
        }
    }

    pub(super) fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns the ID of the cluster that the node is in.
    pub(super) fn cluster(&self) -> NodeId {
        self.policy.cluster
    }

    /// Returns the members according to the policy that the node enforces.
    pub(super) fn members(&self) -> &Arc<peermon_model::Members> {
        &self.policy.members
    }

    /// Returns the labels that the node has from its invitation.
    pub(super) fn labels(&self) -> Labels {
        let labels = self.policy.labels.get(&self.membership.key().id());
        labels.cloned().unwrap_or_default()
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns how often the node key has been replaced.
    pub(super) fn key_changes(&self) -> u64 {
        self.key_changes
    }

    /// Creates a node with this identity and a fresh random seed.
    pub(super) fn new_node(&self, config: peermon_node::Config, now: Instant) -> Node {
        let identity = peermon_node::Identity {
            key: self.membership.key(),
            incarnation: self.incarnation,
        };
        let keyring = Keyring::new(1, self.policy.key.clone());
        let mut node = Node::new(config, identity, keyring, state::random(), now);
        node.handle_command(now, Command::Block(self.policy.blocked.clone()));
        node
    }

    /// Applies the latest policy, if it has changed.
    pub(super) fn enforce_policy(&mut self, now: Instant, node: &mut Node) -> Option<PolicyChange> {
        let previous = std::mem::replace(&mut self.policy, self.membership.policy());
        let policy = &self.policy;
        if Arc::ptr_eq(&previous, policy) {
            return None;
        }

        if policy.cluster != previous.cluster {
            tracing::info!(cluster = ?policy.cluster, "joining another cluster");
            // Leave gracefully so that the old cluster does not report a failure.
            node.handle_command(now, Command::Leave);
            return Some(PolicyChange::Cluster);
        }
        let last = policy.blocked.get(&node.id());
        if last >= Some(&self.incarnation) && !policy.is_revoked(node.id()) {
            tracing::info!("this node was forgotten while it was unreachable; rejoining");
            return Some(PolicyChange::Forgotten);
        }

        if policy.blocked != previous.blocked {
            node.handle_command(now, Command::Block(policy.blocked.clone()));
        }
        if policy.key == previous.key {
            return None;
        }
        tracing::info!(key = %policy.key.fingerprint(), "gossip key changed");
        node.handle_command(now, Command::RotateKey(policy.key.clone(), policy.overlap));
        Some(PolicyChange::Key)
    }

    /// Adopts and stores a higher incarnation.
    pub(super) fn set_incarnation(&mut self, incarnation: Incarnation, store: &mut Store) {
        self.incarnation = incarnation;
        store.write(move |state| state.store_incarnation(incarnation));
    }

    /// Moves to an incarnation for a new node.
    pub(super) fn advance_incarnation(&mut self, store: &mut Store) {
        let from_time = u32::try_from(clock::unix_seconds()).unwrap_or_default();
        let next = self.incarnation.0.saturating_add(1).max(from_time);
        self.set_incarnation(Incarnation(next), store);
    }

    /// Has the state thread generate a new node key, because another machine uses the same one.
    pub(super) fn request_key(
        &self,
        others: &[SocketAddr],
        store: &mut Store,
        sender: Sender<Message>,
    ) {
        let id = self.membership.key().id();
        tracing::warn!(
            %id,
            ?others,
            "duplicate node key, possibly from a cloned disk image; generating a new one"
        );
        store.write(move |state| {
            // If the message is dropped, the next conflict yields the same key.
            sender.try_send(Message::NodeKey(state.renew_node_key(id)?));
            Ok(())
        });
    }

    /// Adopts a node key. Returns whether it is new, in which case the node must be replaced.
    pub(super) fn set_key(&mut self, key: NodeKey) -> bool {
        let is_new = key.id() != self.membership.key().id();
        if is_new {
            self.key_changes += 1;
            self.membership.set_key(key);
        }
        is_new
    }
}
