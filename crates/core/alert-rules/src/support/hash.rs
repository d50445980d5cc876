//! The hash behind the IDs of alerts and messages.

use fnv::FnvHasher;
use std::hash::Hasher;

/// Hashes strings with FNV-1a, which gives the same result in every build.
pub fn stable_hash<T: AsRef<str>>(parts: impl IntoIterator<Item = T>) -> u64 {
    let mut hasher = FnvHasher::default();
    for part in parts {
        hasher.write(part.as_ref().as_bytes());
        // End each part with a byte that never occurs in UTF-8, so that `["ab", "c"]` and `["a", "bc"]` hash
        // differently.
        hasher.write_u8(0xff);
    }
    hasher.finish()
}
