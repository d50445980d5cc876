//! Works out when this node saw that a member was gone, although this node has restarted meanwhile.
//!
//! The cluster table counts for how long a member has been gone, but leaves out the outages of the node that counts,
//! the *witness*. The witness's own heartbeats show when those were.

use crate::host_selector;
use crate::reading::types::time::MINUTE;
use crate::recording::recorder::HEARTBEAT;
use peermon_model::Timestamp;
use peermon_model::duty::REBOOT_MAX;
use peermon_page_log::Coverage;
use peermon_promql::Millis;
use peermon_storage::{RangeQuery, SeriesFilter, Store};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

/// The largest factor by which a witness can underestimate how long a member has been gone.
///
/// A witness writes that duration to disk after a minute, and then whenever the duration has doubled. If the witness
/// crashes, it continues from the saved value, which can be only half of the true one. This factor allows for two
/// such crashes.
const UNDERCOUNT_MAX: Millis = 3;

/// What a witness remembers of a member that is gone.
#[derive(Serialize, Deserialize)]
pub(crate) struct Watch {
    /// The time up to which the witness has counted.
    pub(crate) now: Millis,
    /// For how long the witness has counted the member as gone, excluding the witness's own outages.
    pub(crate) counted: Millis,
}

impl Watch {
    /// Returns the periods in which the witness can confirm that the member was gone. `copy` is what a copy of the
    /// member's log covers, and `running` lists the periods in which the witness itself ran.
    pub(crate) fn periods(&self, copy: &Coverage, running: &[Range<Millis>]) -> Vec<Range<Millis>> {
        // Decide whether the copy reaches up to the time at which the member stopped (`is_whole`). If it does, the
        // witness's running time since the end of the copy should be close to `counted`, the time for which the
        // witness has seen the member gone. If the two are, say, 100 and 10 minutes, the member must have kept
        // running after the copy ended, and only the last 10 minutes are confirmed.
        let earliest = self.earliest_start(copy);
        let lengths = running
            .iter()
            .map(|period| (period.end.min(self.now) - period.start.max(earliest)).max(0));
        let is_whole = lengths.sum::<Millis>() <= UNDERCOUNT_MAX * (self.counted + MINUTE);
        let start = match is_whole {
            true => earliest,
            false => self.now - self.counted,
        };

        let mut periods = running.to_vec();
        periods.dedup_by(|next, previous| {
            let is_reboot = next.start - previous.end <= REBOOT_MAX.as_millis() as Millis;
            if is_reboot {
                previous.end = next.end;
            }
            is_reboot
        });
        periods
            .into_iter()
            .map(|period| period.start.max(start)..period.end.min(self.now))
            .filter(|period| !period.is_empty())
            .collect()
    }

    /// Returns the earliest time at which the member can have stopped. That is the earlier of two times: the end of
    /// the `copy` of the member's log, and `now` minus the duration for which the witness has seen the member gone.
    fn earliest_start(&self, copy: &Coverage) -> Millis {
        let counted_since = self.now - self.counted;
        let last = copy.periods.last();
        last.map_or(counted_since, |last| last.end.min(counted_since))
    }
}

/// Returns the periods in which this node ran, as far as [`Watch::periods`] needs them for `watches` and their copies.
///
/// They are read from the [`HEARTBEAT`] series, in which a running daemon records the Unix time every second. The
/// minimum and maximum of a bucket of that series are therefore the first and last second of the bucket in which the
/// daemon ran.
pub(crate) fn running_periods<'a>(
    store: &mut Store,
    watches: impl Iterator<Item = (&'a Watch, &'a Coverage)>,
) -> Result<Vec<Range<Millis>>, peermon_storage::Error> {
    let spans = watches.map(|(watch, copy)| (watch.earliest_start(copy), watch.now));
    let Some((start, end)) = spans.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))) else {
        return Ok(Vec::new());
    };
    // Begin `REBOOT_MAX` before `start`, the earliest time at which one of the members can have stopped. If this node
    // crashed soon after `start`, its last saved heartbeat can be older than `start`. `Watch::periods` needs that
    // heartbeat to recognise the gap after it as a reboot.
    let start = Timestamp::from_millis(start) - REBOOT_MAX;
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            ..SeriesFilter::default()
        },
        range: start..Timestamp::from_millis(end),
        step: Duration::from_mins(1),
        totals: true,
    };
    let found = store.read(&query, usize::MAX)?;
    let buckets = found.iter().flat_map(|data| &data.buckets);
    let periods = buckets
        .map(|bucket| bucket.min as Millis * 1000..(bucket.max as Millis + 1) * 1000)
        .collect();
    let mut running = Coverage::default();
    running.merge(Coverage {
        first: None,
        periods,
    });
    Ok(running.periods)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn periods(minutes: &[[Millis; 2]]) -> Vec<Range<Millis>> {
        let all = minutes.iter();
        all.map(|[start, end]| start * MINUTE..end * MINUTE)
            .collect()
    }

    /// The copy ends at minute 100, and the witness is asked at minute 200.
    fn check(counted: Millis, running: &[[Millis; 2]], expected: &[[Millis; 2]]) {
        let copy = Coverage {
            first: Some(0),
            periods: periods(&[[0, 100]]),
        };
        let watch = Watch {
            now: 200 * MINUTE,
            counted: counted * MINUTE,
        };
        assert_eq!(watch.periods(&copy, &periods(running)), periods(expected));
    }

    #[test]
    fn absence_lasts_through_reboots_and_crashes_of_the_witness() {
        check(90, &[[0, 120], [128, 150], [152, 200]], &[[100, 200]]);
        // The witness crashed after 98 minutes, of which it had saved 64.
        check(65, &[[0, 198], [199, 200]], &[[100, 200]]);
    }

    #[test]
    fn long_absence_of_the_witness_is_not_watched() {
        check(70, &[[0, 120], [150, 200]], &[[100, 120], [150, 200]]);
    }

    #[test]
    fn copy_that_was_cut_short_does_not_date_the_stop() {
        check(10, &[[0, 195], [196, 200]], &[[190, 200]]);
    }
}
