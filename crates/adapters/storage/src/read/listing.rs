//! Lists series from the keys of pages.

use super::scan::Hit;
use super::{Scan, SeriesFilter, Snapshot};
use crate::error::Result;
use crate::page::key::metric_of;
use peermon_model::{NodeId, Series, Timestamp};
use peermon_page_log::PageId;
use peermon_platform::clock::instant;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Series in one slice of a listing.
const LISTED_SERIES_MAX: usize = 1024;

/// A position among the series that match a filter. A series is listed once for each log that has it.
#[derive(Debug)]
pub struct Listing {
    pub(crate) filter: SeriesFilter,
    /// Unix milliseconds. Series can be listed that ended up to one page before.
    pub(crate) from: i64,
    /// How much earlier a series that is rarely measured can have its last sample, in milliseconds.
    pub(crate) lookback: i64,
    /// Unix milliseconds. Series that begin later are left out.
    pub(crate) until: i64,
    /// The only log to list, if not all that the filter allows.
    pub(crate) only: Option<NodeId>,
    /// If set, only the pages of that log that arrived later are listed.
    pub(crate) after: Option<PageId>,
    /// The logs that remain, or `None` before the first slice.
    pub(crate) logs: Option<VecDeque<Snapshot>>,
    scan: Option<Scan>,
    /// The metric of the series that was listed last.
    last_metric: Vec<u8>,
}

impl Listing {
    /// Lists all matching series.
    pub fn new(filter: SeriesFilter) -> Listing {
        Listing {
            filter,
            from: i64::MIN,
            lookback: 0,
            until: i64::MAX,
            only: None,
            after: None,
            logs: None,
            scan: None,
            last_metric: Vec::new(),
        }
    }

    /// Leaves out most series that have no sample from `from` on. One that is rarely measured can
    /// have its last sample up to `lookback` earlier.
    #[must_use]
    pub fn since(self, from: Timestamp, lookback: Duration) -> Listing {
        Listing {
            from: from.as_millis(),
            lookback: lookback.as_millis() as i64,
            ..self
        }
    }

    /// Leaves out the series that begin after `end`, if one is given.
    #[must_use]
    pub fn until(self, end: Option<Timestamp>) -> Listing {
        let until = end.map_or(i64::MAX, Timestamp::as_millis);
        Listing { until, ..self }
    }

    /// Lists only the log of one author.
    #[must_use]
    pub fn of_log(self, author: NodeId) -> Listing {
        let only = Some(author);
        Listing { only, ..self }
    }

    /// Lists only those pages of [that log](Listing::of_log) that arrived after this one, if one is given.
    #[must_use]
    pub fn after(self, after: Option<PageId>) -> Listing {
        Listing { after, ..self }
    }

    /// Returns whether everything has been listed.
    pub fn is_done(&self) -> bool {
        self.logs.as_ref().is_some_and(VecDeque::is_empty)
    }

    /// Returns more series, each with the Unix millisecond after which it has no sample, once the
    /// logs have been set. With `is_per_metric`, it returns only the first of each metric.
    pub(crate) fn read(
        &mut self,
        is_per_metric: bool,
        deadline: Instant,
    ) -> Result<Vec<(Series, i64)>> {
        let mut found = Vec::new();
        while let Some(log) = self.logs.as_ref().and_then(VecDeque::front) {
            let copy_of = log.copy_of;
            match self.next_series(is_per_metric) {
                Ok(series) => found.extend(series),
                Err(error) if Scan::can_skip(copy_of, &error) => self.next_log(),
                Err(error) => return Err(error),
            }
            if found.len() >= LISTED_SERIES_MAX || instant() >= deadline {
                break;
            }
        }
        Ok(found)
    }

    fn next_series(&mut self, is_per_metric: bool) -> Result<Option<(Series, i64)>> {
        let scan = match (
            &mut self.scan,
            self.logs.as_mut().and_then(VecDeque::front_mut),
        ) {
            (Some(scan), _) => scan,
            (unstarted, log) => {
                let log = log.map(Snapshot::take).unwrap_or_default();
                unstarted.insert(Scan::new(&log, &self.filter, self.from)?)
            }
        };
        let Some(group) = scan.next()? else {
            if scan.is_done() {
                self.next_log();
            }
            return Ok(None);
        };
        let metric = metric_of(&group.key);
        if is_per_metric && metric == self.last_metric {
            return Ok(None);
        }
        if self.until < i64::MAX && !has_begun(&group.hits, self.until)? {
            return Ok(None);
        }
        let series = Arc::unwrap_or_clone(scan.describe(&group)?);
        metric.clone_into(&mut self.last_metric);
        let ends = group
            .hits
            .iter()
            .map(|hit| hit.page().map_or(i64::MAX, |info| info.last));
        Ok(ends.max().map(|end| (series, end)))
    }

    fn next_log(&mut self) {
        self.scan = None;
        self.logs.as_mut().and_then(VecDeque::pop_front);
    }
}

/// Returns whether a series has a sample at `time` or earlier. It reads samples only if no page ends by then.
fn has_begun(hits: &[Hit], time: i64) -> Result<bool> {
    let mut has_begun = hits
        .iter()
        .filter_map(Hit::page)
        .any(|info| info.last <= time);
    for hit in hits {
        if has_begun {
            break;
        }
        hit.buckets(&(i64::MIN..=time), |one| {
            has_begun |= one.first_time <= time;
        })?;
    }
    Ok(has_begun)
}
