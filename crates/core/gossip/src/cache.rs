//! The table of a large cluster is larger than a processor's caches, and each packet touches it in a hundred places.

use std::hint::black_box;

/// Reads what is about to be used. The processor waits for all of it side by side, where the code that uses it would wait for one after
/// another.
pub(crate) fn fetch(values: impl Iterator<Item = impl Into<u64>>) {
    black_box(values.fold(0, |sum, value| sum ^ value.into()));
}
