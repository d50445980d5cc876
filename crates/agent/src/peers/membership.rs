//! Decides which peers are members, and proves that this node is one.

use crate::process::clock;
use crate::threads::shared::Shared;
use arc_swap::ArcSwap;
use data_encoding::HEXLOWER;
use peermon_admin::Policy;
use peermon_model::{AllowList, Instant, NodeId};
use peermon_runtime::is_live;
use peermon_transport::Access;
use peermon_trust::{Keyring, NodeKey};
use ring::{hkdf, hmac};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The credentials and access rules of peer connections. The event loop keeps them current.
#[derive(Debug)]
pub(crate) struct Membership {
    shared: Arc<Shared>,
    key: ArcSwap<NodeKey>,
    allow: ArcSwap<AllowList>,
    proof_keys: ArcSwap<ProofKeys>,
    policy: ArcSwap<Policy>,
    /// When the previous gossip key stops being valid.
    key_expiry: ArcSwap<Instant>,
}

impl Membership {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        key: NodeKey,
        allow: AllowList,
        policy: Policy,
    ) -> Self {
        publish_revoked(shared, &policy);
        Membership {
            shared: Arc::clone(shared),
            key: ArcSwap::from_pointee(key),
            allow: ArcSwap::from_pointee(allow),
            proof_keys: ArcSwap::default(),
            policy: ArcSwap::from_pointee(policy),
            key_expiry: ArcSwap::from_pointee(Instant::NEVER),
        }
    }

    /// Decides what `peer` may do.
    ///
    /// A member can be missing from the table: it may be listen-only, in a summarised zone, or have
    /// joined a moment ago. It then proves that it holds the current gossip key.
    pub(crate) fn access(&self, peer: NodeId, proof: &str) -> Access {
        // As a guest, a revoked node can learn why it is refused.
        if self.policy.load().is_revoked(peer) {
            return Access::Guest;
        }

        let is_listed = self.shared.snapshot.load().node(&peer).is_some_and(is_live);
        // A node that had only the previous key stays listed until it misses its own periods.
        let is_trusted = clock::now() < **self.key_expiry.load()
            || self.policy.load().members.admitted.contains_key(&peer);
        if (is_listed && is_trusted) || self.proof_keys.load().verify(peer, proof) {
            Access::Member
        } else {
            Access::Guest
        }
    }

    /// Returns this node's proof. It is bound to the node's ID, so a receiver cannot reuse it.
    pub(crate) fn proof(&self) -> String {
        self.proof_keys.load().prove(self.key.load().id())
    }

    pub(crate) fn key(&self) -> NodeKey {
        NodeKey::clone(&self.key.load())
    }

    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        self.allow.load().allows(address)
    }

    pub(crate) fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        if policy.key != self.policy.load().key {
            self.key_expiry
                .store(Arc::new(clock::now() + policy.overlap));
        }
        publish_revoked(&self.shared, &policy);
        self.policy.store(Arc::new(policy));
    }

    pub(crate) fn set_key(&self, key: NodeKey) {
        self.key.store(Arc::new(key));
    }

    pub(crate) fn set_allow(&self, allow: AllowList) {
        self.allow.store(Arc::new(allow));
    }

    pub(crate) fn set_keyring(&self, keyring: &Keyring) {
        self.proof_keys.store(Arc::new(ProofKeys::new(keyring)));
    }
}

/// Tells the features which nodes are revoked.
fn publish_revoked(shared: &Shared, policy: &Policy) {
    let blocked = policy.blocked.keys().copied();
    let revoked: BTreeSet<_> = blocked.filter(|id| policy.is_revoked(*id)).collect();
    if *shared.features.revoked.borrow() != revoked {
        shared.features.revoked.send_replace(revoked);
    }
}

/// HMAC keys derived from the sending and the newest gossip key, which differ during a rotation.
#[derive(Debug, Default)]
struct ProofKeys(Vec<hmac::Key>);

impl ProofKeys {
    fn new(keyring: &Keyring) -> Self {
        let current = [keyring.sending(), keyring.newest()];
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"peermon membership proof");
        let keys = keyring
            .iter()
            .filter(|(id, _)| current.contains(id))
            .map(|(_, key)| {
                let secret = salt.extract(key.secret());
                hmac::Key::from(
                    secret
                        .expand(&[], hmac::HMAC_SHA256)
                        .expect("a valid length"),
                )
            });
        ProofKeys(keys.collect())
    }

    fn prove(&self, id: NodeId) -> String {
        let tags = self
            .0
            .iter()
            .map(|key| HEXLOWER.encode(hmac::sign(key, &id.0).as_ref()));
        tags.collect::<Vec<_>>().join(",")
    }

    fn verify(&self, id: NodeId, proof: &str) -> bool {
        proof
            .splitn(2, ',')
            .filter_map(|tag| HEXLOWER.decode(tag.as_bytes()).ok())
            .any(|tag| {
                self.0
                    .iter()
                    .any(|key| hmac::verify(key, &id.0, &tag).is_ok())
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_trust::ClusterKey;

    #[test]
    fn proof_is_bound_to_the_node_and_the_gossip_key() {
        let keys = |secret| ProofKeys::new(&Keyring::new(1, ClusterKey::new([secret; 32])));
        let member = NodeId([1; 32]);
        let other = NodeId([2; 32]);
        let proof = keys(1).prove(member);

        assert!(keys(1).verify(member, &proof));
        assert!(!keys(1).verify(member, ""));
        assert!(!keys(1).verify(other, &proof));
        assert!(!keys(2).verify(member, &proof));
    }
}
