//! Serves the latest values and the local store to the nodes that run queries.

use crate::api::StoredMetricsQuery;
use crate::worker::{HISTORY_OFF, Worker};
use crate::{seconds, timestamp};
use futures_util::{StreamExt, stream};
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_api::{Call, Caller, Error, Identity, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, Selector, Timestamp, units};
use peermon_runtime::{Context, Owner, Slot, blocking, now};
use peermon_storage::{
    self as storage, EventFilter, EventPage, LOCAL, ProcessList, RangeQuery, SeriesData,
    SeriesFilter, Store,
};
use peermon_timeseries::Bucket;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Points in one read of the store, which take 16 MB.
pub(crate) const POINTS_MAX: usize = 400_000;
/// The time for which one read may occupy a thread. The store's thread also records.
const STORE_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for reading one node's store.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Points per message, which keeps it below the transport's limit.
const MESSAGE_POINTS: usize = 50_000;
/// Seconds after which all samples of a given time have reached the store, except for those of a
/// poll that is still running.
const SETTLE_SECONDS: i64 = 3;
/// A reader that is further ahead of the clock gets an error, because it would wait unnoticed.
const AHEAD_MAX: Duration = Duration::from_mins(1);

/// Reads the latest sample of each series that has not ended.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadLatest(pub(crate) SeriesFilter);

impl Subscribe for ReadLatest {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/latest").timeout(READ_TIMEOUT);
}

/// Reads stored samples. A long series is split into several items. A node whose history is off
/// responds with [`Error::NotFound`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadSamples(pub(crate) RangeQuery);

impl Subscribe for ReadSamples {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/samples").timeout(READ_TIMEOUT);
}

/// Reads events, including replicas.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadEvents(pub(crate) EventFilter);

impl Call for ReadEvents {
    type Response = EventPage;
    const ROUTE: Route = Route::peer("history/events").timeout(READ_TIMEOUT);
}

/// Reads the process list of a node that is closest to a time.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadProcesses {
    pub(crate) node: String,
    pub(crate) at: Timestamp,
}

impl Call for ReadProcesses {
    type Response = Option<ProcessList>;
    const ROUTE: Route = Route::peer_binary("history/processes");
}

/// Shows that a node responds, without reading its store.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ping {}

impl Call for Ping {
    type Response = ();
    const ROUTE: Route = Route::peer("history/ping");
}

pub(crate) fn register(cx: &Context, worker: &Worker) {
    cx.router.peer_call(&(), |(), _, _: Ping| async { Ok(()) });
    let state = (cx.clone(), worker.clone());
    cx.router.peer_subscribe(&state, latest);
    cx.router.peer_subscribe(&state, samples);
    cx.router.peer_call(worker, events);
    cx.router.peer_call(&state, processes);
    cx.router.peer_call(&state, log);
    cx.router.call(&(cx.host.id(), worker.clone()), metrics);
}

async fn latest(
    (cx, worker): (Context, Worker),
    from: NodeId,
    ReadLatest(filter): ReadLatest,
) -> Result<Stream<SeriesData>, Error> {
    let slot = worker.turn(from).await;
    let bus = Arc::clone(&cx.bus);
    let (found, slot) = blocking(move || (matching(bus.latest(|_| true), &filter), slot)).await?;
    send(&cx, from, found?, slot)
}

fn matching(points: Vec<Point>, filter: &SeriesFilter) -> Result<Vec<SeriesData>, Error> {
    let deadline = Instant::now() + STORE_TIME_MAX;
    let mut found = Vec::new();
    for point in points {
        if Instant::now() >= deadline {
            let message = "matching the series took too long; use fewer patterns";
            return Err(Error::TooMany(message.into()));
        }
        if filter.matches(&point.series.key) {
            found.push(SeriesData {
                buckets: vec![Bucket::sample(point.time.as_millis(), point.value)],
                series: point.series,
            });
        }
    }
    Ok(found)
}

async fn samples(
    (cx, worker): (Context, Worker),
    from: NodeId,
    ReadSamples(query): ReadSamples,
) -> Result<Stream<SeriesData>, Error> {
    if !worker.is_enabled() {
        return Err(Error::NotFound(HISTORY_OFF.into()));
    }
    let job = move |store: &mut Store| {
        store.read_untrusted(&query, POINTS_MAX, Instant::now() + STORE_TIME_MAX)
    };
    let (found, slot) = worker.read(from, job).await?;
    send(&cx, from, found, slot)
}

fn send(
    cx: &Context,
    peer: NodeId,
    found: Vec<SeriesData>,
    slot: Slot,
) -> Result<Stream<SeriesData>, Error> {
    let mut memory = cx.memory.reservation(Owner::from(&Identity::Peer(peer)));
    memory.grow(found.iter().map(SeriesData::memory_bytes).sum())?;

    let items = found.into_iter().flat_map(move |data| {
        memory.shrink(data.memory_bytes());
        let parts = data.buckets.chunks(MESSAGE_POINTS).map(|part| SeriesData {
            series: Arc::clone(&data.series),
            buckets: part.to_vec(),
        });
        Vec::from_iter(parts)
    });
    // The member's next read waits until it has received this one.
    Ok(slot.hold_for(stream::iter(items).map(Ok)))
}

async fn events(worker: Worker, from: NodeId, request: ReadEvents) -> Result<EventPage, Error> {
    let job = move |store: &mut Store| store.search_events(&request.0);
    Ok(worker.read(from, job).await?.0)
}

async fn processes(
    (cx, worker): (Context, Worker),
    from: NodeId,
    ReadProcesses { node, at }: ReadProcesses,
) -> Result<Option<ProcessList>, Error> {
    let origin = if node == cx.host.name() {
        LOCAL.into()
    } else {
        node
    };
    let job = move |store: &mut Store| store.processes_near(&origin, seconds(at));
    Ok(worker.read(from, job).await?.0)
}

async fn metrics(
    (local, worker): (NodeId, Worker),
    _: Caller,
    _: StoredMetricsQuery,
) -> Result<Vec<String>, Error> {
    let filter = SeriesFilter {
        selectors: vec![Selector::all()],
        targets: None,
        replicas: true,
    };
    let (series, _) = worker
        .read(local, move |store| store.series(&filter))
        .await?;
    let names: BTreeSet<_> = series.iter().map(|series| &series.key.metric).collect();
    Ok(names.into_iter().cloned().collect())
}

async fn log(
    (cx, worker): (Context, Worker),
    from: NodeId,
    request: ReadLog,
) -> Result<LogPage, Error> {
    let settled = timestamp(seconds(now()) - SETTLE_SECONDS);
    let ahead = request.from.since(settled);
    if ahead > AHEAD_MAX {
        return Err(Error::Unavailable(format!(
            "the export's position is {} ahead of that node's clock; correct the clock, wait, or \
             give the export a new `name`",
            units::seconds(ahead.as_secs_f64())
        )));
    }

    // Samples have the time at which their poll began.
    let settled = cx
        .bus
        .oldest_poll()
        .map_or(settled, |poll| poll.min(settled));
    if request.from >= settled {
        return Ok(LogPage {
            next: request.from,
            ..LogPage::default()
        });
    }
    let job = move |store: &mut Store| log_page(store, request, settled);
    Ok(worker.read(from, job).await?.0)
}

fn log_page(
    store: &mut Store,
    request: ReadLog,
    settled: Timestamp,
) -> Result<LogPage, storage::Error> {
    let filter = SeriesFilter {
        selectors: request.selectors,
        ..SeriesFilter::default()
    };
    let mut next = store
        .page_end(&filter, request.from, MESSAGE_POINTS)?
        .min(settled);

    let page = store.events_since(request.from)?;
    if page.truncated
        && let Some(last) = page.events.last()
    {
        next = next.min(last.event.time.max(request.from + Duration::from_micros(1)));
    }
    let events = page.events.into_iter().map(|stored| stored.event);

    let mut query = RangeQuery {
        filter,
        range: request.from..next,
        step: Duration::ZERO,
        totals: true,
    };
    let found = loop {
        // The plan assumes one sample per second, but a burst can have several.
        let half = next.since(request.from) / 2;
        match store.read_own(&query, POINTS_MAX) {
            Err(storage::Error::TooManyPoints(_)) if half.as_millis() > 0 => {
                next = request.from + half;
                query.range.end = next;
            }
            result => break result?,
        }
    };
    let series = found.into_iter().map(|data| RawSeries {
        key: data.series.key.clone(),
        unit: data.series.unit,
        kind: data.series.kind,
        points: data.samples().collect(),
    });
    Ok(LogPage {
        series: series.collect(),
        events: events.filter(|event| event.time < next).collect(),
        next,
        more: next < settled,
    })
}
