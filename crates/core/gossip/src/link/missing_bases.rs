//! Tracks rows that were dropped although their packet was acknowledged.
//!
//! The peer may use such a row as a delta base, so the handle's rows are rejected until a full row
//! arrives in a later packet. A new dictionary entry is not sufficient, because the peer repeats
//! entries until they are acknowledged, and the UNKNOWN report may have been lost.

use std::collections::BTreeMap;

/// Maps a peer's handle to the counter of the newest packet from which its row was dropped.
#[derive(Debug, Default)]
pub(crate) struct MissingBases(BTreeMap<u16, u64>);

impl MissingBases {
    /// Records that the row for `handle` in `packet` was dropped.
    pub(crate) fn insert(&mut self, handle: u16, packet: u64) {
        let newest = self.0.entry(handle).or_default();
        *newest = packet.max(*newest);
    }

    /// Returns whether a row must be rejected. A full row in a later packet clears the entry.
    pub(crate) fn lacks_base(&mut self, handle: u16, full: bool, packet: u64) -> bool {
        let Some(newest) = self.0.get(&handle) else {
            return false;
        };
        let missing = !full || packet <= *newest;
        if !missing {
            self.0.remove(&handle);
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_row_requires_later_full_row() {
        let mut bases = MissingBases::default();
        assert!(!bases.lacks_base(7, false, 4));
        bases.insert(7, 5);
        bases.insert(7, 3);
        assert!(
            bases.lacks_base(7, false, 6),
            "delta may depend on the dropped row"
        );
        assert!(
            bases.lacks_base(7, true, 4),
            "full row predates the dropped row"
        );
        assert!(
            !bases.lacks_base(8, false, 6),
            "other handles are unaffected"
        );
        assert!(!bases.lacks_base(7, true, 7));
        assert!(!bases.lacks_base(7, false, 8));
    }
}
