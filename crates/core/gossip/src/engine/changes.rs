//! Which fields changed lately, so that a peer is told only what it lacks.
//!
//! A handful of rows back is enough: a peer that is further behind gets the row whole. Four small entries instead of a version for
//! each of the 27 fields keep a member small: 10,000 simulated nodes hold 10^8 of them.

use crate::time::Version;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    /// All that changed after this version is in `fields`.
    from: Version,
    /// Oldest first; none where no field changed.
    fields: [u32; 4],
    /// When, in ticks after `from`.
    ticks: [u16; 4],
}

impl Changes {
    /// The row of this version is new in every field: whoever has an older one gets it whole.
    pub(crate) fn restart(&mut self, version: Version) {
        *self = Changes { from: version, ..Changes::default() };
    }

    fn len(&self) -> usize {
        self.fields.iter().take_while(|f| **f != 0).count()
    }

    /// These fields differ from the version before.
    pub(crate) fn note(&mut self, version: Version, fields: u32) {
        if fields == 0 {
            return;
        }
        // after half the range of versions, more than a year, the former one seems to be the newer
        if self.from == Version::NONE || !version.newer_than(self.from) {
            return self.restart(version);
        }
        if self.len() == self.fields.len() {
            self.advance(u32::from(self.ticks[0]));
        }
        let since = u32::try_from(version.ticks_since(self.from)).unwrap_or(0);
        self.advance(since.saturating_sub(u32::from(u16::MAX)));
        let n = self.len();
        self.fields[n] = fields;
        self.ticks[n] = version.ticks_since(self.from).clamp(0, i32::from(u16::MAX)) as u16;
    }

    /// Forgets what changed in so many ticks after `from`.
    fn advance(&mut self, by: u32) {
        if by == 0 {
            return;
        }
        let (old, n) = (*self, self.len());
        self.restart(old.from.later(by));
        let kept = (0..n).filter(|i| u32::from(old.ticks[*i]) > by);
        for (to, i) in kept.enumerate() {
            self.fields[to] = old.fields[i];
            self.ticks[to] = (u32::from(old.ticks[i]) - by) as u16;
        }
    }

    /// Which fields a peer that has version `known` lacks; `None`: nobody can say, so all.
    pub(crate) fn since(&self, known: Version) -> Option<u32> {
        if known == Version::NONE || self.from == Version::NONE || self.from.newer_than(known) {
            return None;
        }
        let known = known.ticks_since(self.from);
        let newer = self.fields.iter().zip(self.ticks).filter(|(_, t)| i32::from(*t) > known);
        Some(newer.fold(0, |mask, (fields, _)| mask | fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn changes_after_more_than_a_year_are_remembered() {
        let (mut changes, long_ago) = (Changes::default(), Version(7));
        changes.restart(long_ago);
        let rows = [0, 64, 128, 192, 256, 320, 384].map(|ticks| long_ago.later((1 << 31) + ticks));
        rows.iter().for_each(|v| changes.note(*v, 1));
        assert_eq!(changes.since(rows[5]), Some(1));
    }

    proptest! {
        /// What a peer lacks is what changed after its version, or everything.
        #[test]
        fn what_changed_is_known(rows in prop::collection::vec((1u32..200_000, 0u32..8), 1..40), behind in 0usize..10) {
            let mut changes = Changes::default();
            let mut at = Version(7);
            changes.restart(at);
            let mut told = vec![(at, 0)];
            for (ticks, fields) in rows {
                at = at.later(ticks >> (ticks % 18));
                prop_assume!(at != told.last().expect("one").0);
                changes.note(at, fields);
                told.push((at, fields));
            }
            let k = told.len().saturating_sub(1 + behind);
            let lacks = told[k + 1..].iter().fold(0, |mask, t| mask | t.1);
            let changed = told[k + 1..].iter().filter(|t| t.1 != 0).count();
            match changes.since(told[k].0) {
                Some(mask) => prop_assert_eq!(mask, lacks),
                None => {
                    let long_ago = at.ticks_since(told[k].0) > i32::from(u16::MAX);
                    prop_assert!(changed > 4 || long_ago, "{changed} changes are remembered");
                }
            }
        }
    }
}
