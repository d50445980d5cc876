//! Divides the capacity of an input between the producers of its series.

use super::Instance;
use peermon_model::Producer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The series of each producer and the capacity that they use.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    /// The host and the daemon are never evicted, so they have no share.
    by_producer: BTreeMap<Arc<str>, Share>,
    total: usize,
}

#[derive(Clone, Debug, Default)]
struct Share {
    instances: BTreeSet<Arc<Instance>>,
    weight: usize,
}

impl Shares {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn add(
        &mut self,
        producer: Option<&Producer>,
        instance: &Arc<Instance>,
        weight: usize,
    ) {
        self.total += weight;
        if let Some(name) = share_name(producer) {
            let share = self.by_producer.entry(Arc::clone(name)).or_default();
            share.instances.insert(Arc::clone(instance));
            share.weight += weight;
        }
    }

    pub(super) fn remove(
        &mut self,
        producer: Option<&Producer>,
        instance: &Instance,
        weight: usize,
    ) {
        self.total -= weight;
        if let Some(name) = share_name(producer)
            && let Some(share) = self.by_producer.get_mut(name)
        {
            share.instances.remove(instance);
            share.weight -= weight;
            if share.instances.is_empty() {
                self.by_producer.remove(name);
            }
        }
    }

    /// Returns a series of the largest share, unless the new series would make its producer's share
    /// at least as large.
    pub(super) fn victim(
        &self,
        producer: Option<&Producer>,
        weight: usize,
    ) -> Option<Arc<Instance>> {
        let wanted = share_name(producer).map_or(0, |name| {
            weight + self.by_producer.get(name).map_or(0, |share| share.weight)
        });
        let largest = self.by_producer.values().max_by_key(|share| share.weight)?;
        let victim = largest.instances.last().filter(|_| largest.weight > wanted);
        victim.cloned()
    }
}

/// Returns the name under which a producer shares a limit with others, or `None` for the host and
/// the daemon, which come first.
pub fn share_name(producer: Option<&Producer>) -> Option<&Arc<str>> {
    let producer = producer.filter(|producer| !producer.kind.is_built_in())?;
    Some(&producer.name)
}
