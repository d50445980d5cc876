//! Sorts each member's addresses in snapshots, so that the one that this node has chosen comes first.

use crate::threads::shared::AddressOrders;
use peermon_model::{Record, Snapshot};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// The sorted records, cached because snapshots far outnumber changes.
#[derive(Default)]
pub(super) struct AddressSorter {
    orders: Arc<AddressOrders>,
    /// The number of times that `orders` has changed.
    version: u64,
    /// The generation of the snapshot that `replacements` are for.
    generation: Option<u64>,
    /// By the node's index.
    replacements: BTreeMap<usize, Replacement>,
}

struct Replacement {
    original: Arc<Record>,
    sorted: Arc<Record>,
}

impl AddressSorter {
    /// Sorts the addresses in a freshly refreshed snapshot.
    pub(super) fn apply(&mut self, snapshot: &mut Snapshot, orders: &Arc<AddressOrders>) {
        if !Arc::ptr_eq(&self.orders, orders) {
            *self = AddressSorter {
                orders: Arc::clone(orders),
                version: self.version + 1,
                ..AddressSorter::default()
            };
        }
        if self.generation.replace(snapshot.generation) != Some(snapshot.generation) {
            self.update(snapshot);
        }
        if self.replacements.is_empty() {
            return;
        }

        for (index, replacement) in &self.replacements {
            snapshot.nodes[*index].record = Arc::clone(&replacement.sorted);
        }
        // A different generation invalidates the frontends' caches, and makes the node restore the
        // original records when it reuses this snapshot.
        let mut hasher = DefaultHasher::new();
        (snapshot.generation, self.version).hash(&mut hasher);
        snapshot.generation = hasher.finish();
    }

    fn update(&mut self, snapshot: &Snapshot) {
        let mut previous = std::mem::take(&mut self.replacements);
        for (index, node) in snapshot.nodes.iter().enumerate() {
            let original = &node.record;
            let Some(order) = self.orders.get(&original.id) else {
                continue;
            };
            let rank = |address: &_| {
                order
                    .iter()
                    .position(|known| known == address)
                    .unwrap_or(order.len())
            };
            if original.addresses.iter().map(rank).is_sorted() {
                continue;
            }

            let known = previous
                .remove(&index)
                .filter(|known| Arc::ptr_eq(&known.original, original));
            let replacement = known.unwrap_or_else(|| {
                let mut sorted = Record::clone(original);
                sorted.addresses.sort_by_key(rank);
                Replacement {
                    original: Arc::clone(original),
                    sorted: Arc::new(sorted),
                }
            });
            self.replacements.insert(index, replacement);
        }
    }
}
