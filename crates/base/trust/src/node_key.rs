use peermon_model::NodeId;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use std::fmt;
use std::sync::Arc;

/// Length of a signature in bytes.
pub const SIGNATURE_BYTES: usize = 64;

/// A node's Ed25519 key pair (RFC 8032).
#[derive(Clone)]
pub struct NodeKey {
    pair: Arc<Ed25519KeyPair>,
    /// The same key, for decryption.
    pub(crate) x25519: Arc<crypto_box::SecretKey>,
    id: NodeId,
}

impl NodeKey {
    /// Derives the key pair from a secret seed of 32 random bytes.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed)
            .expect("any 32 bytes are a valid Ed25519 seed");
        let mut id = [0; 32];
        id.copy_from_slice(pair.public_key().as_ref());
        let hash = ring::digest::digest(&ring::digest::SHA512, seed);
        let scalar = *hash.as_ref().first_chunk().expect("SHA-512 has 64 bytes");
        NodeKey {
            x25519: Arc::new(crypto_box::SecretKey::from_bytes(scalar)),
            pair: Arc::new(pair),
            id: NodeId(id),
        }
    }

    /// Returns the public key, which is the node ID.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Signs `message`.
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let mut signature = [0; SIGNATURE_BYTES];
        signature.copy_from_slice(self.pair.sign(message).as_ref());
        signature
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({:?})", self.id)
    }
}

/// Returns whether `signature` is a valid signature of `message` by node `id`.
pub fn verify(id: &NodeId, message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, &id.0)
        .verify(message, signature)
        .is_ok()
}
