//! Serves the local store to the nodes that run queries.

use crate::api::StoredMetricsQuery;
use crate::worker::Worker;
use crate::{builtin_selector, ceil_seconds, seconds, timestamp};
use futures_util::{StreamExt, stream};
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_api::{Call, Caller, Error, Identity, Route, Stream, Subscribe};
use peermon_model::{NodeId, Timestamp, units};
use peermon_runtime::{Context, Owner, now};
use peermon_storage::{
    self as storage, EventFilter, EventPage, LOCAL, ProcessList, RangeQuery, SeriesData,
    SeriesFilter, Store,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Points in one read of the store, which take 16 MB.
pub(crate) const POINTS_MAX: usize = 400_000;
/// The time for which one read may occupy the store's thread, which also records.
const STORE_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for reading one node's store.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Points per message, which keeps it below the transport's limit.
const MESSAGE_POINTS: usize = 50_000;
/// Seconds after which all samples of a given time have reached the store.
const SETTLE_SECONDS: i64 = 3;
/// A reader that is further ahead of the clock gets an error, because it would wait unnoticed.
const AHEAD_MAX: Duration = Duration::from_mins(1);

/// Reads samples. A long series is split into several items.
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
    cx.router
        .peer_subscribe(&(cx.clone(), worker.clone()), samples);
    cx.router.peer_call(worker, events);
    cx.router
        .peer_call(&(cx.clone(), worker.clone()), processes);
    cx.router.peer_call(worker, log);
    cx.router.call(&(cx.host.id(), worker.clone()), metrics);
}

async fn samples(
    (cx, worker): (Context, Worker),
    from: NodeId,
    ReadSamples(query): ReadSamples,
) -> Result<Stream<SeriesData>, Error> {
    let job = move |store: &mut Store| {
        store.read_untrusted(&query, POINTS_MAX, Instant::now() + STORE_TIME_MAX)
    };
    let (found, slot) = worker.read(from, job).await?;
    let mut memory = cx.memory.reservation(Owner::from(&Identity::Peer(from)));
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
        selectors: vec![builtin_selector("*")],
        targets: None,
        replicas: true,
    };
    let (series, _) = worker
        .read(local, move |store| store.series(&filter))
        .await?;
    let names: BTreeSet<_> = series.iter().map(|series| &series.key.metric).collect();
    Ok(names.into_iter().cloned().collect())
}

async fn log(worker: Worker, from: NodeId, request: ReadLog) -> Result<LogPage, Error> {
    let settled = timestamp(seconds(now()) - SETTLE_SECONDS);
    let ahead = request.from.since(settled);
    if ahead > AHEAD_MAX {
        return Err(Error::Unavailable(format!(
            "the export's position is {} ahead of that node's clock; correct the clock, wait, or \
             give the export a new `name`",
            units::seconds(ahead.as_secs_f64())
        )));
    }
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
    let from = ceil_seconds(request.from);
    let mut next = timestamp(store.page_end(&filter, from, MESSAGE_POINTS)?).min(settled);

    let page = store.events_since(request.from)?;
    if page.truncated
        && let Some(last) = page.events.last()
    {
        next = next.min(last.event.time.max(request.from + Duration::from_micros(1)));
    }
    let events = page.events.into_iter().map(|stored| stored.event);

    let query = RangeQuery {
        filter,
        range: from..ceil_seconds(next),
        step: 0,
        totals: true,
    };
    let series = store
        .read_own(&query, POINTS_MAX)?
        .into_iter()
        .map(|data| RawSeries {
            key: data.series.key.clone(),
            unit: data.series.unit,
            kind: data.series.kind,
            points: data
                .samples()
                .map(|(time, value)| (timestamp(time), value))
                .collect(),
        });
    Ok(LogPage {
        series: series.collect(),
        events: events.filter(|event| event.time < next).collect(),
        next,
        more: next < settled,
    })
}
