//! Notices that a drive's counts of defects grow, also across restarts of the daemon.

use crate::drive_health::Health;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The time without a new defect after which a drive counts as stable again.
const STABLE_AFTER: Duration = Duration::from_hours(7 * 24);
/// Sound drives retire a sector or block now and then.
const REMAPPED_GROWTH_MIN: u64 = 5;

/// The history of one drive's counts.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Growth {
    remapped: Count,
    media_errors: Count,
    /// When a count last rose.
    changed: Timestamp,
}

#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Count {
    /// The value when the drive was last stable, and the highest since.
    range: Option<(u64, u64)>,
}

impl Growth {
    /// Creates the state of a drive that has not been read yet.
    pub fn new(now: Timestamp) -> Growth {
        Growth {
            remapped: Count::default(),
            media_errors: Count::default(),
            changed: now,
        }
    }

    /// Takes a new reading into account.
    pub fn update(&mut self, now: Timestamp, health: &Health) {
        if now.since(self.changed) >= STABLE_AFTER {
            self.remapped.settle();
            self.media_errors.settle();
        }
        if self.remapped.update(health.remapped) | self.media_errors.update(health.media_errors) {
            self.changed = now;
        }
    }

    /// Returns the evidence and the sum of the counts, if they have grown enough to matter.
    pub fn finding(&self) -> Option<(String, u64)> {
        let counts = [
            ("remapped sectors", self.remapped, REMAPPED_GROWTH_MIN),
            ("media errors", self.media_errors, 1),
        ];
        let mut evidence = Vec::new();
        let mut total: u64 = 0;
        for (name, count, growth_min) in counts {
            let (from, to) = count.range.unwrap_or_default();
            total = total.saturating_add(to);
            if to.saturating_sub(from) >= growth_min {
                evidence.push(format!("{name} rose from {from} to {to}"));
            }
        }
        (!evidence.is_empty()).then(|| (evidence.join(", and "), total))
    }
}

impl Count {
    /// Returns whether the count is higher than ever.
    fn update(&mut self, value: Option<u64>) -> bool {
        let Some(value) = value else {
            return false;
        };
        let (_, highest) = self.range.get_or_insert((value, value));
        let has_risen = value > *highest;
        *highest = value.max(*highest);
        has_risen
    }

    fn settle(&mut self) {
        self.range = self.range.map(|(_, highest)| (highest, highest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_until_the_drive_has_been_stable_for_a_week() {
        let mut growth = Growth::new(Timestamp(0));
        let mut step = |day: u64, remapped: u64| {
            let health = Health {
                remapped: Some(remapped),
                ..Health::default()
            };
            growth.update(Timestamp(0) + Duration::from_hours(24 * day), &health);
            growth.finding().map(|(evidence, _)| evidence)
        };
        assert_eq!(step(0, 800), None);
        assert_eq!(step(30, 803), None);
        assert_eq!(step(60, 806), None);
        let expected = Some("remapped sectors rose from 803 to 809".to_string());
        assert_eq!(step(61, 809), expected);
        assert_eq!(step(67, 809), expected);
        assert_eq!(step(68, 809), None);
    }
}
