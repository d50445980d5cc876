//! A constant number of nodes, some of which are replaced.

use peermon_model::NodeId;
use peermon_sim::Rng;
use peermon_trust::NodeKey;

/// The probability that a node is replaced on a given day: about two a week.
const REPLACEMENT_PROBABILITY: f64 = 0.3;

pub(super) struct Fleet {
    pub(super) members: Vec<Member>,
    /// The number of names that have been used.
    names: usize,
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) key: NodeKey,
}

pub(super) struct Replacement {
    /// The position of the new node in [`Fleet::members`].
    pub(super) index: usize,
    pub(super) old: Member,
    pub(super) removal: Removal,
}

/// What the administrator does about a node that is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// Nothing, because the new node has its name.
    Reinstalled,
    Forgotten,
    Revoked,
}

impl Fleet {
    pub(super) fn new(rng: &mut Rng, size: usize) -> Fleet {
        let members = (0..size).map(|number| Member::new(rng, name(number)));
        Fleet {
            members: members.collect(),
            names: size,
        }
    }

    /// Advances by one day, on which a node may be replaced.
    pub(super) fn pass_day(&mut self, rng: &mut Rng) -> Option<Replacement> {
        if !rng.random_bool(REPLACEMENT_PROBABILITY) {
            return None;
        }
        let index = rng.below(self.members.len());
        let removal = [Removal::Reinstalled, Removal::Forgotten, Removal::Revoked][rng.below(3)];

        let mut new_name = self.members[index].name.clone();
        if removal != Removal::Reinstalled {
            new_name = name(self.names);
            self.names += 1;
        }
        let old = std::mem::replace(&mut self.members[index], Member::new(rng, new_name));
        Some(Replacement {
            index,
            old,
            removal,
        })
    }
}

impl Member {
    fn new(rng: &mut Rng, name: String) -> Member {
        let key = NodeKey::from_seed(&random_bytes(rng));
        Member { name, key }
    }

    pub(super) fn id(&self) -> NodeId {
        self.key.id()
    }
}

pub(super) fn random_bytes(rng: &mut Rng) -> [u8; 32] {
    std::array::from_fn(|_| rng.next_u64() as u8)
}

/// All names have the same length, so that later ones take no more space.
fn name(number: usize) -> String {
    format!("node{number:04}")
}
