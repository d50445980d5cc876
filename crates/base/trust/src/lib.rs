//! Keys, datagram encryption and replay protection.
//!
//! This crate performs no I/O, and callers supply all randomness. The primitives come from `ring`
//! and `crypto_box`.
//!
//! - [`NodeKey`] is the Ed25519 key that signs a node's record. Its public key is the node ID.
//! - [`ClusterKey`] is the shared secret that encrypts gossip. A [`Keyring`] holds up to four
//!   during rotation.
//! - [`PairKeys`] encrypt traffic between two nodes. Each direction has its own key, which changes
//!   whenever either node restarts, so a counter is a safe nonce and datagrams cannot be replayed
//!   in another session.
//! - [`HelloKey`] encrypts the handshake, using random nonces.
//! - [`DataKey`] encrypts the secrets in cluster settings.
//! - [`ReplayWindow`] rejects duplicate datagrams.
//! - [`CookieKey`] validates source addresses.
//!
//! ```
//! use peermon_trust::{ClusterKey, NodeKey, PairKeys, SessionIdentity};
//!
//! let cluster = ClusterKey::new([7; 32]);
//! let a = SessionIdentity { id: NodeKey::from_seed(&[1; 32]).id(), salt: [3; 16] };
//! let b = SessionIdentity { id: NodeKey::from_seed(&[2; 32]).id(), salt: [4; 16] };
//!
//! let mut datagram = b"headerhello".to_vec();
//! PairKeys::derive(&cluster, &a, &b).seal(1, &mut datagram, 6);
//! let body = PairKeys::derive(&cluster, &b, &a).open(1, &mut datagram, 6).unwrap();
//! assert_eq!(body, b"hello");
//! ```

mod cluster;
mod cookie;
mod data_key;
mod node_key;
mod replay;
mod seal;

pub use cluster::{ClusterKey, Keyring, KeyringError};
pub use cookie::{COOKIE_BYTES, CookieKey};
pub use data_key::DataKey;
pub use node_key::{NodeKey, SIGNATURE_BYTES, verify};
pub use replay::ReplayWindow;
pub use seal::{HelloKey, NONCE_BYTES, PairKeys, SessionIdentity, TAG_BYTES};

/// Returns the first 8 bytes of the SHA-256 digest as a little-endian integer.
pub fn digest64(data: &[u8]) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, data);
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&digest.as_ref()[..8]);
    u64::from_le_bytes(prefix)
}

/// Derives an independent secret from `seed`, using HMAC-SHA-256 over `label` and `n`.
pub fn derive_secret(seed: &[u8; 32], label: &[u8], n: u64) -> [u8; 32] {
    let mut context =
        ring::hmac::Context::with_key(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, seed));
    context.update(label);
    context.update(&n.to_le_bytes());
    let mut secret = [0; 32];
    secret.copy_from_slice(context.sign().as_ref());
    secret
}
