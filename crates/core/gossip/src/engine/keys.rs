//! Cluster key rotation without downtime.
//!
//! Each node installs the new key and advertises it in its record. Nodes start encrypting with it
//! once all members have it.

use super::{Engine, Event};
use crate::wire::packet::section;
use crate::wire::{Malformed, Reader};
use peermon_model::Instant;
use peermon_trust::{ClusterKey, Keyring, KeyringError};

#[derive(Debug, Default)]
pub(crate) struct Rotation {
    /// Time at which the newest key was installed, until it becomes the sending key.
    installed: Option<Instant>,
    /// Ids of superseded keys and the times of their retirement.
    retired: Vec<(u8, Instant)>,
    /// Time at which the newest key was last offered to peers.
    offered: Option<Instant>,
}

impl Rotation {
    /// Derives the rotation state from a newly loaded keyring.
    pub(crate) fn new(keyring: &Keyring, now: Instant) -> Self {
        let (newest, sending) = (keyring.newest(), keyring.sending());
        let retired = keyring
            .iter()
            .map(|k| k.0)
            .filter(|id| *id != newest && *id != sending)
            .map(|id| (id, now))
            .collect();
        Rotation {
            installed: (newest != sending).then_some(now),
            retired,
            offered: None,
        }
    }
}

impl Engine {
    /// Returns the current keyring.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Replaces the keyring, for example after the key file has changed.
    pub fn set_keyring(&mut self, now: Instant, keyring: Keyring) {
        self.rotation = Rotation::new(&keyring, now);
        self.keyring = keyring;
        self.links
            .iter_mut()
            .flatten()
            .for_each(super::Link::clear_keys);
        let record = self.record().clone();
        self.reissue_record(now, record);
    }

    /// Installs and distributes a new cluster key, and returns its id.
    ///
    /// The key is used for sending once all members have it.
    ///
    /// # Errors
    ///
    /// Fails if the keyring contains a different key with the same id.
    pub fn rotate_key(&mut self, now: Instant, key: ClusterKey) -> Result<u8, KeyringError> {
        let id = key.id();
        self.install_key(now, self.keyring.next_generation(), key)?;
        Ok(id)
    }

    fn install_key(
        &mut self,
        now: Instant,
        generation: u32,
        key: ClusterKey,
    ) -> Result<(), KeyringError> {
        match self.keyring.key(key.id()) {
            Some(k) if *k == key => return Ok(()),
            Some(k) => return Err(KeyringError::DuplicateId(k.id())),
            None => {}
        }

        if self.keyring.iter().count() >= Keyring::KEYS_MAX {
            let oldest = self
                .keyring
                .iter()
                .map(|k| k.0)
                .find(|k| *k != self.keyring.sending());
            oldest.map_or(Ok(()), |k| self.keyring.remove(k))?;
            self.links
                .iter_mut()
                .flatten()
                .for_each(super::Link::clear_keys);
        }

        let id = key.id();
        self.keyring.install(generation, key)?;
        if self.keyring.newest() != self.keyring.sending() {
            self.rotation.installed = Some(now);
        } else {
            // This key comes from a concurrent rotation and lost to the current key.
            self.rotation.retired.push((id, now));
        }

        self.rotation.offered = None;
        self.events.push_back(Event::Keyring(self.keyring.clone()));
        let record = self.record().clone();
        self.reissue_record(now, record);
        self.maintain_keys(now);
        Ok(())
    }

    pub(super) fn read_key(
        &mut self,
        now: Instant,
        _link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let generation = reader.u32()?;
        let key = ClusterKey::new(reader.array()?);
        // An administrator must resolve key conflicts. The existing keys continue to work.
        let _ignored = self.install_key(now, generation, key);
        Ok(())
    }

    /// Activates the newest key when it is ready, offers it to peers and removes expired keys.
    pub(super) fn maintain_keys(&mut self, now: Instant) {
        let newest = self.keyring.newest();
        if let Some(since) = self.rotation.installed {
            let live = || self.members.iter().filter(|(_, m)| m.is_up());
            let all_have_key = live().all(|(_, m)| m.record().key_held == newest);
            if all_have_key || now - since > self.config.key_rotation_timeout {
                let old = self.keyring.sending();
                self.keyring
                    .send_with(newest)
                    .expect("newest key is in the keyring");
                self.rotation.installed = None;
                if old != newest {
                    let old_ids: Vec<u8> = self
                        .keyring
                        .iter()
                        .map(|k| k.0)
                        .filter(|id| *id != newest)
                        .collect();
                    self.rotation.retired.retain(|k| old_ids.contains(&k.0));
                    for id in old_ids {
                        if !self.rotation.retired.iter().any(|k| k.0 == id) {
                            self.rotation.retired.push((id, now));
                        }
                    }
                    self.events.push_back(Event::Keyring(self.keyring.clone()));
                }
            }
        }

        let offer_interval = std::time::Duration::from_millis(500);
        if self.keyring.iter().count() > 1
            && self
                .rotation
                .offered
                .is_none_or(|at| now - at > offer_interval)
        {
            self.rotation.offered = Some(now);
            let mut body = self
                .keyring
                .generation(newest)
                .expect("newest key is in the keyring")
                .to_le_bytes()
                .to_vec();
            body.extend_from_slice(
                self.keyring
                    .key(newest)
                    .expect("newest key is in the keyring")
                    .secret(),
            );
            for link_id in self.link_indices() {
                let member = self.link(link_id).member;
                let lacks_key = member
                    .and_then(|h| self.members.get(h))
                    .is_some_and(|m| m.record().key_held != newest);
                let link = self.link(link_id);
                let lacks_key = lacks_key || (link.listener && link.peer_key != newest);
                if lacks_key && !link.unreliable.iter().any(|s| s.0 == section::KEY) {
                    link.unreliable.push((section::KEY, body.clone()));
                    link.flush_by(now);
                }
            }
        }

        let overlap = self.config.key_overlap;
        let expired: Vec<u8> = self
            .rotation
            .retired
            .iter()
            .filter(|(_, at)| now - *at > overlap)
            .map(|k| k.0)
            .collect();
        for id in expired {
            self.rotation.retired.retain(|k| k.0 != id);
            if self.keyring.remove(id).is_ok() {
                self.links
                    .iter_mut()
                    .flatten()
                    .for_each(super::Link::clear_keys);
                self.events.push_back(Event::Keyring(self.keyring.clone()));
            }
        }
    }
}
