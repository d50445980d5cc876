//! Applies the cluster's policy to the node, and replaces the node when its identity changes.

use super::{EventLoop, start};
use crate::clock;
use crate::message::{AdminRequest, Message};
use crate::state::PEERS_MAX;
use peermon_model::{Incarnation, Instant};
use peermon_node::Command;
use peermon_trust::{Keyring, NodeKey};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Remembered senders of undecryptable datagrams. One member among them is enough.
const SENDERS_MAX: usize = 8;
const SENDER_RETENTION: Duration = Duration::from_secs(3);

/// Recent senders of datagrams that could not be decrypted. They may have a newer key.
#[derive(Default)]
pub(super) struct UnknownSenders {
    senders: VecDeque<(SocketAddr, Instant)>,
    failures: u64,
}

impl UnknownSenders {
    /// Records `from` if the node's count of decryption failures has changed.
    pub(super) fn record(&mut self, now: Instant, from: SocketAddr, failures: u64) {
        if std::mem::replace(&mut self.failures, failures) < failures {
            self.senders.retain(|(address, _)| *address != from);
            self.senders.push_front((from, now));
            self.senders.truncate(SENDERS_MAX);
        }
    }

    pub(super) fn recent(&self, now: Instant) -> impl Iterator<Item = SocketAddr> {
        self.senders
            .iter()
            .filter(move |(_, at)| now - *at < SENDER_RETENTION)
            .map(|(address, _)| *address)
    }
}

impl EventLoop {
    pub(super) fn handle_admin(&mut self, now: Instant, request: AdminRequest) {
        self.enforce_policy(now);
        match request {
            AdminRequest::Refresh => self.mark_table_changed(now),
            AdminRequest::Contact(addresses, reply) => {
                self.contact(now, addresses);
                self.publish(now);
                self.publish_status(now);
                reply.send(()).ok();
            }
            AdminRequest::Store(job) => self.store(job),
            AdminRequest::SetConfig(overrides, reply) => {
                self.set_overrides(overrides);
                reply.send(()).ok();
            }
            AdminRequest::GetConfig(reply) => drop(reply.send(self.layers.values.clone())),
        }
    }

    /// Applies the latest policy, if it has changed.
    pub(super) fn enforce_policy(&mut self, now: Instant) {
        let policy = self.membership.policy();
        let previous = std::mem::replace(&mut self.policy, Arc::clone(&policy));
        if Arc::ptr_eq(&previous, &policy) {
            return;
        }

        if policy.cluster != previous.cluster {
            tracing::info!(cluster = ?policy.cluster, "joining another cluster");
            // Leave gracefully so that the old cluster does not report a failure.
            self.command(now, Command::Leave);
            self.flush();
            self.seeds.peers.clear();
            return self.restart_node(now, self.membership.key());
        }
        if policy.blocked.get(&self.id) == Some(&self.incarnation) {
            tracing::info!("this node was forgotten while it was unreachable; rejoining");
            return self.restart_node(now, self.membership.key());
        }

        if policy.blocked != previous.blocked {
            self.command(now, Command::Block(policy.blocked.clone()));
        }
        if policy.key != previous.key {
            tracing::info!(key = %policy.key.fingerprint(), "gossip key changed");
            self.command(now, Command::RotateKey(policy.key.clone(), policy.overlap));
            self.publish_status(now);
        }
    }

    /// Starts the cluster clock again if a member has pushed it to the end of its range.
    pub(super) fn check_cluster_clock(&mut self, now: Instant) {
        if self.node.engine().is_clock_exhausted(now) {
            tracing::error!("a member advanced the cluster clock to its limit; rejoining");
            self.store_peers();
            self.restart_node(now, self.membership.key());
        }
    }

    /// Contacts addresses now and after a restart.
    fn contact(&mut self, now: Instant, addresses: Vec<SocketAddr>) {
        if addresses.is_empty() {
            return;
        }

        self.seeds.peers.retain(|peer| !addresses.contains(peer));
        self.seeds.peers.splice(..0, addresses.iter().copied());
        self.seeds.peers.truncate(PEERS_MAX);
        let peers = self.seeds.peers.clone();
        self.store(move |state| state.store_peers(&peers));

        // Reset the backoff and status of known addresses, so that the caller sees a fresh attempt.
        self.command(now, Command::Forget(addresses.clone()));
        self.command(now, Command::Contact(addresses));
    }

    /// Adopts and stores a higher incarnation.
    pub(super) fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.store(move |state| state.store_incarnation(incarnation));
    }

    /// Has the state thread generate a new node key, because another machine uses the same one.
    pub(super) fn renew_identity(&mut self, others: &[SocketAddr]) {
        tracing::warn!(
            id = %self.id,
            ?others,
            "duplicate node key, possibly from a cloned disk image; generating a new one"
        );
        let (old_id, sender) = (self.id, self.shared.sender.clone());
        self.store(move |state| {
            // If the message is dropped, the next conflict yields the same key.
            sender.try_send(Message::NodeKey(state.renew_node_key(old_id)?));
            Ok(())
        });
    }

    pub(super) fn handle_node_key(&mut self, now: Instant, key: NodeKey) {
        if key.id() != self.id {
            self.stats.identity_changes += 1;
            self.restart_node(now, key);
        }
    }

    /// Replaces the node with a new incarnation, which rejoins with an empty member list.
    fn restart_node(&mut self, now: Instant, key: NodeKey) {
        let from_time = u32::try_from(clock::unix_seconds()).unwrap_or_default();
        self.set_incarnation(Incarnation(
            self.incarnation.0.saturating_add(1).max(from_time),
        ));
        self.id = key.id();
        self.membership.set_key(key.clone());

        let config = start::node_config(
            &self.config,
            &self.host_facts,
            self.addresses.clone(),
            self.all_seeds(),
            self.sockets.families(),
        );
        let keyring = Keyring::new(1, self.policy.key.clone());
        self.node = start::new_node(config, key, self.incarnation, keyring, now);
        self.command(now, Command::Block(self.policy.blocked.clone()));

        self.publish_notices(now);
        self.publish_extensions(now);
        self.publish(now);
        self.publish_status(now);
    }
}
