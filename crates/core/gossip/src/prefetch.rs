//! Software prefetching. A large member table exceeds the CPU caches, and one packet accesses about
//! a hundred scattered entries.

use std::hint::black_box;

/// Loads `values` into the CPU cache.
///
/// The loads are independent, so their cache misses overlap instead of stalling one after another.
pub(crate) fn prefetch(values: impl Iterator<Item = impl Into<u64>>) {
    black_box(values.fold(0, |sum, value| sum ^ value.into()));
}
