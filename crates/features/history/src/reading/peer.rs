//! Serves the latest values and the local store to the nodes that run queries.

use crate::api::StoredMetricsQuery;
use crate::replication::segments;
use crate::seconds;
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT, Worker};
use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::history::{ScanEvents, ScannedEvents};
use peermon_api::{Call, Caller, Error, Route, Stream, Subscribe};
use peermon_model::{NodeId, Point, Selector, Timestamp};
use peermon_runtime::{Context, blocking, requester};
use peermon_storage::{
    Cursor, EventFilter, EventPage, LOCAL, Listing, ProcessList, RangeQuery, SeriesData,
    SeriesFilter, Store,
};
use peermon_timeseries::Bucket;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The time for which matching the latest values may occupy a thread.
const MATCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Points per message, which bounds the buffers of a query that reads many nodes.
const MESSAGE_POINTS: usize = 4096;

/// Reads the latest sample of each series that has not ended.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadLatest(pub(crate) SeriesFilter);

impl Subscribe for ReadLatest {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/latest")
        .costly()
        .timeout(READ_TIMEOUT);
}

/// Reads stored samples, as fast as the caller takes them. A series can be split into several
/// items. A node whose history is off responds with [`Error::NotFound`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadSamples(pub(crate) RangeQuery);

impl Subscribe for ReadSamples {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/samples")
        .costly()
        .timeout(READ_TIMEOUT);
}

/// Reads events, including replicas.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadEvents(pub(crate) EventFilter);

impl Call for ReadEvents {
    type Response = EventPage;
    const ROUTE: Route = Route::peer("history/events").costly().timeout(READ_TIMEOUT);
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
    cx.router.peer_call(&state, scan_events);
    cx.router.peer_call(&state, processes);
    cx.router.call(&state, metrics);
}

async fn latest(
    (cx, worker): (Context, Worker),
    from: NodeId,
    ReadLatest(filter): ReadLatest,
) -> Result<Stream<SeriesData>, Error> {
    let slot = worker.turn(from).await;
    let bus = Arc::clone(&cx.bus);
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let found = blocking(move || {
        let _slot = slot;
        matching(bus.latest(|_| true), &filter, &cancelled)
    });
    split(&cx, from, found.await??)
}

fn matching(
    points: Vec<Point>,
    filter: &SeriesFilter,
    cancelled: &CancellationToken,
) -> Result<Vec<SeriesData>, Error> {
    let deadline = Instant::now() + MATCH_TIME_MAX;
    let mut found = Vec::new();
    for point in points {
        if Instant::now() >= deadline || cancelled.is_cancelled() {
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
    let pages = worker.read_pages(from, Cursor::new(query.clone()));
    let segments = segments::read(cx.clone(), worker, from, query);
    Ok(send(cx, from, pages.chain(segments).boxed()))
}

/// Takes the next page only when `peer` has received the previous one.
fn send(cx: Context, peer: NodeId, pages: Stream<Vec<SeriesData>>) -> Stream<SeriesData> {
    let pages = pages.map(move |page| split(&cx, peer, page?));
    pages.try_flatten().boxed()
}

/// Divides a page into messages. It counts against `peer` until they have been sent.
fn split(cx: &Context, peer: NodeId, page: Vec<SeriesData>) -> Result<Stream<SeriesData>, Error> {
    let mut memory = cx.memory.for_request(&requester(peer));
    memory.grow(page.iter().map(SeriesData::memory_bytes).sum())?;

    let items = page.into_iter().flat_map(|data| {
        let length = data.buckets.len();
        let starts = (0..length).step_by(MESSAGE_POINTS);
        starts.map(move |start| SeriesData {
            series: Arc::clone(&data.series),
            buckets: data.buckets[start..length.min(start + MESSAGE_POINTS)].to_vec(),
        })
    });
    let items = items.map(move |item| {
        let _memory = &memory;
        Ok(item)
    });
    Ok(stream::iter(items).boxed())
}

async fn events(worker: Worker, from: NodeId, request: ReadEvents) -> Result<EventPage, Error> {
    let job = move |store: &mut Store| store.search_events(&request.0);
    Ok(worker.read(from, job).await?.0)
}

async fn scan_events(
    (cx, worker): (Context, Worker),
    from: NodeId,
    request: ScanEvents,
) -> Result<ScannedEvents, Error> {
    if !worker.is_enabled() {
        return Err(Error::NotFound(HISTORY_OFF.into()));
    }
    let filter = EventFilter {
        range: request.from..request.to,
        kind: request.kind,
        limit: usize::MAX,
        ..EventFilter::default()
    };
    let page = events(worker, from, ReadEvents(filter)).await?;

    // More events may share the last time, so the next page includes it if that makes progress.
    let tick = Duration::from_micros(1);
    let last = page.events.last().filter(|_| page.truncated);
    let next = last.map(|last| (last.event.time + tick).min(request.to - tick));
    let name = cx.host.name();
    let events = page.events.into_iter().map(|mut stored| {
        stored.event.node = if stored.origin == LOCAL {
            name.clone()
        } else {
            stored.origin
        };
        stored.event
    });
    Ok(ScannedEvents {
        events: events.collect(),
        next,
    })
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
    (cx, worker): (Context, Worker),
    caller: Caller,
    _: StoredMetricsQuery,
) -> Result<Vec<String>, Error> {
    let filter = SeriesFilter {
        selectors: vec![Selector::all()],
        targets: None,
        replicas: true,
    };
    let mut listing = Listing::new(filter);
    let mut memory = cx.memory.for_request(&caller.principal);
    let mut names = Vec::new();
    while !listing.is_done() {
        let _turn = worker.turn(cx.host.id()).await;
        let page;
        (page, listing) = worker.resume(listing, Store::list_metrics).await?;
        let text_bytes: usize = page.iter().map(String::len).sum();
        memory.grow(text_bytes + size_of_val(page.as_slice()))?;
        names.extend(page);
    }
    Ok(names)
}
