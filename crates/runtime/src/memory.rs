//! One memory budget for all queries and subscriptions.
//!
//! An owner may hold at most as much as it leaves free. One owner can therefore take half of the
//! budget, a second one half of the rest, and so on, and none can lock out another. This is the
//! dynamic threshold of Choudhury and Hahne (1998), which switches use for their packet buffers.

use parking_lot::Mutex;
use peermon_api::{Error, Identity};
use peermon_model::{NodeId, units};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

/// A quarter of the packaged unit's `MemoryMax`.
const BYTES_MAX: usize = 64 << 20;
/// A peer can invent users, so all of its users together may hold three times what they leave free.
const PEER_FACTOR: usize = 3;

/// Whom a [`Reservation`] counts against.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Owner {
    /// The member that asks, or `None` for a client of this node.
    pub peer: Option<NodeId>,
    /// The client's identity, or an empty string for the member itself.
    pub user: String,
}

impl From<&Identity> for Owner {
    fn from(identity: &Identity) -> Owner {
        match identity {
            Identity::Peer(id) => Owner {
                peer: Some(*id),
                user: String::new(),
            },
            client => Owner {
                peer: None,
                user: client.to_string(),
            },
        }
    }
}

/// The memory that a daemon may use on behalf of clients and peers. Clones share one budget.
#[derive(Clone, Debug, Default)]
pub struct MemoryBudget(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    used: usize,
    owners: HashMap<Owner, usize>,
    peers: HashMap<NodeId, usize>,
    refused: u64,
}

impl MemoryBudget {
    /// Returns an empty reservation.
    pub fn reservation(&self, owner: Owner) -> Reservation {
        Reservation {
            budget: self.clone(),
            owner,
            bytes: 0,
        }
    }

    /// Returns the bytes of all reservations.
    pub fn used(&self) -> usize {
        self.0.lock().used
    }

    /// Returns how often a reservation could not grow.
    pub fn refused(&self) -> u64 {
        self.0.lock().refused
    }
}

/// A part of a [`MemoryBudget`]. Keep it next to the data that it accounts for, because dropping it
/// returns the bytes.
#[derive(Debug)]
pub struct Reservation {
    budget: MemoryBudget,
    owner: Owner,
    bytes: usize,
}

impl Reservation {
    /// Adds `bytes`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] and changes nothing if the owner would exceed its share.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Error> {
        let mut ledger = self.budget.0.lock();
        if !ledger.has_room(&self.owner, bytes) {
            ledger.refused += 1;
            let held = ledger.owners.get(&self.owner).copied().unwrap_or(0);
            let share = (BYTES_MAX - ledger.used + held) / 2;
            return Err(Error::TooMany(format!(
                "your queries and subscriptions need more than their memory limit of {}; select \
                 fewer series or nodes, a shorter range or a longer step",
                units::bytes(share as f64)
            )));
        }
        ledger.update(&self.owner, |held| held + bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Returns up to `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        if bytes > 0 {
            let mut ledger = self.budget.0.lock();
            ledger.update(&self.owner, |held| held - bytes);
            self.bytes -= bytes;
        }
    }

    /// Grows or shrinks to `bytes`.
    ///
    /// # Errors
    ///
    /// See [`Reservation::grow`].
    pub fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > self.bytes {
            return self.grow(bytes - self.bytes);
        }
        self.shrink(self.bytes - bytes);
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}

impl Ledger {
    fn has_room(&self, owner: &Owner, bytes: usize) -> bool {
        let Some(free) = (BYTES_MAX - self.used).checked_sub(bytes) else {
            return false;
        };
        let by_owner = self.owners.get(owner).copied().unwrap_or(0);
        let by_peer = owner.peer.and_then(|peer| self.peers.get(&peer));
        by_owner + bytes <= free && by_peer.is_none_or(|held| held + bytes <= free * PEER_FACTOR)
    }

    fn update(&mut self, owner: &Owner, change: impl Fn(usize) -> usize) {
        self.used = change(self.used);
        update_entry(&mut self.owners, owner, &change);
        if let Some(peer) = &owner.peer {
            update_entry(&mut self.peers, peer, &change);
        }
    }
}

/// Changes the bytes of `key`. Keys without any have no entry.
fn update_entry<K: Clone + Eq + Hash>(
    map: &mut HashMap<K, usize>,
    key: &K,
    change: impl Fn(usize) -> usize,
) {
    let (key, held) = map.remove_entry(key).unwrap_or_else(|| (key.clone(), 0));
    if let held @ 1.. = change(held) {
        map.insert(key, held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn exhaust(budget: &MemoryBudget, peer: Option<NodeId>, user: &str) -> Reservation {
        let user = user.into();
        let mut reservation = budget.reservation(Owner { peer, user });
        while reservation.grow(MIB).is_ok() {}
        reservation
    }

    #[test]
    fn each_owner_leaves_room_for_the_next() {
        let budget = MemoryBudget::default();
        let held = ["a", "a", "b", "c"].map(|user| exhaust(&budget, None, user));
        assert_eq!(held.each_ref().map(|r| r.bytes / MIB), [32, 0, 16, 8]);
        assert_eq!(budget.refused(), 4);

        drop(held);
        assert_eq!(budget.used(), 0);
        assert!(budget.0.lock().owners.is_empty());
    }

    #[test]
    fn peer_cannot_take_everything_by_inventing_users() {
        let budget = MemoryBudget::default();
        let peer = Some(NodeId([1; 32]));
        let held = ["a", "b", "c"].map(|user| exhaust(&budget, peer, user));
        assert_eq!(held.each_ref().map(|r| r.bytes / MIB), [32, 16, 0]);
        assert_eq!(exhaust(&budget, None, "d").bytes, 8 * MIB);
    }
}
