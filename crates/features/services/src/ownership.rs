//! Decides whose instances make up a service.
//!
//! A node refuses an instance under another owner's name. It cannot know of one that is being
//! registered at the same time, or beyond a partition, so every reader applies the same rule.

use crate::api::ServiceRecord;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What an instance or a reservation says about the owner of its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    pub(crate) name: &'a str,
    pub(crate) owner: &'a str,
    pub(crate) by_admin: bool,
    pub(crate) since: Option<Timestamp>,
}

impl<'a> Claim<'a> {
    pub(crate) fn of(record: &'a ServiceRecord) -> Claim<'a> {
        Claim {
            name: &record.name,
            owner: &record.owner,
            by_admin: record.by_admin,
            since: record.owned_since,
        }
    }

    /// All admins count as one owner.
    pub(crate) fn has_same_owner(self, other: Claim<'_>) -> bool {
        self.owner == other.owner || (self.by_admin && other.by_admin)
    }

    /// Admins come first, so that a user cannot keep a name from them by taking it early.
    fn rank(self) -> (bool, Timestamp, &'a str) {
        let since = self.since.unwrap_or(Timestamp(i64::MAX));
        (!self.by_admin, since, self.owner)
    }
}

/// Keeps a name for its owner while that has no instance. See the fields of [`ServiceRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub(crate) name: String,
    pub(crate) owner: String,
    pub(crate) by_admin: bool,
    pub(crate) since: Option<Timestamp>,
    pub(crate) until: Timestamp,
}

impl Reservation {
    pub(crate) fn claim(&self) -> Claim<'_> {
        Claim {
            name: &self.name,
            owner: &self.owner,
            by_admin: self.by_admin,
            since: self.since,
        }
    }

    /// Returns whether it reserves `name` for `owner`. `None` stands for any owner.
    pub(crate) fn is(&self, name: &str, owner: Option<&str>) -> bool {
        self.name == name && owner.is_none_or(|owner| self.owner == owner)
    }
}

/// The instances and reservations of one or more nodes.
#[derive(Debug, Default)]
pub(crate) struct Published {
    pub(crate) instances: Vec<ServiceRecord>,
    pub(crate) reservations: Vec<Reservation>,
}

impl Published {
    pub(crate) fn claims(&self, now: Timestamp) -> impl Iterator<Item = Claim<'_>> {
        let reservations = self.reservations.iter().filter(move |one| now < one.until);
        let instances = self.instances.iter().map(Claim::of);
        instances.chain(reservations.map(Reservation::claim))
    }
}

/// The best claim to each name.
pub(crate) struct Owners<'a>(BTreeMap<&'a str, Claim<'a>>);

impl<'a> Owners<'a> {
    pub(crate) fn new(claims: impl IntoIterator<Item = Claim<'a>>) -> Owners<'a> {
        let mut owners = BTreeMap::new();
        for claim in claims {
            let best = owners.entry(claim.name).or_insert(claim);
            if claim.rank() < best.rank() {
                *best = claim;
            }
        }
        Owners(owners)
    }

    /// Returns the claim by which `name` belongs to its owner.
    pub(crate) fn get(&self, name: &str) -> Option<Claim<'a>> {
        self.0.get(name).copied()
    }

    /// Returns whether an instance is one of its name's owner.
    pub(crate) fn admits(&self, record: &ServiceRecord) -> bool {
        self.get(&record.name)
            .is_none_or(|best| best.has_same_owner(Claim::of(record)))
    }
}
