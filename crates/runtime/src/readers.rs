//! Tells which nodes can read the secrets of a setting, so that duties go only to those.
//!
//! A node advertises what it cannot read, which for most is nothing.

use peermon_model::{Extension, NodeEntry, NodeId, rendezvous};
use peermon_settings::secrets::{Audience, Lock};
use std::collections::BTreeSet;

/// The entries of [`Extension::MISSING_KEYS`], which must leave room in the record.
const ADVERTISED_MAX: usize = 16;

/// The nodes that have one data key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Readers {
    /// The key, and the nodes that may have it.
    pub lock: Lock,
    /// Whether this node has it.
    pub includes_local: bool,
}

impl Readers {
    /// Returns whether `node` has the key. `me` is the local node.
    pub fn includes(&self, node: &NodeEntry, me: NodeId) -> bool {
        if node.record.id == me {
            return self.includes_local;
        }
        let missing = node.record.extensions.get(&Extension::MISSING_KEYS);
        missing.is_none_or(|missing| {
            let (entries, _) = missing.as_chunks();
            !entries.contains(&self.audience_entry()) && !entries.contains(&self.key_entry())
        })
    }

    /// Returns this node's [`Extension::MISSING_KEYS`], given all keys that the settings use.
    ///
    /// One entry stands for a whole audience if the node has none of its keys, or lacks too many to list.
    pub fn advertisement(all: &[Readers]) -> Option<Vec<u8>> {
        let (held, missing): (Vec<_>, Vec<_>) = all.iter().partition(|one| one.includes_local);
        let partly_held = BTreeSet::from_iter(held.iter().map(|one| one.lock.audience));
        let entries = BTreeSet::from_iter(missing.iter().map(|one| {
            if partly_held.contains(&one.lock.audience) && missing.len() <= ADVERTISED_MAX {
                one.key_entry()
            } else {
                one.audience_entry()
            }
        }));
        (!entries.is_empty()).then(|| entries.into_iter().flatten().collect())
    }

    fn audience_entry(&self) -> [u8; 4] {
        entry(match self.lock.audience {
            Audience::All => "all",
            Audience::StayOn => "stay-on",
        })
    }

    fn key_entry(&self) -> [u8; 4] {
        entry(&self.lock.key)
    }
}

fn entry(text: &str) -> [u8; 4] {
    (rendezvous::hash(text) as u32).to_le_bytes()
}
