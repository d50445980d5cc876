//! Finds the times for which a part has lost its samples at every resolution. All are in Unix milliseconds.

use crate::coverage::{to_set, without};
use crate::{Content, Log, Number, PageInfo};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Shorter losses are no gaps. A crash can cause one, and it looks like a missed scrape.
const GAP_MIN: i64 = 60_000;

/// What one or more stores have of one part of a log.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Completeness {
    /// The periods for which they have all that was recorded, even if that is nothing.
    periods: Vec<Range<i64>>,
    /// The time of the newest sample that they have or had.
    end: Option<i64>,
}

impl Completeness {
    /// Adds what another store has of the same part.
    pub fn merge(&mut self, other: Completeness) {
        self.periods.extend(other.periods);
        self.periods = Vec::from_iter(to_set(&self.periods));
        self.end = self.end.max(other.end);
    }

    /// Notes that the store once deleted the whole part, whose newest sample was at `end`. Its author may since have
    /// begun the part again, with a page that does not know of the earlier ones.
    pub fn handle_deletion(&mut self, end: i64) {
        for period in &mut self.periods {
            if period.start == i64::MIN && period.end > end {
                period.start = end;
            }
        }
        self.end = self.end.max(Some(end));
    }

    /// Lists the gaps in order. Each lacks the samples after its start, up to and including its end. One that begins at
    /// `i64::MIN` stands for the deleted start of the part.
    pub fn gaps(&self) -> Vec<Range<i64>> {
        let mut gaps = without(i64::MIN..self.end.unwrap_or(i64::MIN), &self.periods);
        gaps.retain(is_gap);
        gaps
    }
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns what the log has of the samples of a part.
    pub fn completeness(&self, part: &str) -> Completeness {
        let mut pages = Vec::from_iter(self.samples_of(part));
        pages.sort_unstable_by_key(|info| recording_order(info));

        let mut end = None;
        let mut periods = Vec::new();
        for info in pages {
            let start = match info.follows {
                // The author knew of no earlier page, as in a new part or after it lost its disk.
                ..=0 => end.unwrap_or(i64::MIN),
                // Its clock has stepped back.
                follows if follows > info.last => end.unwrap_or(info.first),
                follows => follows,
            };
            periods.push(start..info.last);
            end = end.max(Some(info.last));
        }
        Completeness {
            periods: Vec::from_iter(to_set(&periods)),
            end,
        }
    }

    /// Returns the time up to which the log lacks the oldest samples of some part, or `None` if it has the start of all.
    pub fn whole_since(&self) -> Option<i64> {
        let deleted_until = |part: &String| {
            let oldest = self
                .samples_of(part)
                .min_by_key(|info| recording_order(info))?;
            (oldest.follows > 0).then(|| oldest.follows.min(oldest.last))
        };
        self.parts().filter_map(deleted_until).max()
    }

    fn samples_of(&self, part: &str) -> impl Iterator<Item = &PageInfo> {
        let pages = self
            .parts
            .get(part)
            .into_iter()
            .flat_map(|part| self.infos(part));
        pages
            .map(|(_, info)| info)
            .filter(|info| info.content == Content::Samples && info.first <= info.last)
    }
}

/// The times of the samples do not give this order, because a slow scrape has the time at which it began.
fn recording_order(info: &PageInfo) -> (Option<Number>, i64) {
    (info.numbers.first(), info.follows)
}

/// Returns whether a loss of these times is long enough to count.
pub(crate) fn is_gap(times: &Range<i64>) -> bool {
    times.end.saturating_sub(times.start) >= GAP_MIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cutoffs, Level, Room};
    use std::time::Duration;

    const MINUTE: i64 = 60_000;
    const START: i64 = i64::MIN;

    /// Makes a log of pages, each given as the minutes of `follows`, `first` and `last`.
    fn log(pages: &[[i64; 3]]) -> Log<PageInfo> {
        let mut log = Log::default();
        for (number, page) in (0..).zip(pages) {
            let [follows, first, last] = page.map(|minutes| minutes * MINUTE);
            log.insert(PageInfo {
                part: "others".into(),
                content: Content::Samples,
                level: Level::Recent,
                numbers: (number..number + 1).into(),
                first,
                last,
                created: 0,
                rows: 1,
                bytes: 1,
                follows,
                list: None,
                encoding: None,
            });
        }
        log
    }

    #[track_caller]
    fn check(completeness: &Completeness, expected: &[(i64, i64)]) {
        let minutes = |time: i64| if time == START { START } else { time / MINUTE };
        let gaps = completeness.gaps().into_iter();
        let gaps = Vec::from_iter(gaps.map(|gap| (minutes(gap.start), minutes(gap.end))));
        assert_eq!(gaps, expected);
    }

    fn of(pages: &[[i64; 3]]) -> Completeness {
        log(pages).completeness("others")
    }

    #[test]
    fn missing_pages_are_gaps_and_a_pause_is_none() {
        check(&of(&[[0, 1, 5], [5, 30, 35]]), &[]);
        check(&of(&[[5, 30, 35]]), &[(START, 5)]);
        check(&of(&[[0, 1, 5], [20, 21, 25]]), &[(5, 20)]);
    }

    #[test]
    fn lost_disk_and_stepped_clock_hide_no_deletion_and_invent_none() {
        check(&of(&[[5, 6, 10], [0, 30, 35]]), &[(START, 5)]);
        check(&of(&[[0, 1, 5], [900, 10, 15], [15, 16, 20]]), &[]);
        check(&of(&[[900, 10, 15]]), &[(START, 10)]);
    }

    #[test]
    fn late_sample_from_before_the_first_page_is_no_gap() {
        for late in [[5, 3, 10], [5, 3, 4]] {
            let log = log(&[[0, 4, 5], late]);
            check(&log.completeness("others"), &[]);
            assert_eq!(log.whole_since(), None);
        }
    }

    #[test]
    fn another_copy_fills_a_gap() {
        let mut all = Completeness::default();
        all.handle_deletion(40 * MINUTE);
        check(&all, &[(START, 40)]);

        all.merge(of(&[[20, 21, 40]]));
        all.merge(of(&[[0, 1, 10]]));
        check(&all, &[(10, 20)]);
    }

    #[test]
    fn merged_page_ends_at_a_gap() {
        let log = log(&[[0, 1, 5], [5, 6, 10], [20, 21, 25]]);
        let cutoffs = Cutoffs::new(&log, [Duration::from_hours(100); 3], 86_400);
        let room = Room {
            page_bytes: u64::MAX,
            is_full: false,
        };
        let (_, sources) = log
            .next_merge(&cutoffs, room, |_, _| false)
            .expect("a merge");
        assert_eq!(sources.len(), 2);
    }
}
