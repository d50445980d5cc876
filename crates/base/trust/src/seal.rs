use crate::ClusterKey;
use peermon_model::NodeId;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use std::fmt;

/// Length of the authentication tag appended to each datagram, in bytes.
pub const TAG_BYTES: usize = 16;
/// Length of a nonce in bytes.
pub const NONCE_BYTES: usize = 12;

/// One node's input to the derivation of [`PairKeys`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionIdentity {
    /// The node ID.
    pub id: NodeId,
    /// Random value that the node chooses at each start.
    pub salt: [u8; 16],
}

fn derive(cluster: &ClusterKey, info: &[&[u8]]) -> LessSafeKey {
    let prk = Salt::new(HKDF_SHA256, b"peermon 1").extract(cluster.secret());
    let okm = prk
        .expand(info, &AES_256_GCM)
        .expect("HKDF can produce a 32-byte key");
    LessSafeKey::new(UnboundKey::from(okm))
}

fn seal(key: &LessSafeKey, nonce: Nonce, datagram: &mut Vec<u8>, header_len: usize) {
    let (header, body) = datagram.split_at_mut(header_len);
    let tag = key
        .seal_in_place_separate_tag(nonce, Aad::from(&*header), body)
        .expect("a datagram is far below AES-GCM's limit");
    datagram.extend_from_slice(tag.as_ref());
}

fn open<'a>(
    key: &LessSafeKey,
    nonce: Nonce,
    datagram: &'a mut [u8],
    header_len: usize,
) -> Option<&'a mut [u8]> {
    let (header, body) = datagram.split_at_mut_checked(header_len)?;
    key.open_in_place(nonce, Aad::from(&*header), body).ok()
}

/// The session keys of a pair of nodes, one per direction.
///
/// Uses AES-256-GCM (NIST SP 800-38D) with keys derived by HKDF-SHA-256 (RFC 5869).
pub struct PairKeys {
    to_peer: LessSafeKey,
    from_peer: LessSafeKey,
}

impl PairKeys {
    /// Derives the keys between the local node and a peer.
    pub fn derive(cluster: &ClusterKey, local: &SessionIdentity, peer: &SessionIdentity) -> Self {
        let one_way = |from: &SessionIdentity, to: &SessionIdentity| {
            derive(
                cluster,
                &[b"pair", &from.id.0, &from.salt, &to.id.0, &to.salt],
            )
        };
        PairKeys {
            to_peer: one_way(local, peer),
            from_peer: one_way(peer, local),
        }
    }

    /// Encrypts a datagram in place and appends the tag. The first `header_len` bytes are
    /// authenticated but not encrypted.
    ///
    /// `counter` is the nonce and must never be reused with the same keys.
    pub fn seal(&self, counter: u64, datagram: &mut Vec<u8>, header_len: usize) {
        seal(&self.to_peer, nonce(counter), datagram, header_len);
    }

    /// Decrypts a datagram in place and returns its body. Returns `None` if authentication fails,
    /// leaving the buffer contents unspecified.
    pub fn open<'a>(
        &self,
        counter: u64,
        datagram: &'a mut [u8],
        header_len: usize,
    ) -> Option<&'a mut [u8]> {
        open(&self.from_peer, nonce(counter), datagram, header_len)
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut n = [0; NONCE_BYTES];
    n[..8].copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(n)
}

impl fmt::Debug for PairKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PairKeys")
    }
}

/// The key for handshakes, used before the nodes know each other's salts.
///
/// Nonces are random. Handshakes are rare enough that a 96-bit collision is negligible.
pub struct HelloKey(LessSafeKey);

impl HelloKey {
    /// Derives the handshake key from a cluster key.
    pub fn derive(cluster: &ClusterKey) -> Self {
        HelloKey(derive(cluster, &[b"hello"]))
    }

    /// Encrypts everything after the first `header_len` bytes in place and appends the tag.
    pub fn seal(&self, nonce: [u8; NONCE_BYTES], datagram: &mut Vec<u8>, header_len: usize) {
        seal(
            &self.0,
            Nonce::assume_unique_for_key(nonce),
            datagram,
            header_len,
        );
    }

    /// Decrypts a datagram in place and returns its body, or `None` if authentication fails.
    pub fn open<'a>(
        &self,
        nonce: [u8; NONCE_BYTES],
        datagram: &'a mut [u8],
        header_len: usize,
    ) -> Option<&'a mut [u8]> {
        open(
            &self.0,
            Nonce::assume_unique_for_key(nonce),
            datagram,
            header_len,
        )
    }
}

impl fmt::Debug for HelloKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HelloKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(n: u8) -> SessionIdentity {
        SessionIdentity {
            id: NodeId([n; 32]),
            salt: [n; 16],
        }
    }

    #[test]
    fn decryption_requires_matching_session() {
        let cluster = ClusterKey::new([1; 32]);
        let mut sealed = b"head body".to_vec();
        PairKeys::derive(&cluster, &identity(1), &identity(2)).seal(5, &mut sealed, 4);
        let open =
            |cluster: &ClusterKey, local: &SessionIdentity, peer: &SessionIdentity, counter| {
                PairKeys::derive(cluster, local, peer)
                    .open(counter, &mut sealed.clone(), 4)
                    .map(|b| b.to_vec())
            };

        assert_eq!(
            open(&cluster, &identity(2), &identity(1), 5),
            Some(b" body".to_vec())
        );
        assert_eq!(
            open(&cluster, &identity(2), &identity(1), 6),
            None,
            "another counter"
        );
        assert_eq!(
            open(&cluster, &identity(1), &identity(2), 5),
            None,
            "the other direction"
        );
        assert_eq!(
            open(&cluster, &identity(3), &identity(1), 5),
            None,
            "another receiver"
        );
        assert_eq!(
            open(
                &cluster,
                &SessionIdentity {
                    salt: [9; 16],
                    ..identity(2)
                },
                &identity(1),
                5
            ),
            None,
            "receiver restarted"
        );
        assert_eq!(
            open(&ClusterKey::new([2; 32]), &identity(2), &identity(1), 5),
            None,
            "another cluster"
        );
    }

    #[test]
    fn tampering_and_truncation_are_detected() {
        let keys = PairKeys::derive(&ClusterKey::new([1; 32]), &identity(1), &identity(1));
        let mut sealed = b"head body".to_vec();
        keys.seal(1, &mut sealed, 4);

        for i in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[i] ^= 0x40;
            assert!(keys.open(1, &mut altered, 4).is_none(), "byte {i}");
            assert!(
                keys.open(1, &mut sealed[..i].to_vec(), 4).is_none(),
                "truncated at {i}"
            );
        }
    }
}
