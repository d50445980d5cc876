use crate::digest64;
use std::fmt;

/// The shared secret that encrypts gossip.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    secret: [u8; 32],
    /// Cached because every datagram needs it.
    id: u8,
}

impl ClusterKey {
    /// Creates a key from 32 random bytes.
    pub fn new(secret: [u8; 32]) -> Self {
        let mut tagged = b"peermon key id".to_vec();
        tagged.extend_from_slice(&secret);
        ClusterKey {
            secret,
            id: digest64(&tagged) as u8,
        }
    }

    /// Returns the raw secret.
    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// Returns the key ID: a one-byte hash that is sent unencrypted in each datagram.
    pub fn id(&self) -> u8 {
        self.id
    }

    /// Returns an 8-digit hexadecimal hash that is safe to display.
    pub fn fingerprint(&self) -> String {
        let mut tagged = b"peermon key fingerprint".to_vec();
        tagged.extend_from_slice(&self.secret);
        format!("{:016x}", digest64(&tagged))[..8].to_string()
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.fingerprint())
    }
}

/// A node's cluster keys. Any of them can decrypt, and one is used for sending.
///
/// IDs are derived from the keys, so keys generated on both sides of a partition can be
/// distinguished. Keys are ordered by generation, which is local to a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyring {
    /// Sorted by generation, then by secret.
    keys: Vec<(u32, ClusterKey)>,
    /// ID of the sending key.
    sending: u8,
}

/// An error modifying a keyring. A failed modification changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// Two keys have the same ID, because of a duplicate or a hash collision (1 in 256).
    #[error("two keys have the ID {0}; remove or regenerate one of them")]
    DuplicateId(u8),
    /// More than [`Keyring::KEYS_MAX`] keys.
    #[error("more than {} keys; remove the oldest", Keyring::KEYS_MAX)]
    Full,
    /// No key has this id.
    #[error("unknown key {0}")]
    Unknown(u8),
    /// The sending key cannot be removed.
    #[error("key {0} is used for sending; switch to another key first")]
    Sending(u8),
}

impl Keyring {
    /// Maximum number of keys: the current one, its successor and two that lagging nodes may still
    /// use.
    pub const KEYS_MAX: usize = 4;

    /// Creates a keyring with a single key.
    pub fn new(generation: u32, key: ClusterKey) -> Self {
        Keyring {
            sending: key.id(),
            keys: vec![(generation, key)],
        }
    }

    /// Returns the key with the given ID.
    pub fn key(&self, id: u8) -> Option<&ClusterKey> {
        self.keys.iter().map(|k| &k.1).find(|k| k.id() == id)
    }

    /// Returns the ID of the sending key.
    pub fn sending(&self) -> u8 {
        self.sending
    }

    /// Returns the key that encrypts outgoing datagrams.
    pub fn sending_key(&self) -> &ClusterKey {
        self.key(self.sending)
            .expect("the sending key is always in the keyring")
    }

    /// Iterates over `(id, key)` pairs, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u8, &ClusterKey)> + ExactSizeIterator {
        self.keys.iter().map(|(_, k)| (k.id(), k))
    }

    /// Returns the ID of the newest key.
    pub fn newest(&self) -> u8 {
        self.keys.last().expect("a keyring is never empty").1.id()
    }

    /// Returns the generation for the next rotation.
    pub fn next_generation(&self) -> u32 {
        self.keys
            .last()
            .expect("a keyring is never empty")
            .0
            .saturating_add(1)
    }

    /// Adds a key for decryption. Does nothing if the key is already present.
    ///
    /// # Errors
    ///
    /// Fails if the keyring is full or a different key has the same ID.
    pub fn install(&mut self, generation: u32, key: ClusterKey) -> Result<(), KeyringError> {
        match self.key(key.id()) {
            Some(k) if *k == key => return Ok(()),
            Some(k) => return Err(KeyringError::DuplicateId(k.id())),
            None if self.keys.len() >= Self::KEYS_MAX => return Err(KeyringError::Full),
            None => {}
        }

        self.keys.push((generation, key));
        self.keys
            .sort_by(|a, b| (a.0, &a.1.secret).cmp(&(b.0, &b.1.secret)));
        Ok(())
    }

    /// Selects the sending key.
    ///
    /// # Errors
    ///
    /// Returns [`KeyringError::Unknown`] if no key has this ID.
    pub fn send_with(&mut self, id: u8) -> Result<(), KeyringError> {
        self.key(id).ok_or(KeyringError::Unknown(id))?;
        self.sending = id;
        Ok(())
    }

    /// Removes a key.
    ///
    /// # Errors
    ///
    /// Fails if the key is unknown or is the sending key.
    pub fn remove(&mut self, id: u8) -> Result<(), KeyringError> {
        self.key(id).ok_or(KeyringError::Unknown(id))?;
        if id == self.sending {
            return Err(KeyringError::Sending(id));
        }
        self.keys.retain(|k| k.1.id() != id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_key_is_removable_only_after_switching() {
        let old = ClusterKey::new([1; 32]);
        let new = ClusterKey::new([2; 32]);
        let mut keyring = Keyring::new(1, old.clone());
        keyring
            .install(keyring.next_generation(), new.clone())
            .expect("capacity is available");
        assert_eq!((keyring.sending(), keyring.newest()), (old.id(), new.id()));
        assert_eq!(
            keyring.remove(old.id()),
            Err(KeyringError::Sending(old.id()))
        );

        keyring.send_with(new.id()).expect("key is installed");
        keyring.remove(old.id()).expect("key is installed");
        assert_eq!(keyring.iter().count(), 1);
        assert_eq!(
            keyring.send_with(old.id()),
            Err(KeyringError::Unknown(old.id()))
        );
    }

    #[test]
    fn key_order_is_independent_of_insertion_order() {
        let a = ClusterKey::new([1; 32]);
        let b = ClusterKey::new([2; 32]);
        let c = ClusterKey::new([3; 32]);
        let mut first = Keyring::new(1, a.clone());
        let mut second = first.clone();
        first.install(2, b.clone()).expect("capacity is available");
        first.install(2, c.clone()).expect("capacity is available");
        second.install(2, c).expect("capacity is available");
        second.install(2, b).expect("capacity is available");
        assert_eq!(first, second);
    }
}
