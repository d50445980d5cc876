//! Tracks the recently changed fields of a row, for delta encoding.
//!
//! Only four changes are kept, and a peer that is further behind gets a full row. This is much
//! smaller than a version per field, which matters because 10,000 simulated nodes hold 10^8 logs.

use crate::time::Version;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChangeLog {
    /// The log covers all changes after this version.
    base: Version,
    /// Masks of changed fields, oldest first. Unused entries are 0.
    fields: [u32; 4],
    /// Time of each change, in ticks after `base`.
    ticks: [u16; 4],
}

impl ChangeLog {
    /// Resets the log, so that peers with a row older than `version` get a full row.
    pub(crate) fn restart(&mut self, version: Version) {
        *self = ChangeLog {
            base: version,
            ..ChangeLog::default()
        };
    }

    fn len(&self) -> usize {
        self.fields.iter().take_while(|f| **f != 0).count()
    }

    /// Records that `fields` changed in `version`.
    pub(crate) fn record(&mut self, version: Version, fields: u32) {
        if fields == 0 {
            return;
        }
        // After half the version range (about a year), the base appears newer than `version`.
        if self.base == Version::NONE || !version.newer_than(self.base) {
            return self.restart(version);
        }

        if self.len() == self.fields.len() {
            self.advance(u32::from(self.ticks[0]));
        }
        let elapsed = u32::try_from(version.ticks_since(self.base)).unwrap_or(0);
        self.advance(elapsed.saturating_sub(u32::from(u16::MAX)));

        let n = self.len();
        self.fields[n] = fields;
        self.ticks[n] = version.ticks_since(self.base).clamp(0, i32::from(u16::MAX)) as u16;
    }

    /// Moves the base forward by `ticks`, discarding the changes that it passes.
    fn advance(&mut self, ticks: u32) {
        if ticks == 0 {
            return;
        }
        let old = *self;
        let n = self.len();
        self.restart(old.base.later(ticks));
        let kept = (0..n).filter(|i| u32::from(old.ticks[*i]) > ticks);
        for (to, i) in kept.enumerate() {
            self.fields[to] = old.fields[i];
            self.ticks[to] = (u32::from(old.ticks[i]) - ticks) as u16;
        }
    }

    /// Returns the fields changed after `known`, or `None` if the log does not reach back that far.
    pub(crate) fn since(&self, known: Version) -> Option<u32> {
        if known == Version::NONE || self.base == Version::NONE || self.base.newer_than(known) {
            return None;
        }
        let known = known.ticks_since(self.base);
        let newer = self
            .fields
            .iter()
            .zip(self.ticks)
            .filter(|(_, t)| i32::from(*t) > known);
        Some(newer.fold(0, |mask, (fields, _)| mask | fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn log_survives_version_wraparound() {
        let mut changes = ChangeLog::default();
        let long_ago = Version(7);
        changes.restart(long_ago);
        let rows = [0, 64, 128, 192, 256, 320, 384].map(|ticks| long_ago.later((1 << 31) + ticks));
        rows.iter().for_each(|v| changes.record(*v, 1));
        assert_eq!(changes.since(rows[5]), Some(1));
    }

    proptest! {
        #[test]
        fn since_matches_complete_history(
            rows in prop::collection::vec((1u32..200_000, 0u32..8), 1..40),
            behind in 0usize..10,
        ) {
            let mut changes = ChangeLog::default();
            let mut at = Version(7);
            changes.restart(at);
            let mut history = vec![(at, 0)];
            for (ticks, fields) in rows {
                at = at.later(ticks >> (ticks % 18));
                prop_assume!(at != history.last().expect("history is not empty").0);
                changes.record(at, fields);
                history.push((at, fields));
            }

            let known = history.len().saturating_sub(1 + behind);
            let expected = history[known + 1..].iter().fold(0, |mask, t| mask | t.1);
            let changed = history[known + 1..].iter().filter(|t| t.1 != 0).count();
            match changes.since(history[known].0) {
                Some(mask) => prop_assert_eq!(mask, expected),
                None => {
                    let long_ago = at.ticks_since(history[known].0) > i32::from(u16::MAX);
                    prop_assert!(
                        changed > 4 || long_ago,
                        "log should cover {changed} changes"
                    );
                }
            }
        }
    }
}
