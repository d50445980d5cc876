//! The log from which exports read this node's samples and events, page by page.

use crate::store::steps::ClockSteps;
use crate::store::worker::{POINTS_MAX, Worker};
use crate::{seconds, timestamp};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_model::{NodeId, Principal, Timestamp};
use peermon_runtime::{Context, Slots, blocking, now};
use peermon_storage::{Cursor, Listing, RangeQuery, SeriesData, SeriesFilter, Store};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The points of a page at one sample per series and second.
const PLANNED_POINTS: usize = 50_000;
/// A page with more points is shortened, if that is possible.
const PAGE_POINTS_MAX: usize = 3 * PLANNED_POINTS;
/// A reader that is this close to the end usually needs one page, so its series are not counted.
const CAUGHT_UP: Duration = Duration::from_secs(30);
/// A reader that is further behind may be at a gap, which is then searched for its end.
const GAP_MIN: Duration = Duration::from_hours(1);
/// Pages that are read at the same time, and those of one node.
const READS_MAX: usize = 4;
const READS_PER_NODE_MAX: usize = 1;
/// Seconds after which all samples of a given time have reached the store, except for those of a
/// poll that is still running and for [late](crate::store::late) ones.
const SETTLE_SECONDS: i64 = 3;
/// A reader that is further ahead of the clock is sent back, because it would miss the new samples.
const AHEAD_MAX: Duration = Duration::from_mins(1);
/// The start of 2020. An earlier clock has not been set yet, so readers keep their positions.
const CLOCK_MIN: Timestamp = Timestamp(1_577_836_800_000_000);

pub(crate) fn register(cx: &Context, worker: &Worker) {
    let log = Log {
        cx: cx.clone(),
        worker: worker.clone(),
        reads: Slots::new(READS_MAX, READS_PER_NODE_MAX),
        steps: Arc::new(Mutex::new(ClockSteps::new())),
    };
    cx.router.peer_call(&log, Log::serve);
}

#[derive(Clone)]
struct Log {
    cx: Context,
    worker: Worker,
    reads: Slots,
    steps: Arc<Mutex<ClockSteps>>,
}

impl Log {
    async fn serve(self, reader: NodeId, request: ReadLog) -> Result<LogPage, Error> {
        let from = request.from;
        if let Some(next) = self.rewind(from)? {
            return Ok(LogPage {
                next,
                more: true,
                ..LogPage::default()
            });
        }
        let settled = self.settled();
        let mut next = request.until.map_or(settled, |until| until.min(settled));
        if next <= from {
            return Ok(LogPage {
                next: from,
                ..LogPage::default()
            });
        }

        let _slot = self.reads.acquire(&Principal::Peer(reader)).await;
        let filter = SeriesFilter {
            selectors: request.selectors,
            ..SeriesFilter::default()
        };
        if next.since(from) > CAUGHT_UP {
            let planned = self.plan(&filter, from).await?;
            next = self.skip_gap(&filter, from..planned, next).await?;
        }
        let worker = &self.worker;
        let stored = worker.run(move |store| store.events_since(from)).await?;
        if stored.truncated
            && let Some(last) = stored.events.last()
        {
            next = next.min(last.event.time.max(from + Duration::from_micros(1)));
        }

        worker.late().lock().close(next, now());
        let mut page = from..next;
        let mut found = self.read_shortening(&filter, &mut page).await?;

        let late = Arc::new(worker.late().lock().affecting(&page));
        if let Some(oldest) = late.oldest().filter(|oldest| *oldest < from) {
            let late = Arc::clone(&late);
            let cursor = cursor(&filter, oldest..from).only(move |key| late.has_series(key));
            found.extend(worker.read_all(cursor, POINTS_MAX).await?);
        }

        blocking(move || {
            let mut series = merge(&found);
            series.retain_mut(|series| {
                late.retain_page(series, &page);
                !series.points.is_empty()
            });
            let events = stored.events.into_iter().map(|stored| stored.event);
            LogPage {
                series,
                events: events.filter(|event| event.time < page.end).collect(),
                next: page.end,
                more: page.end < settled,
            }
        })
        .await
    }

    /// Returns the position from which a reader must continue, if the clock has stepped back.
    fn rewind(&self, position: Timestamp) -> Result<Option<Timestamp>, Error> {
        let time = now();
        let mut steps = self.steps.lock();
        steps.check(Instant::now(), time);
        if time < CLOCK_MIN {
            let message = "that node's clock is not set; check its time synchronisation";
            return Err(Error::Unavailable(message.into()));
        }
        Ok((position > time + AHEAD_MAX).then(|| steps.steady_since().whole_millis()))
    }

    /// Returns the end of the log.
    fn settled(&self) -> Timestamp {
        let settled = timestamp(seconds(now()) - SETTLE_SECONDS);
        // Samples have the time at which their poll began.
        let poll = self.cx.bus.oldest_poll();
        poll.map_or(settled, |poll| poll.min(settled))
    }

    /// Returns the end of a page that has about [`PLANNED_POINTS`].
    async fn plan(&self, filter: &SeriesFilter, from: Timestamp) -> Result<Timestamp, Error> {
        let mut listing = Listing::own(filter.clone(), from);
        let mut series = 0;
        while !listing.is_done() && series < PLANNED_POINTS {
            let count;
            (count, listing) = self.worker.resume(listing, Store::count_series).await?;
            series += count;
        }
        let points = PLANNED_POINTS / series.max(1);
        let job = move |store: &mut Store| Ok(store.range_end(from, points));
        self.worker.run(job).await
    }

    /// Returns the end of `page`, moved towards `limit` for as long as the page would be empty. A
    /// clock that has jumped ahead leaves a gap that would otherwise take millions of pages.
    async fn skip_gap(
        &self,
        filter: &SeriesFilter,
        page: Range<Timestamp>,
        limit: Timestamp,
    ) -> Result<Timestamp, Error> {
        let mut end = page.end.min(limit);
        if limit.since(end) < GAP_MIN || !self.is_empty(filter, page.start..end).await? {
            return Ok(end);
        }

        let mut step = limit.since(end);
        while step >= CAUGHT_UP {
            let further = (end + step).min(limit);
            if self.is_empty(filter, end..further).await? {
                end = further;
            }
            step /= 2;
        }
        Ok(end)
    }

    async fn is_empty(
        &self,
        filter: &SeriesFilter,
        range: Range<Timestamp>,
    ) -> Result<bool, Error> {
        match self.worker.read_all(cursor(filter, range), 0).await {
            Err(Error::TooMany(_)) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Reads the samples of `page`, which it halves for as long as there are too many.
    async fn read_shortening(
        &self,
        filter: &SeriesFilter,
        page: &mut Range<Timestamp>,
    ) -> Result<Vec<SeriesData>, Error> {
        loop {
            let cursor = cursor(filter, page.clone());
            let half = page.end.since(page.start) / 2;
            if half.as_millis() == 0 {
                return self.worker.read_all(cursor, POINTS_MAX).await;
            }
            match self.worker.read_all(cursor, PAGE_POINTS_MAX).await {
                Err(Error::TooMany(_)) => page.end = page.start + half,
                result => return result,
            }
        }
    }
}

fn cursor(filter: &SeriesFilter, range: Range<Timestamp>) -> Cursor {
    Cursor::own(RangeQuery {
        filter: filter.clone(),
        range,
        step: Duration::ZERO,
        totals: true,
    })
}

/// Returns one series per key, with its points in the order of time.
fn merge(found: &[SeriesData]) -> Vec<RawSeries> {
    let mut by_key = BTreeMap::new();
    for data in found {
        let series = by_key.entry(&data.series.key).or_insert_with(|| RawSeries {
            key: data.series.key.clone(),
            unit: data.series.unit,
            kind: data.series.kind,
            points: Vec::new(),
        });
        series.points.extend(data.samples());
        series.points.sort_by_key(|(time, _)| *time);
    }
    by_key.into_values().collect()
}
