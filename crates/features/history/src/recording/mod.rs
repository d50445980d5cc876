//! Writes what this node measures to its store.

pub(crate) mod evictions;
pub(crate) mod gaps;
pub(crate) mod holdings;
pub(crate) mod label_index;
mod noted;
pub(crate) mod recorder;
pub(crate) mod renames;
pub(crate) mod resumed;
pub(crate) mod targets;
mod thinning;
mod urgency;
