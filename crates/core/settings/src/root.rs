//! The secret from which a cluster's identity and first gossip key derive.

use peermon_model::NodeId;
use peermon_trust::{ClusterKey, NodeKey, derive_secret, verify};

/// A cluster's root secret. Any node that holds it is an administrator.
#[derive(Clone, Debug)]
pub struct RootSecret {
    key: NodeKey,
    initial_key: ClusterKey,
}

impl RootSecret {
    /// Derives the cluster's keys from 32 random bytes.
    pub fn new(secret: &[u8; 32]) -> Self {
        RootSecret {
            key: NodeKey::from_seed(&derive_secret(secret, b"root key", 0)),
            initial_key: ClusterKey::new(derive_secret(secret, b"gossip key", 0)),
        }
    }

    /// Parses a key file: one word of 64 hexadecimal digits, and optional `#` comments.
    pub fn parse(text: &str) -> Option<Self> {
        let lines = text.lines().filter_map(|line| line.split('#').next());
        // Secrets use the same encoding as node IDs.
        let mut secrets = lines
            .flat_map(str::split_whitespace)
            .filter_map(|word| word.parse::<NodeId>().ok());
        let secret = secrets.next()?;
        secrets.next().is_none().then(|| RootSecret::new(&secret.0))
    }

    /// Returns the cluster ID, which is the public half of [`Self::key`].
    pub fn cluster(&self) -> NodeId {
        self.key.id()
    }

    /// Returns the first administrator key.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Returns the gossip key that is used until the first rotation.
    pub fn initial_key(&self) -> ClusterKey {
        self.initial_key.clone()
    }

    /// Returns a certificate that `node` holds the secret. It is useless without the node's key.
    pub fn proof(&self, node: NodeId) -> Vec<u8> {
        self.key.sign(&proof_message(node)).to_vec()
    }
}

/// Verifies the result of [`RootSecret::proof`].
pub fn is_root_proof(cluster: NodeId, node: NodeId, proof: &[u8]) -> bool {
    verify(&cluster, &proof_message(node), proof)
}

fn proof_message(node: NodeId) -> Vec<u8> {
    [b"peermon root holder\0".as_slice(), &node.0].concat()
}
