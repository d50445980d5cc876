//! Envelope encryption: a data key encrypts a text, and is itself encrypted to nodes.

use crate::{NONCE_BYTES, NodeKey, derive_secret, digest64};
use crypto_box::aead::rand_core::{self, CryptoRng, RngCore};
use curve25519_dalek::edwards::CompressedEdwardsY;
use peermon_model::{NodeId, Secret};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use secrecy::{ExposeSecret, SecretBox};
use std::sync::Arc;

/// An AES-256-GCM key for secrets in the cluster settings.
#[derive(Clone, Debug)]
pub struct DataKey(Arc<SecretBox<[u8; 32]>>);

impl DataKey {
    /// Creates a key from random bytes.
    pub fn new(bytes: [u8; 32]) -> DataKey {
        DataKey(Arc::new(SecretBox::new(Box::new(bytes))))
    }

    /// Returns a hash that identifies the key.
    pub fn fingerprint(&self) -> u64 {
        digest64(self.0.expose_secret())
    }

    /// Returns the ciphertext, followed by its nonce. `random` must differ for each text.
    pub fn encrypt(&self, text: &Secret, random: [u8; 32]) -> Vec<u8> {
        let nonce = *random.first_chunk().expect("a nonce is shorter");
        let mut bytes = text.expose().as_bytes().to_vec();
        self.cipher()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut bytes,
            )
            .expect("a setting is far below AES-GCM's limit");
        bytes.extend(nonce);
        bytes
    }

    /// Reverses [`DataKey::encrypt`]. Returns `None` if `bytes` are damaged or have another key.
    pub fn decrypt(&self, mut bytes: Vec<u8>) -> Option<Secret> {
        let (body, nonce) = bytes.split_last_chunk_mut::<NONCE_BYTES>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let text = self
            .cipher()
            .open_in_place(nonce, Aad::empty(), body)
            .ok()?;
        Some(str::from_utf8(text).ok()?.into())
    }

    /// Returns the key in a libsodium sealed box for `recipient`, unless that is no valid key.
    ///
    /// The recipient's Ed25519 key is converted to X25519, as libsodium and age do it.
    pub fn seal(&self, recipient: NodeId, random: [u8; 32]) -> Option<Vec<u8>> {
        let point = CompressedEdwardsY(recipient.0).decompress();
        let point = point.filter(|point| !point.is_small_order())?;
        let public = crypto_box::PublicKey::from_bytes(point.to_montgomery().0);
        public
            .seal(&mut Seeded(random), self.0.expose_secret())
            .ok()
    }

    /// Reverses [`DataKey::seal`].
    pub fn unseal(sealed: &[u8], recipient: &NodeKey) -> Option<DataKey> {
        let bytes = recipient.x25519.unseal(sealed).ok()?;
        Some(DataKey::new(bytes.try_into().ok()?))
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, self.0.expose_secret());
        LessSafeKey::new(key.expect("the key has 32 bytes"))
    }
}

/// Passes the caller's randomness to the library.
struct Seeded([u8; 32]);

impl CryptoRng for Seeded {}

impl RngCore for Seeded {
    fn next_u32(&mut self) -> u32 {
        rand_core::impls::next_u32_via_fill(self)
    }

    fn next_u64(&mut self) -> u64 {
        rand_core::impls::next_u64_via_fill(self)
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(32) {
            chunk.copy_from_slice(&derive_secret(&self.0, b"output", 0)[..chunk.len()]);
            self.0 = derive_secret(&self.0, b"state", 0);
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_core::Error> {
        self.fill_bytes(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recipient_can_decrypt() {
        let [recipient, other] = [1, 2].map(|seed| NodeKey::from_seed(&[seed; 32]));
        let key = DataKey::new([3; 32]);
        let sealed = key.seal(recipient.id(), [4; 32]).expect("a valid key");
        let ciphertext = key.encrypt(&"text".into(), [5; 32]);

        let received = DataKey::unseal(&sealed, &recipient).expect("it is the recipient");
        assert_eq!(received.decrypt(ciphertext.clone()), Some("text".into()));
        assert!(DataKey::unseal(&sealed, &other).is_none());
        assert_eq!(DataKey::new([6; 32]).decrypt(ciphertext), None);
        assert_eq!(key.seal(NodeId([0; 32]), [4; 32]), None);
    }
}
