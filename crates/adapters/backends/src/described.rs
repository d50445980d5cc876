//! Remembers the series whose descriptions a store has, so that a write needs only their samples.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// All series are described again after this time. That forgets those that have ended, and repairs a table that was
/// restored from a backup.
const LIFETIME: Duration = Duration::from_hours(1);
/// These take 18 MB. Further series are described with each write.
const ROWS_MAX: usize = 1_800_000;

/// The keys of the rows that were written to the table `series`.
#[derive(Default)]
pub(crate) struct Described {
    rows: HashSet<i64>,
    expires: Option<Instant>,
}

impl Described {
    pub(crate) fn contains(&self, row: i64) -> bool {
        self.rows.contains(&row)
    }

    /// Adds the rows of a write that has succeeded.
    pub(crate) fn extend(&mut self, rows: Vec<i64>, now: Instant) {
        if self.expires.is_none_or(|expires| expires <= now) {
            self.rows.clear();
            self.expires = Some(now + LIFETIME);
        }
        let room = ROWS_MAX - self.rows.len();
        self.rows.extend(rows.into_iter().take(room));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_forgotten_after_an_hour() {
        let start = Instant::now();
        let mut described = Described::default();
        described.extend(vec![1], start);
        described.extend(vec![2], start + LIFETIME / 2);
        assert!(described.contains(1));

        described.extend(vec![3], start + LIFETIME);
        assert_eq!(
            [1, 2, 3].map(|row| described.contains(row)),
            [false, false, true]
        );
    }
}
