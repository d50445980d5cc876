//! Adds administrators' drains to snapshots, in the form that a node uses to drain itself.
//!
//! A drain therefore takes effect even if the drained node is overloaded or never learns of it.

use peermon_admin::Drains;
use peermon_model::{Extension, Record, Snapshot};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// The records of drained nodes, cached until a record or a drain changes.
#[derive(Default)]
pub(super) struct DrainMarker {
    generation: u64,
    replacements: Vec<(usize, Arc<Record>)>,
}

impl DrainMarker {
    /// Marks the nodes in a freshly refreshed snapshot.
    pub(super) fn apply(&mut self, snapshot: &mut Snapshot, drains: &Drains) {
        if *drains == Drains::default() {
            return;
        }

        // A different generation invalidates the frontends' caches, and makes the node restore the
        // original records when it reuses this snapshot.
        let mut hasher = DefaultHasher::new();
        (snapshot.generation, drains).hash(&mut hasher);
        snapshot.generation = hasher.finish();

        if self.generation != snapshot.generation {
            self.generation = snapshot.generation;
            self.replacements.clear();
            let named = drains.by_name.iter();
            let named =
                named.map(|(name, reason)| (drains.refs.current_name(name, snapshot), reason));
            let named = std::collections::BTreeMap::from_iter(named);
            for (index, node) in snapshot.nodes.iter().enumerate() {
                let by_name = named.get(node.record.name.as_str()).copied();
                if let Some(reason) = by_name.or_else(|| drains.by_id.get(&node.record.id)) {
                    let mut record = Record::clone(&node.record);
                    record
                        .extensions
                        .insert(Extension::DRAINED, reason.clone().into_bytes());
                    self.replacements.push((index, Arc::new(record)));
                }
            }
        }

        for (index, record) in &self.replacements {
            snapshot.nodes[*index].record = Arc::clone(record);
        }
    }
}
