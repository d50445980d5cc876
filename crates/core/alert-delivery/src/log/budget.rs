//! The memory of the log, and each origin's and producer's share of it.

use super::episode::Episode;
use peermon_model::memory::{Ledger, Pool, Reservation};
use peermon_model::{NodeId, Principal};
use std::collections::BTreeMap;

/// A record takes about this many times its encoded size in memory.
const MEMORY_FACTOR: usize = 2;
/// A [`Share`] is small if it uses at most `1 / SMALL_SHARE` of the memory for episodes ([`Budget::soft_limit`]). A
/// small share may still grow after that memory is used up.
const SMALL_SHARE: usize = 16;

/// Who an episode is charged to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Share {
    /// A producer on this node, or `None` for the host.
    Own(Option<Principal>),
    /// The alerts about another node's host metrics.
    PeerHost(NodeId),
    /// All producers on another node. They have one share, because a peer could invent any number of producers.
    Peer(NodeId),
}

impl Share {
    pub(super) fn of(episode: &Episode, me: NodeId) -> Share {
        match (episode.id.origin, &episode.alert.producer) {
            (origin, producer) if origin == me => Share::Own(producer.clone()),
            (origin, None) => Share::PeerHost(origin),
            (origin, Some(_)) => Share::Peer(origin),
        }
    }
}

/// Tracks the log's memory use against its limit. All sizes are in encoded bytes.
#[derive(Debug)]
pub(super) struct Budget {
    memory: Reservation,
    limit: usize,
    total: usize,
    /// The bytes of `total` that episodes use.
    episodes: usize,
    /// The bytes of `episodes` that each share uses.
    shares: BTreeMap<Share, usize>,
}

impl Budget {
    pub(super) fn new(ledger: &Ledger) -> Budget {
        let mut budget = Budget {
            memory: ledger.reservation(Pool::Episodes, Principal::Daemon),
            limit: 0,
            total: 0,
            episodes: 0,
            shares: BTreeMap::new(),
        };
        budget.update();
        budget
    }

    /// Reports the log's memory use to the ledger, and reads the current limit.
    pub(super) fn update(&mut self) {
        self.memory.set(self.total * MEMORY_FACTOR);
        self.limit = self.memory.limit() / MEMORY_FACTOR;
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// Updates the counts of used memory after a record's size has changed from `removed` to `added` bytes. `share` is
    /// the share to charge if the record is an episode, and `None` for other records.
    pub(super) fn change(&mut self, share: Option<Share>, removed: usize, added: usize) {
        self.total = self.total + added - removed;
        if let Some(share) = share {
            self.episodes = self.episodes + added - removed;
            match self.used_by(&share) + added - removed {
                0 => self.shares.remove(&share),
                item => self.shares.insert(share, item),
            };
        }
    }

    /// Returns whether `bytes` more fit within the log's total limit, regardless of shares.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.total + bytes <= self.limit
    }

    /// Returns whether `bytes` more fit if the memory already in use is counted twice, which roughly means that the log
    /// is under half full. This stricter test is for records from nodes that are not senders, so that they cannot fill
    /// the log.
    pub(super) fn has_spare_room(&self, bytes: usize) -> bool {
        self.has_room(self.total + bytes)
    }

    /// Returns whether `share` may grow by `bytes`. The share of this node's host alerts always may. Any other share
    /// may grow if all episodes stay within the soft limit, of which one peer gets at most half; if the share is small
    /// and the log has room; or if it stays within the part that the ledger guarantees to each share.
    pub(super) fn admits(&self, share: &Share, bytes: usize) -> bool {
        let is_small = self.used_by(share) + bytes <= self.soft_limit() / SMALL_SHARE;
        let of_peer = match *share {
            Share::Own(_) => 0,
            Share::PeerHost(node) | Share::Peer(node) => {
                self.used_by(&Share::PeerHost(node)) + self.used_by(&Share::Peer(node)) + bytes
            }
        };
        *share == Share::Own(None)
            || (self.episodes + bytes <= self.soft_limit() && of_peer <= self.soft_limit() / 2)
            || (is_small && self.has_room(bytes))
            || (self.used_by(share) + bytes) * MEMORY_FACTOR
                <= self.memory.guaranteed_part(self.shares.len())
    }

    /// Returns whether `share` is crowding out other shares: the memory for episodes is nearly full, and `share` uses
    /// more than `1 / SMALL_SHARE` of it. Its oldest ended episodes should then be dropped.
    pub(super) fn is_crowding(&self, share: &Share) -> bool {
        let soft_limit = self.soft_limit();
        self.episodes > soft_limit - soft_limit / SMALL_SHARE
            && self.used_by(share) > soft_limit / SMALL_SHARE
    }

    pub(super) fn note_refusal(&self, share: &Share) {
        let principal = match share {
            Share::Own(producer) => producer.clone().unwrap_or(Principal::Host),
            Share::PeerHost(_) | Share::Peer(_) => Principal::Daemon,
        };
        self.memory.note_refusal(&principal);
    }

    /// Returns the limit for episodes, which leaves a third of the memory for entries and small shares.
    fn soft_limit(&self) -> usize {
        self.limit / 3 * 2
    }

    fn used_by(&self, share: &Share) -> usize {
        self.shares.get(share).copied().unwrap_or(0)
    }
}
