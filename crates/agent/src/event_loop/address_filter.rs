//! Removes addresses that several live nodes advertise from snapshots, and so from all frontends.
//! Also hides the old entry of a reinstalled machine.

use peermon_model::{MemberState, Record, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

/// Hides shared addresses. Results are cached, because snapshots far outnumber record changes.
#[derive(Debug, Default)]
pub(super) struct AddressFilter {
    /// Snapshot generation that `duplicates` was computed for.
    generation: u64,
    /// Addresses that appear in several records, with the indices of those nodes.
    duplicates: BTreeMap<SocketAddr, BTreeSet<usize>>,
    /// The duplicates that belong to several live nodes.
    shared: BTreeSet<SocketAddr>,
    /// Records without the `shared` addresses, by node index.
    replacements: Vec<(usize, Arc<Record>)>,
}

impl AddressFilter {
    /// Filters a freshly refreshed snapshot. A node that has only shared addresses keeps them.
    pub(super) fn apply(&mut self, snapshot: &mut Snapshot) {
        if self.generation != snapshot.generation {
            *self = AddressFilter {
                generation: snapshot.generation,
                duplicates: find_duplicates(snapshot),
                ..AddressFilter::default()
            };
        }

        for owners in self.duplicates.values() {
            hide_replaced(snapshot, owners);
        }

        // The address of a node that is down may have been reassigned, so it is not a conflict.
        let is_live = |index: &&usize| {
            !matches!(
                snapshot.nodes[**index].state,
                MemberState::Down | MemberState::Left
            )
        };
        let shared = self
            .duplicates
            .iter()
            .filter(|(_, nodes)| nodes.iter().filter(is_live).count() > 1)
            .map(|(address, _)| *address)
            .collect();
        if self.shared != shared {
            self.replacements = records_without(snapshot, &shared);
            self.shared = shared;
        }
        if self.replacements.is_empty() {
            return;
        }

        for (index, record) in &self.replacements {
            snapshot.nodes[*index].record = Arc::clone(record);
        }

        // A different generation invalidates the frontends' caches, and makes the node restore the
        // original records when it reuses this snapshot.
        let mut hasher = DefaultHasher::new();
        (snapshot.generation, &self.shared).hash(&mut hasher);
        snapshot.generation = hasher.finish();
    }
}

/// Among the owners of one address, hides dead nodes that have the name of a live one.
fn hide_replaced(snapshot: &mut Snapshot, owners: &BTreeSet<usize>) {
    let (dead, live): (Vec<usize>, Vec<usize>) = owners.iter().partition(|index| {
        matches!(
            snapshot.nodes[**index].state,
            MemberState::Down | MemberState::Left
        )
    });
    let name = |index: usize| &snapshot.nodes[index].record.name;
    let live: BTreeSet<_> = live.into_iter().map(name).collect();
    let replaced: Vec<_> = dead
        .into_iter()
        .filter(|index| live.contains(name(*index)))
        .collect();
    for index in replaced {
        snapshot.nodes[index].hidden = true;
    }
}

fn find_duplicates(snapshot: &Snapshot) -> BTreeMap<SocketAddr, BTreeSet<usize>> {
    let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
    for (index, node) in snapshot.nodes.iter().enumerate() {
        for address in &node.record.addresses {
            owners.entry(*address).or_default().insert(index);
        }
    }
    owners.retain(|_, nodes| nodes.len() > 1);
    owners
}

fn records_without(
    snapshot: &Snapshot,
    shared: &BTreeSet<SocketAddr>,
) -> Vec<(usize, Arc<Record>)> {
    let mut records = Vec::new();
    for (index, node) in snapshot.nodes.iter().enumerate() {
        let mut addresses = node.record.addresses.clone();
        addresses.retain(|address| !shared.contains(address));
        if !addresses.is_empty() && addresses != node.record.addresses {
            let record = Record {
                addresses,
                ..Record::clone(&node.record)
            };
            records.push((index, Arc::new(record)));
        }
    }
    records
}
