//! Divides a read into portions whose copies fit in memory.
//!
//! An evaluator reads its own store one series at a time. What it fetches from other stores (the *copies*) must stay
//! in memory until the local read reaches the same series and the two can be merged. Fetching all copies at once
//! would take 200 MB for a week of 300 targets.

use crate::reading::types::time::MINUTE;
use peermon_api::archive::Shard;
use peermon_model::SeriesKey;
use peermon_promql::Millis;
use std::collections::VecDeque;

/// The most memory that the series fetched from other nodes for one portion may take. A portion with a single series
/// is exempt. [`Portions::handle_fetched`] sizes portions to take about half of this limit.
pub(crate) const BYTES_MAX: usize = 8 << 20;
/// How many bytes one portion should fetch from the external store. Large portions are better, because each request
/// to that store has a high fixed cost, but a request for about twice this size would be refused as too large.
const ARCHIVE_BYTES: usize = 10 << 20;
/// If the remaining portions of a read are expected to fetch more bytes than this from the external store, a read
/// that allows summaries switches from samples to summaries. This is about 100 million samples, as many as that store
/// can send within the time limit of a query.
const ARCHIVE_TOTAL_BYTES_MAX: usize = 1600 << 20;
/// Sets the size of a read's first portion: the number of instances is this value divided by the length of the read's
/// time range. That gives 256 instances for a range of 15 minutes, and 64 for an hour.
const FIRST_SPAN: Millis = 256 * 15 * MINUTE;
/// If a portion does not fit in memory, its size is divided by this factor. If it fits, the size of the next portion
/// is multiplied by at most this factor.
const FACTOR: usize = 4;
/// The most shards into which the series of one instance are divided. If even so small a shard does not fit, the
/// memory is probably in use by other work, so the read fails instead of dividing further.
const SHARDS_MAX: u64 = 1024;

/// The series that are fetched together: those of several instances, or one shard of the series of one instance.
#[derive(Clone, Debug)]
pub(crate) struct Portion {
    /// The instances to read, in ascending order.
    pub(crate) instances: Vec<String>,
    pub(crate) shard: Shard,
    /// Whether the external store should send summaries in place of samples.
    pub(crate) is_summarised: bool,
    /// How many of `instances` have series that must be copied from other stores. Only those count towards the
    /// portion's size.
    copied: usize,
}

/// How many bytes of memory the series fetched for one portion take, by where they came from.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fetched {
    pub(crate) from_nodes: usize,
    pub(crate) from_archive: usize,
}

/// What to do if the series fetched from other stores for a single instance do not fit in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overflow {
    /// Divide the series of the instance into shards, and read one shard at a time.
    Shard,
    /// Ask the external store for summaries instead of samples. With this variant, a read also switches to summaries
    /// if its remaining instances together are expected to exceed [`ARCHIVE_TOTAL_BYTES_MAX`].
    Summarise,
    /// Fail, so that the caller reads a shorter period.
    Fail,
}

/// The portions of a read that have not been fetched yet.
#[derive(Clone)]
pub(crate) struct Portions {
    instances: VecDeque<String>,
    shards: Vec<Portion>,
    /// The most instances that the next portion may have, counting only those that have series in other stores.
    size: usize,
    overflow: Overflow,
    is_summarised: bool,
}

impl Portions {
    /// Plans a read of `instances`, which must be sorted. `span` is the length of the time range to read: the longer
    /// it is, the fewer instances the first portion gets.
    pub(crate) fn new(instances: Vec<String>, span: Millis, overflow: Overflow) -> Portions {
        Portions {
            instances: instances.into(),
            shards: Vec::new(),
            size: (FIRST_SPAN / span.max(1)).max(1) as usize,
            overflow,
            is_summarised: false,
        }
    }

    /// Removes the next portion to read from the queue and returns it, or `None` if the queue is empty. `has_copies`
    /// returns whether other stores have series of an instance. Only such instances count towards the limit
    /// `self.size`, because the others need nothing fetched.
    pub(crate) fn take(&mut self, has_copies: impl Fn(&str) -> bool) -> Option<Portion> {
        if let Some(shard) = self.shards.pop() {
            return Some(shard);
        }
        let mut portion = Portion {
            instances: Vec::new(),
            shard: Shard::ALL,
            is_summarised: self.is_summarised,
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

    /// Adjusts the size of the next portion, given that the series fetched for `portion` took `bytes` of memory.
    pub(crate) fn handle_fetched(&mut self, portion: &Portion, bytes: Fetched) {
        if portion.shard != Shard::ALL {
            return;
        }
        let from_nodes = portion.copied * (BYTES_MAX / 2) / bytes.from_nodes.max(1);
        let from_archive = portion.copied * ARCHIVE_BYTES / bytes.from_archive.max(1);
        self.size = from_nodes.min(from_archive).clamp(1, FACTOR * self.size);

        let remaining = bytes.from_archive / portion.instances.len() * self.instances.len();
        if self.overflow == Overflow::Summarise && remaining > ARCHIVE_TOTAL_BYTES_MAX {
            self.summarise();
        }
    }

    /// Returns an unfinished `portion` to the queue, so that [`Portions::take`] hands out its series next.
    pub(crate) fn put_back(&mut self, portion: Portion) {
        if portion.shard != Shard::ALL {
            self.shards.push(portion);
            return;
        }
        for name in portion.instances.into_iter().rev() {
            self.instances.push_front(name);
        }
    }

    /// Returns a `portion` that did not fit in memory to the queue, to be retried with fewer instances, in shards or
    /// as summaries. Returns false if none of these is possible.
    pub(crate) fn divide(&mut self, portion: Portion) -> bool {
        tracing::debug!(
            portion.copied,
            shards = portion.shard.count,
            "the copies of a read do not fit in memory"
        );
        self.size = portion.copied.div_ceil(FACTOR).max(1);
        let is_smaller = match (portion.copied, self.overflow) {
            (2.., _) => true,
            (1, Overflow::Summarise) => {
                self.summarise();
                true
            }
            (1, Overflow::Shard) if portion.shard.count < SHARDS_MAX => {
                self.split_shards(portion);
                return true;
            }
            _ => false,
        };
        self.put_back(portion);
        is_smaller
    }

    fn summarise(&mut self) {
        tracing::debug!("reading summaries, because the external store has too many samples");
        self.is_summarised = true;
        self.overflow = Overflow::Shard;
    }

    fn split_shards(&mut self, portion: Portion) {
        let count = portion.shard.count;
        // Split not only `portion`, which did not fit in memory, but also the shards still waiting in `self.shards`.
        // They are about as large as `portion`, so they would probably not fit either.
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
    }
}

impl Portion {
    pub(crate) fn contains(&self, key: &SeriesKey) -> bool {
        self.instances.binary_search(&key.target).is_ok() && self.shard.contains(key)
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

        let mut portions = Portions::new(
            sizes.map(|(name, _)| name.into()).into(),
            MINUTE,
            Overflow::Shard,
        );
        let mut read = Vec::new();
        while let Some(portion) = portions.take(|name| name != "own") {
            let series = keys.iter().filter(|key| portion.contains(key));
            let bytes = SERIES_BYTES * series.clone().filter(|key| key.target != "own").count();
            if bytes > BYTES_MAX {
                assert!(portions.divide(portion));
            } else {
                read.extend(series.cloned());
                portions.handle_fetched(
                    &portion,
                    Fetched {
                        from_nodes: bytes,
                        from_archive: 0,
                    },
                );
            }
        }
        read.sort();
        keys.sort();
        assert_eq!(read, keys);
    }

    #[test]
    fn summaries_are_read_only_if_allowed_and_needed() {
        for (overflow, from_archive, expected) in [
            (Overflow::Summarise, 1 << 20, false),
            (Overflow::Summarise, 8 << 20, true),
            (Overflow::Shard, 8 << 20, false),
        ] {
            let names = (0..800).map(|index| format!("{index:03}")).collect();
            let mut portions = Portions::new(names, FIRST_SPAN, overflow);
            let first = portions.take(|_| true).expect("an instance remains");
            portions.handle_fetched(
                &first,
                Fetched {
                    from_nodes: 0,
                    from_archive,
                },
            );
            assert_eq!(
                portions
                    .take(|_| true)
                    .expect("an instance remains")
                    .is_summarised,
                expected
            );
        }
    }

    #[test]
    fn portion_that_cannot_be_divided_remains_to_be_read() {
        let mut portions = Portions::new(vec!["a".into(), "b".into()], FIRST_SPAN, Overflow::Fail);
        portions.take(|_| true);
        let second = portions.take(|_| true).expect("an instance remains");
        assert!(!portions.divide(second));
        assert_eq!(portions.instances, ["b"]);
    }
}
