//! Decides whose instances make up a service.
//!
//! A node refuses an instance under another owner's name. It cannot know of one that is being
//! registered at the same time, or beyond a partition, so every reader applies the same rule.

use crate::api::ServiceRecord;
use peermon_model::Timestamp;
use std::collections::BTreeMap;

/// The instance with the best claim to each name.
pub(crate) struct Owners<'a>(BTreeMap<&'a str, &'a ServiceRecord>);

impl<'a> Owners<'a> {
    pub(crate) fn new(records: impl IntoIterator<Item = &'a ServiceRecord>) -> Owners<'a> {
        let mut owners = BTreeMap::new();
        for record in records {
            let best = owners.entry(&*record.name).or_insert(record);
            if rank(record) < rank(best) {
                *best = record;
            }
        }
        Owners(owners)
    }

    /// Returns the instance by which `name` belongs to its owner.
    pub(crate) fn get(&self, name: &str) -> Option<&'a ServiceRecord> {
        self.0.get(name).copied()
    }

    /// Returns whether an instance is one of its name's owner. All admins count as one owner.
    pub(crate) fn admits(&self, record: &ServiceRecord) -> bool {
        self.get(&record.name)
            .is_none_or(|best| best.owner == record.owner || (best.by_admin && record.by_admin))
    }
}

/// Admins come first, so that a user cannot keep a name that was free while their service restarted.
fn rank(record: &ServiceRecord) -> (bool, Timestamp, &str) {
    let since = record.owned_since.unwrap_or(Timestamp(i64::MAX));
    (!record.by_admin, since, &record.owner)
}
