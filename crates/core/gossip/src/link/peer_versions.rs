//! A version vector of the rows that a peer is known to have.
//!
//! There is one entry per link and member, so versions are stored as 16-bit offsets from a moving
//! base. A version more than about 15 minutes behind the newest is dropped, which only causes a
//! full row to be sent.

use crate::ids::{Handle, entry};
use crate::time::Version;

/// The peer is not known to have a row.
const NONE: u16 = 0;
/// The peer has a row whose version is too old to represent.
const TOO_OLD: u16 = 1;
/// Offset of the newest version after rebasing, which leaves 32 s of headroom.
const NEWEST: u16 = u16::MAX - 2_048;
/// A version this far (three months) before the base may have wrapped, and resets the base.
const WRAP_THRESHOLD: i32 = -(1 << 29);

#[derive(Debug, Default)]
pub(crate) struct PeerVersions {
    base: Option<Version>,
    /// Ticks after the base, [`NONE`] or [`TOO_OLD`], indexed by handle.
    ticks: Vec<u16>,
}

impl PeerVersions {
    /// Reserves capacity for `members` entries.
    pub(crate) fn reserve(&mut self, members: usize) {
        self.ticks.reserve_exact(members);
    }

    /// Returns the version to use as a delta base, or [`Version::NONE`].
    pub(crate) fn version(&self, handle: Handle) -> Version {
        match (self.base, self.raw(handle)) {
            (Some(base), ticks) if ticks > TOO_OLD => base.later(ticks.into()),
            _ => Version::NONE,
        }
    }

    /// Returns whether the peer has a row of any age.
    pub(crate) fn has_any(&self, handle: Handle) -> bool {
        self.raw(handle) != NONE
    }

    /// Returns the encoded entry, for [`crate::prefetch::prefetch`].
    pub(crate) fn raw(&self, handle: Handle) -> u16 {
        self.ticks.get(usize::from(handle)).copied().unwrap_or(NONE)
    }

    /// Records that the peer has at least `version`.
    pub(crate) fn advance(&mut self, handle: Handle, version: Version) {
        let ticks = self.encode(version);
        let stored = entry(&mut self.ticks, handle, NONE);
        *stored = ticks.max(*stored);
    }

    /// Records that the peer has exactly `version`.
    pub(crate) fn set(&mut self, handle: Handle, version: Version) {
        *entry(&mut self.ticks, handle, NONE) = self.encode(version);
    }

    /// Converts a version to an offset, rebasing all entries if it is out of range.
    fn encode(&mut self, version: Version) -> u16 {
        if version == Version::NONE {
            return NONE;
        }
        let base = *self.base.get_or_insert(version.earlier(NEWEST.into()));
        let ticks = match version.ticks_since(base) {
            ..WRAP_THRESHOLD => i32::MAX,
            ticks => ticks.max(TOO_OLD.into()),
        };
        u16::try_from(ticks).unwrap_or_else(|_| {
            let shift = u16::try_from(ticks - i32::from(NEWEST)).unwrap_or(u16::MAX);
            for stored in &mut self.ticks {
                *stored = if *stored == NONE {
                    NONE
                } else {
                    stored.saturating_sub(shift).max(TOO_OLD)
                };
            }
            self.base = Some(version.earlier(NEWEST.into()));
            NEWEST
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn year_old_base_does_not_hide_current_version() {
        let mut versions = PeerVersions::default();
        let now = Version(500);
        versions.set(Handle(1), now.earlier((1 << 31) - 100));
        versions.advance(Handle(2), now);
        assert_eq!(
            (versions.version(Handle(1)), versions.version(Handle(2))),
            (Version::NONE, now)
        );
    }

    proptest! {
        #[test]
        fn recent_versions_are_stored_exactly(
            start in prop_oneof![1..100_000u32, u32::MAX - 100_000..],
            updates in prop::collection::vec(
                (
                    (0..6u16).prop_map(Handle),
                    0..200_000u32,
                    0..18u32,
                    0..100_000u32,
                    any::<bool>(),
                ),
                1..60,
            ),
        ) {
            let mut versions = PeerVersions::default();
            let mut model = [Version::NONE; 6];
            let mut now = Version(start);
            for (handle, later, shift, before, overwrite) in updates {
                now = now.later(later >> shift);
                let version = if before % 9 == 0 {
                    Version::NONE
                } else {
                    now.earlier(before >> shift)
                };
                if overwrite {
                    versions.set(handle, version);
                } else {
                    versions.advance(handle, version);
                }
                if overwrite || version.newer_than(model[usize::from(handle)]) {
                    model[usize::from(handle)] = version;
                }
                for (handle, version) in (0..).map(Handle).zip(model) {
                    let expired = versions.version(handle) == Version::NONE
                        && now.ticks_since(version) > 15 * 60 * 64;
                    prop_assert!(versions.version(handle) == version || expired);
                    prop_assert_eq!(versions.has_any(handle), version != Version::NONE);
                }
            }
        }
    }
}
