//! Administrative operations: invitations, joining, key rotation and identity changes.

use super::EventLoop;
use super::start;
use crate::clock;
use crate::net::interfaces;
use crate::state::{self, StateDir, StateError, StoredIncarnation};
use peermon_api::{Error, Invitation, JoinResponse};
use peermon_model::{Incarnation, Instant, MemberState};
use peermon_node::Command;
use peermon_trust::{self as trust, ClusterKey, Keyring, NodeKey};
use std::net::SocketAddr;
use std::time::Duration;

/// Time allowed for syncing the key file on a busy disk while no peer could suspect this node.
const STANDALONE_STORE_TIMEOUT: Duration = Duration::from_secs(3);

impl EventLoop {
    /// Creates an invitation. It includes other members' addresses in case this node is down when
    /// it is used.
    pub(super) fn invite(&self) -> Result<Invitation, Error> {
        // The snapshot omits shared addresses, but has no entry for a listen-only node.
        let snapshot = self.shared.snapshot.load();
        let local = snapshot
            .node(&self.id)
            .map_or(&self.addresses, |n| &n.record.addresses);
        let mut addresses = local.clone();
        interfaces::truncate_keeping_families(&mut addresses, trust::Invitation::ADDRESSES_MAX / 2);

        let others = snapshot
            .nodes
            .iter()
            .filter(|n| n.state == MemberState::Alive && n.record.id != self.id);
        for a in others
            .filter_map(|n| n.record.addresses.first())
            .chain(local)
        {
            if !addresses.contains(a) && addresses.len() < trust::Invitation::ADDRESSES_MAX {
                addresses.push(*a);
            }
        }
        if addresses.is_empty() {
            return Err(Error::Unavailable(
                "this node has no reachable address; set gossip.advertise".into(),
            ));
        }

        let id = self.keyring.newest();
        let key = self
            .keyring
            .key(id)
            .unwrap_or_else(|| self.keyring.sending_key())
            .clone();
        let generation = self.keyring.generation(id).unwrap_or(1);
        let token = trust::Invitation {
            addresses: addresses.clone(),
            generation,
            key,
        }
        .to_string();
        Ok(Invitation {
            token,
            addresses: addresses.iter().map(ToString::to_string).collect(),
        })
    }

    /// Contacts the given addresses, first switching cluster if the invitation has an unknown key.
    pub(super) fn join(
        &mut self,
        now: Instant,
        invitation: Option<trust::Invitation>,
        contact: Vec<SocketAddr>,
        force: bool,
    ) -> Result<JoinResponse, Error> {
        let foreign = invitation.filter(|i| self.keyring.iter().all(|(_, key)| *key != i.key));
        let new_cluster = foreign.is_some();
        if let Some(invitation) = foreign {
            let snapshot = self.node.snapshot(now);
            let others = snapshot
                .nodes
                .iter()
                .filter(|n| n.record.id != self.id && n.state == MemberState::Alive)
                .count();
            if others > 0 && !force {
                return Err(Error::Conflict(format!(
                    "the token is for a different cluster, and this node's cluster has {others} \
                     other node(s); use --force to switch clusters"
                )));
            }

            let keyring = Keyring::new(invitation.generation, invitation.key);
            let key = self.store_keyring_then(&keyring, StateDir::node_key)?;
            self.seeds.peers.clone_from(&contact);
            let peers = contact.clone();
            self.store(move |state| state.store_peers(&peers));

            tracing::info!(key = %keyring.sending_key().fingerprint(), "joining another cluster");
            // Leave gracefully so that the old cluster does not report a failure.
            self.command(now, Command::Leave);
            self.flush();
            self.keyring = keyring;
            self.restart_node(now, key);
        }

        let contacting = contact.iter().map(ToString::to_string).collect();
        // Reset the backoff and status of known addresses, so that the caller sees a fresh attempt.
        self.command(now, Command::Forget(contact.clone()));
        self.command(now, Command::Contact(contact));
        self.publish(now);
        self.publish_status(now);
        Ok(JoinResponse {
            contacting,
            new_cluster,
        })
    }

    /// Starts a key rotation. The new key is used for sending once all members have it.
    pub(super) fn rotate_key(&mut self, now: Instant) -> Result<(), Error> {
        if self.keyring.newest() != self.keyring.sending() {
            return Err(Error::Conflict(
                "a key rotation is already in progress; see `peermon key list`".into(),
            ));
        }

        // Check that the key file is writable, or this node would be locked out after a restart.
        let current = self.keyring.clone();
        self.store_keyring_then(&current, |_| Ok(()))?;

        // Key IDs are one byte, so up to 1 in 64 random keys collides with an existing one.
        let key = loop {
            let key = ClusterKey::new(state::random());
            if self.keyring.key(key.id()).is_none() {
                break key;
            }
        };

        self.node
            .handle_command(now, Command::RotateKey(key))
            .map_err(|e| Error::Conflict(e.to_string()))?;
        self.process_node_events(now);
        self.publish_status(now);
        Ok(())
    }

    /// Stores `keyring`, runs `then` on the state thread and waits for the result.
    fn store_keyring_then<T: Send + 'static>(
        &mut self,
        keyring: &Keyring,
        then: impl FnOnce(&StateDir) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Error> {
        let (new, current) = (keyring.clone(), self.keyring.clone());
        let job = move |state: &StateDir| state.store_keyring(&new).and_then(|()| then(state));
        let result = if self.node.links(clock::now()).is_empty() {
            self.state.call_with_timeout(STANDALONE_STORE_TIMEOUT, job)
        } else {
            self.state.call(job)
        };
        result.map_err(|error| {
            // The write may have succeeded or may finish later, so roll it back.
            self.store(move |state| state.sync_keyring(&current).map(drop));
            Error::Unavailable(format!(
                "cannot store the cluster key, so nothing was changed: {error}"
            ))
        })
    }

    /// Stores the updated cluster keys.
    pub(super) fn handle_keyring_change(&mut self, _now: Instant, keyring: Keyring) {
        tracing::info!(
            newest = keyring.newest(),
            sending = keyring.sending(),
            "cluster keys changed"
        );
        self.keyring = keyring.clone();
        self.store(move |state| state.store_keyring(&keyring));
    }

    /// Stores an incarnation that the node raised to supersede stale gossip about itself.
    pub(super) fn handle_incarnation_change(&mut self, _now: Instant, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.store(move |state| state.store_incarnation(incarnation));
    }

    /// Generates a new node key because another machine uses the same one.
    pub(super) fn renew_identity(&mut self, now: Instant, others: &[SocketAddr]) {
        tracing::warn!(
            id = %self.id,
            ?others,
            "duplicate node key, possibly from a cloned disk image; generating a new one"
        );
        let old_id = self.id;
        match self.state.call(move |state| state.renew_node_key(old_id)) {
            Ok(key) => {
                self.stats.identity_changes += 1;
                self.restart_node(now, key);
            }
            Err(error) => {
                self.report_state_error(&error);
                tracing::error!(
                    %error,
                    "cannot store a new node key; remove node.key on one of the machines"
                );
            }
        }
    }

    /// Replaces the node with a new incarnation, which rejoins with an empty member list.
    fn restart_node(&mut self, now: Instant, key: NodeKey) {
        let minimum = clock::unix_seconds().max(u64::from(self.incarnation.0) + 1);
        let stored = self
            .state
            .call(move |state| Ok(state.next_incarnation(minimum)))
            .unwrap_or_else(|error| StoredIncarnation::unstored(minimum, error));
        if let Some(error) = &stored.error {
            self.report_state_error(error);
        }

        self.id = key.id();
        self.membership.set_key(key.clone());
        self.incarnation = stored.incarnation;
        let seeds = self.all_seeds();
        let config = start::node_config(
            &self.config,
            &self.host_facts,
            self.addresses.clone(),
            seeds,
            self.sockets.families(),
        );
        self.node = start::new_node(config, key, stored.incarnation, self.keyring.clone(), now);
        self.publish_notices(now);
        self.publish(now);
    }
}
