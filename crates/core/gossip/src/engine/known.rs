//! Which row of each member a peer is known to have, in two bytes: there is one for each link and member.
//!
//! Versions are counted from a base that follows the newest. Of one that is more than a quarter of an hour older only that is kept; the
//! peer then gets the next row whole, which is always right.

use super::members::{Handle, entry};
use crate::time::Version;

/// The peer has no row, as far as this node knows.
const NONE: u16 = 0;
/// It has one from before those that can be told.
const LONG_AGO: u16 = 1;
/// Where the newest version lies after the base has moved: it moves again half a minute later.
const NEWEST: u16 = u16::MAX - 2_048;
/// A version so far before the base, three months, may as well be after it, since versions wrap: all begins anew there.
const ASTRAY: i32 = -(1 << 29);

#[derive(Debug, Default)]
pub(super) struct Known {
    base: Option<Version>,
    /// By handle: ticks after the base, [`NONE`] or [`LONG_AGO`].
    ticks: Vec<u16>,
}

impl Known {
    /// Makes room for so many members.
    pub(super) fn reserve(&mut self, members: usize) {
        self.ticks.reserve_exact(members);
    }

    /// The version that a row for the peer may build on, if any.
    pub(super) fn version(&self, h: Handle) -> Version {
        match (self.base, self.raw(h)) {
            (Some(base), ticks) if ticks > LONG_AGO => base.later(ticks.into()),
            _ => Version::NONE,
        }
    }

    /// Whether the peer has a row, however old.
    pub(super) fn has_any(&self, h: Handle) -> bool {
        self.raw(h) != NONE
    }

    /// What is held, for [`crate::cache::fetch`].
    pub(super) fn raw(&self, h: Handle) -> u16 {
        self.ticks.get(usize::from(h)).copied().unwrap_or(NONE)
    }

    /// The peer has this version, or a newer one.
    pub(super) fn note(&mut self, h: Handle, version: Version) {
        let ticks = self.place(version);
        let held = entry(&mut self.ticks, h, NONE);
        *held = ticks.max(*held);
    }

    /// The peer has exactly this version.
    pub(super) fn put(&mut self, h: Handle, version: Version) {
        *entry(&mut self.ticks, h, NONE) = self.place(version);
    }

    /// What stands for a version; the base moves if it is too new.
    fn place(&mut self, version: Version) -> u16 {
        if version == Version::NONE {
            return NONE;
        }
        let base = *self.base.get_or_insert(version.earlier(NEWEST.into()));
        let ticks = match version.ticks_since(base) {
            ..ASTRAY => i32::MAX,
            ticks => ticks.max(LONG_AGO.into()),
        };
        u16::try_from(ticks).unwrap_or_else(|_| {
            let by = u16::try_from(ticks - i32::from(NEWEST)).unwrap_or(u16::MAX);
            for held in &mut self.ticks {
                *held = if *held == NONE { NONE } else { held.saturating_sub(by).max(LONG_AGO) };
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
    fn a_first_version_from_a_year_ago_does_not_hide_the_present() {
        let (mut known, now) = (Known::default(), Version(500));
        known.put(1, now.earlier((1 << 31) - 100));
        known.note(2, now);
        assert_eq!((known.version(1), known.version(2)), (Version::NONE, now));
    }

    proptest! {
        #[test]
        fn a_version_is_the_one_told_unless_that_was_long_ago(
            start in prop_oneof![1..100_000u32, u32::MAX - 100_000..],
            told in prop::collection::vec((0..6u16, 0..200_000u32, 0..18u32, 0..100_000u32, any::<bool>()), 1..60),
        ) {
            let (mut known, mut plain, mut now) = (Known::default(), [Version::NONE; 6], Version(start));
            for (h, later, shift, before, exactly) in told {
                now = now.later(later >> shift);
                let version = if before % 9 == 0 { Version::NONE } else { now.earlier(before >> shift) };
                if exactly { known.put(h, version) } else { known.note(h, version) }
                if exactly || version.newer_than(plain[usize::from(h)]) {
                    plain[usize::from(h)] = version;
                }
                for (h, version) in (0..).zip(plain) {
                    let forgotten = known.version(h) == Version::NONE && now.ticks_since(version) > 15 * 60 * 64;
                    prop_assert!(known.version(h) == version || forgotten);
                    prop_assert_eq!(known.has_any(h), version != Version::NONE);
                }
            }
        }
    }
}
