//! The hash behind the IDs of alerts and messages.

/// Hashes strings with FNV-1a, which gives the same result in every build.
pub fn stable_hash<T: AsRef<str>>(parts: impl IntoIterator<Item = T>) -> u64 {
    parts.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, part| {
        let bytes = part.as_ref().bytes().chain([0xff]);
        bytes.fold(hash, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    })
}
