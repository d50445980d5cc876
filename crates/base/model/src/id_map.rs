//! A map in which consecutive series IDs are neighbours in memory.
//!
//! A producer usually publishes its series in the order in which it registered them. With an
//! ordinary hash function, each sample of a large scrape would cause a CPU cache miss.

use crate::SeriesId;
use std::hash::{BuildHasherDefault, Hasher};

/// 2^64 divided by the golden ratio, which spreads consecutive numbers evenly.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// IDs that stay together. `HashMap` examines this many buckets at once.
const RUN_LENGTH: u64 = 16;
/// The bits by which `HashMap` tells apart the keys in those buckets.
const TAG_MASK: u64 = 0x7f << 57;

/// A hash table with series IDs as its keys.
#[expect(
    clippy::disallowed_types,
    reason = "its order is the same in every run"
)]
pub type IdMap<V> = std::collections::HashMap<SeriesId, V, BuildHasherDefault<IdHasher>>;

/// Hashes a [`SeriesId`], and nothing else. It needs no random key, because the bus chooses the IDs.
#[derive(Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a series ID is hashed as one integer");
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.0 = id;
    }

    #[inline]
    fn finish(&self) -> u64 {
        let id = self.0;
        let run = (id / RUN_LENGTH).wrapping_mul(MULTIPLIER) >> 32;
        let bucket = run * RUN_LENGTH + id % RUN_LENGTH;
        let tag = id.wrapping_mul(MULTIPLIER) & TAG_MASK;
        tag | bucket
    }
}
