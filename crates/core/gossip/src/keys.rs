//! The node's keys and secrets, key rotation without downtime, and the exclusion of nodes.
//!
//! Gossip never carries a key: the caller installs it on each node. Nodes advertise their newest
//! key, and start encrypting with it once all members have it, like the keyring of Serf.

use crate::ids::tag;
use peermon_model::{Incarnation, Instant, NodeId};
use peermon_trust::{ClusterKey, Keyring, NodeKey, SessionIdentity, derive_secret};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Keys {
    node_key: NodeKey,
    identity: SessionIdentity,
    keyring: Keyring,
    /// When to send with the newest key even if some members lack it.
    switch_at: Instant,
    /// The ID and expiry time of each superseded key.
    expiry: Vec<(u8, Instant)>,
    /// The highest refused incarnation of revoked and forgotten nodes.
    blocked: BTreeMap<NodeId, Incarnation>,
    seed: [u8; 32],
    secrets_used: u64,
}

impl Keys {
    pub(crate) fn new(node_key: NodeKey, keyring: Keyring, seed: [u8; 32]) -> Self {
        let id = node_key.id();
        let salt = secret(&seed, b"salt", 0);
        Keys {
            node_key,
            identity: SessionIdentity { id, salt },
            keyring,
            switch_at: Instant::ZERO,
            expiry: Vec::new(),
            blocked: BTreeMap::new(),
            seed,
            secrets_used: 0,
        }
    }

    pub(crate) fn node_key(&self) -> &NodeKey {
        &self.node_key
    }

    pub(crate) fn identity(&self) -> SessionIdentity {
        self.identity
    }

    /// Returns the session tag of the local node.
    pub(crate) fn tag(&self) -> u32 {
        tag(&self.identity.salt)
    }

    pub(crate) fn ring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns a new nonce or token.
    pub(crate) fn next_secret<const N: usize>(&mut self, label: &[u8]) -> [u8; N] {
        self.secrets_used += 1;
        secret(&self.seed, label, self.secrets_used)
    }

    /// Installs a new key. Returns `false` if it had to replace all other keys.
    pub(crate) fn rotate(&mut self, now: Instant, key: ClusterKey, overlap: Duration) -> bool {
        let previous = self.keyring.newest();
        let generation = self.keyring.next_generation();
        let overlaps = self.keyring.key(key.id()).is_none()
            && self.keyring.install(generation, key.clone()).is_ok();
        if overlaps {
            self.switch_at = now + overlap / 2;
            self.expiry.push((previous, now + overlap));
        } else {
            // The keyring is full or the ID is taken.
            self.keyring = Keyring::new(generation, key);
            self.expiry.clear();
        }
        overlaps
    }

    /// Activates the newest key when it is ready, and removes expired keys. Returns whether it
    /// removed any. `held` lists the newest key of each live member.
    pub(crate) fn maintain(&mut self, now: Instant, mut held: impl Iterator<Item = u8>) -> bool {
        if self.expiry.is_empty() {
            return false;
        }

        let newest = self.keyring.newest();
        let keyring = &mut self.keyring;
        let expired: Vec<_> = self.expiry.extract_if(.., |(_, at)| *at <= now).collect();
        if held.all(|id| id == newest) || now >= self.switch_at || !expired.is_empty() {
            keyring.send_with(newest).expect("the key is installed");
        }
        for (id, _) in &expired {
            keyring.remove(*id).expect("the key is superseded");
        }
        !expired.is_empty()
    }

    pub(crate) fn set_blocked(&mut self, blocked: BTreeMap<NodeId, Incarnation>) {
        self.blocked = blocked;
    }

    pub(crate) fn is_blocked(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.blocked
            .get(&id)
            .is_some_and(|last| incarnation <= *last)
    }

    pub(crate) fn is_revoked(&self, id: NodeId) -> bool {
        self.is_blocked(id, Incarnation(u32::MAX))
    }

    /// Makes the node claim another node's id.
    #[cfg(test)]
    pub(crate) fn impersonate(&mut self, id: NodeId) {
        self.identity.id = id;
    }
}

/// Derives the `n`th independent secret for `label` from the seed.
pub(crate) fn secret<const N: usize>(seed: &[u8; 32], label: &[u8], n: u64) -> [u8; N] {
    let bytes = derive_secret(seed, label, n);
    std::array::from_fn(|i| bytes[i])
}
