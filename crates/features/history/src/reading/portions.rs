//! Divides a read into portions whose copies fit in memory.
//!
//! An evaluator streams its own store one series at a time, but must hold what the other stores have until it reaches
//! that series. For a week of 300 targets, that would be 200 MB.

use super::series::MINUTE;
use peermon_model::{SeriesKey, rendezvous};
use peermon_promql::Millis;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The copies of one portion, unless it has a single series. Portions are sized for half of this.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// The first portion has as many instances as give this much time together: 256 for a quarter of an hour.
const FIRST_SPAN: Millis = 256 * 15 * MINUTE;
/// The factor by which a portion that is too large shrinks, and the most by which the next one grows.
const FACTOR: usize = 4;
/// The shards of one instance. If even these do not fit, something else has taken the memory.
const SHARDS_MAX: u64 = 1024;

/// Some series of a read.
#[derive(Clone, Debug)]
pub(super) struct Portion {
    /// In ascending order.
    pub(super) instances: Vec<String>,
    pub(super) shard: Shard,
    /// The number of those instances of which other stores have series.
    copied: usize,
}

/// The series whose hash, divided by `count`, leaves `index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Shard {
    index: u64,
    count: u64,
}

/// What remains of a read.
pub(super) struct Portions {
    instances: VecDeque<String>,
    shards: Vec<Portion>,
    /// The number of instances with copies that the next portion gets.
    size: usize,
}

impl Portions {
    /// Begins a read of the sorted `instances`, whose samples cover `span`.
    pub(super) fn new(instances: Vec<String>, span: Millis) -> Portions {
        Portions {
            instances: instances.into(),
            shards: Vec::new(),
            size: (FIRST_SPAN / span.max(1)).max(1) as usize,
        }
    }

    /// Takes the next portion. `has_copies` tells the instances of which other stores have series.
    pub(super) fn take(&mut self, has_copies: impl Fn(&str) -> bool) -> Option<Portion> {
        if let Some(shard) = self.shards.pop() {
            return Some(shard);
        }
        let mut portion = Portion {
            instances: Vec::new(),
            shard: Shard::ALL,
            copied: 0,
        };
        while portion.copied < self.size
            && let Some(name) = self.instances.pop_front()
        {
            portion.copied += usize::from(has_copies(&name));
            portion.instances.push(name);
        }
        (!portion.instances.is_empty()).then_some(portion)
    }

    /// Sizes the next portion by the `bytes` that the copies of this one have taken.
    pub(super) fn handle_fetched(&mut self, portion: &Portion, bytes: usize) {
        if portion.shard == Shard::ALL {
            let fitting = portion.copied * (BYTES_MAX / 2) / bytes.max(1);
            self.size = fitting.clamp(1, FACTOR * self.size);
        }
    }

    /// Takes back a portion that is too large. Returns false if it cannot be divided.
    pub(super) fn divide(&mut self, portion: Portion) -> bool {
        let count = portion.shard.count;
        if portion.copied == 0 || count >= SHARDS_MAX {
            return false;
        }
        tracing::debug!(
            portion.copied,
            shards = count,
            "dividing a read whose copies do not fit in memory"
        );
        self.size = portion.copied.div_ceil(FACTOR);
        if portion.copied > 1 {
            for name in portion.instances.into_iter().rev() {
                self.instances.push_front(name);
            }
            return true;
        }
        // The shards that remain are of the same size, so they would not fit either.
        self.shards.push(portion);
        for large in std::mem::take(&mut self.shards) {
            self.shards.extend((0..FACTOR as u64).map(|part| Portion {
                shard: Shard {
                    index: large.shard.index + part * count,
                    count: count * FACTOR as u64,
                },
                ..large.clone()
            }));
        }
        true
    }
}

impl Portion {
    pub(super) fn contains(&self, key: &SeriesKey) -> bool {
        self.instances.binary_search(&key.target).is_ok() && self.shard.contains(key)
    }
}

impl Shard {
    pub(super) const ALL: Shard = Shard { index: 0, count: 1 };

    pub(super) fn contains(self, key: &SeriesKey) -> bool {
        self.count <= 1 || (rendezvous::hash(&key.to_string()) >> 16) % self.count == self.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_is_in_exactly_one_portion_that_fits() {
        const SERIES_BYTES: usize = 640_000;
        let sizes = [("a", 1), ("b", 200), ("c", 5), ("d", 9), ("own", 500)];
        let mut keys = Vec::new();
        for (name, count) in sizes {
            keys.extend((0..count).map(|index| SeriesKey::new(name, format!("m{index}"))));
        }

        let mut portions = Portions::new(sizes.map(|(name, _)| name.into()).into(), MINUTE);
        let mut read = Vec::new();
        while let Some(portion) = portions.take(|name| name != "own") {
            let series = keys.iter().filter(|key| portion.contains(key));
            let bytes = SERIES_BYTES * series.clone().filter(|key| key.target != "own").count();
            if bytes > BYTES_MAX {
                assert!(portions.divide(portion));
            } else {
                read.extend(series.cloned());
                portions.handle_fetched(&portion, bytes);
            }
        }
        read.sort();
        keys.sort();
        assert_eq!(read, keys);
    }
}
