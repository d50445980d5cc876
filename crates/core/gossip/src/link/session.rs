//! The encryption state of a link: pairwise keys, packet counters, and a sliding replay window as
//! in IPsec (RFC 4303, section 3.4.3).

use peermon_trust::{ClusterKey, PairKeys, ReplayWindow, SessionIdentity};

#[derive(Debug)]
pub(crate) struct Session {
    peer: SessionIdentity,
    /// A unique number for this link. Unlike link ids, serials are never reused.
    serial: u64,
    keys: Vec<(u8, PairKeys)>,
    /// Id of the cluster key that the peer last used.
    peer_key: u8,
    next_counter: u64,
    replay_window: ReplayWindow,
    /// Lower counters predate this link. They may have been lost, so they are never acknowledged.
    replay_floor: u64,
}

impl Session {
    pub(super) fn new(
        peer: SessionIdentity,
        serial: u64,
        peer_key: u8,
        next_counter: u64,
        replay_floor: u64,
    ) -> Self {
        let replay_window = match replay_floor {
            0 => ReplayWindow::default(),
            floor => ReplayWindow::starting_at(floor),
        };
        Session {
            peer,
            serial,
            keys: Vec::new(),
            peer_key,
            next_counter,
            replay_window,
            replay_floor,
        }
    }

    pub(crate) fn peer(&self) -> &SessionIdentity {
        &self.peer
    }

    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    pub(crate) fn peer_key(&self) -> u8 {
        self.peer_key
    }

    pub(super) fn set_peer_key(&mut self, key_id: u8) {
        self.peer_key = key_id;
    }

    /// Returns the next packet counter, and advances it by `count`.
    pub(crate) fn take_counters(&mut self, count: u64) -> u64 {
        self.next_counter += count;
        self.next_counter - count
    }

    /// Reuses old counters, like a VM that was restored from a snapshot.
    #[cfg(test)]
    pub(crate) fn rewind(&mut self) {
        self.next_counter = 1;
    }

    pub(crate) fn received(&self) -> &ReplayWindow {
        &self.replay_window
    }

    pub(crate) fn accept(&mut self, counter: u64) {
        self.replay_window.accept(counter);
    }

    /// Returns the pairwise keys for a cluster key, deriving them on first use.
    pub(crate) fn keys(
        &mut self,
        local: &SessionIdentity,
        id: u8,
        cluster_key: &ClusterKey,
    ) -> &PairKeys {
        let index = match self.keys.iter().position(|k| k.0 == id) {
            Some(i) => i,
            None => {
                // Evict the oldest entry. It can be derived again.
                if self.keys.len() >= 4 {
                    self.keys.remove(0);
                }
                let derived = PairKeys::derive(cluster_key, local, &self.peer);
                self.keys.reserve_exact(1);
                self.keys.push((id, derived));
                self.keys.len() - 1
            }
        };
        &self.keys[index].1
    }

    /// Discards the derived keys and the packet counters that were received with them.
    pub(crate) fn reset_keys(&mut self) {
        self.keys.clear();
        self.replay_window = ReplayWindow::default();
        self.replay_floor = 0;
    }

    /// Returns the low bits of the highest received counter, and a bitmap of the 32 before it.
    pub(crate) fn acks(&self) -> (u16, u32) {
        match self.replay_window.next().checked_sub(1) {
            None => (0, 0),
            Some(highest) => {
                let received = |i: u64| {
                    highest
                        .checked_sub(1 + i)
                        .is_some_and(|n| n >= self.replay_floor && !self.replay_window.is_new(n))
                };
                (
                    highest as u16,
                    (0..32)
                        .filter(|i| received(*i))
                        .fold(0, |bits, i| bits | 1 << i),
                )
            }
        }
    }
}
