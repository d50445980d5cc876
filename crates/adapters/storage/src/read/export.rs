//! Reads the own log in the order of its numbers, for exports.

use super::{Scan, SeriesFilter, Snapshot, records_of};
use crate::error::Result;
use crate::page::Page;
use peermon_api::archive::{LogPage, RawSeries, ReadLog, RecorderId};
use peermon_model::{Kind, Principal, Timestamp};
use peermon_page_log::{Choice, Number};
use peermon_platform::clock::instant;
use peermon_timeseries::Bucket;
use std::ops::Range;
use std::time::Instant;

/// A batch with more samples, series or bytes of events, is shortened if it has several numbers. For a streamed
/// batch, only the events count.
const POINTS_MAX: usize = 150_000;
const SERIES_MAX: usize = 50_000;
const EVENT_BYTES_MAX: usize = 2 << 20;

/// A batch that is being read. See [`Store::start_export`](crate::Store::start_export).
#[derive(Debug)]
pub struct ExportCursor {
    filter: SeriesFilter,
    omits_built_in: bool,
    since: Timestamp,
    /// Whether the batch must have exactly its numbers, because it repeats an earlier one.
    is_fixed: bool,
    is_streamed: bool,
    samples: Snapshot,
    events: Vec<Choice<Page>>,
    scan: Option<Scan>,
    points: usize,
    batch: LogPage,
    is_done: bool,
}

impl ExportCursor {
    pub(crate) fn new(
        request: ReadLog,
        numbers: Range<Number>,
        more: bool,
        samples: Snapshot,
        events: Vec<Choice<Page>>,
    ) -> ExportCursor {
        ExportCursor {
            filter: SeriesFilter {
                selectors: request.selectors,
                ..SeriesFilter::default()
            },
            omits_built_in: request.omits_built_in,
            since: request.since.unwrap_or(Timestamp(i64::MIN)),
            is_fixed: request.again.is_some(),
            is_streamed: request.is_streamed,
            samples,
            events,
            scan: None,
            points: 0,
            is_done: numbers.is_empty(),
            batch: LogPage {
                numbers,
                more,
                ..LogPage::default()
            },
        }
    }

    /// Returns whether the batch is complete.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Removes the series that have been read, unless the batch may still be shortened.
    pub fn take_series(&mut self) -> Vec<RawSeries> {
        if self.is_streamed || self.is_done {
            std::mem::take(&mut self.batch.series)
        } else {
            Vec::new()
        }
    }

    /// Returns the rest of the batch, with the samples of each series and the events in order of time.
    pub fn finish(mut self) -> LogPage {
        self.batch.events.sort_by_key(|event| event.time);
        self.batch
    }

    /// Reads more of the batch. It stops soon after `deadline`, but always advances.
    ///
    /// # Errors
    ///
    /// Fails if a page cannot be read.
    pub fn advance(&mut self, deadline: Instant) -> Result<()> {
        while !self.is_done {
            let fits = match self.scan.is_some() {
                true => self.read_series()?,
                false => self.begin()?,
            };
            let numbers = &mut self.batch.numbers;
            if !fits && !self.is_fixed && numbers.end - numbers.start > 1 {
                numbers.end = numbers.start + (numbers.end - numbers.start) / 2;
                self.batch.more = true;
                self.scan = None;
            }
            if instant() >= deadline {
                break;
            }
        }
        Ok(())
    }

    /// Empties the batch, reads its events, and returns whether they fit.
    fn begin(&mut self) -> Result<bool> {
        let LogPage {
            series,
            events,
            numbers,
            ..
        } = &mut self.batch;
        series.clear();
        events.clear();
        self.points = 0;
        let wanted = numbers.clone().into();
        let is_wanted = |choice: &Choice<Page>| choice.page.info().numbers.overlaps(&wanted);
        self.samples.pages.retain(is_wanted);
        self.events.retain(is_wanted);

        let mut bytes = 0;
        for choice in &self.events {
            records_of(choice, |record| {
                if numbers.contains(&record.number) && record.time >= self.since {
                    bytes += record.json.len();
                    events.extend(record.event());
                }
            })?;
        }
        self.scan = Some(Scan::new(&self.samples, &self.filter, i64::MIN)?);
        Ok(bytes <= EVENT_BYTES_MAX)
    }

    /// Adds the next series, and returns whether the batch still fits.
    fn read_series(&mut self) -> Result<bool> {
        let scan = self.scan.as_mut().expect("the batch has begun");
        let Some(group) = scan.next()? else {
            self.is_done = scan.is_done();
            return Ok(true);
        };
        if self.omits_built_in && group.producer().is_some_and(Principal::is_built_in) {
            return Ok(true);
        }
        let series = scan.describe(&group)?;

        let mut points = Vec::new();
        for hit in &group.hits {
            hit.rows(&self.batch.numbers, |_, bucket| {
                let time = Timestamp::from_millis(bucket.time);
                points.extend((time >= self.since).then(|| (time, value(&bucket, series.kind))));
            })?;
        }
        points.sort_by_key(|(time, value)| (*time, peermon_model::float::is_stale(*value)));
        points.dedup_by_key(|(time, _)| *time);
        self.points += points.len();
        self.batch
            .series
            .extend((!points.is_empty()).then(|| RawSeries {
                key: series.key.clone(),
                unit: series.unit,
                kind: series.kind,
                points,
                recorder: RecorderId::default(),
            }));
        let is_small = self.points <= POINTS_MAX && self.batch.series.len() <= SERIES_MAX;
        Ok(is_small || self.is_streamed)
    }
}

/// Returns the mean of a gauge's rollup, and otherwise the last value.
pub(super) fn value(bucket: &Bucket, kind: Kind) -> f64 {
    match kind {
        Kind::Gauge if bucket.count > 1 => bucket.mean(),
        _ => bucket.last,
    }
}
