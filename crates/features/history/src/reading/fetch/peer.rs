//! Serves the events, process lists and metric names of the local store to the nodes that run queries.

use crate::api::StoredMetricsQuery;
use crate::reading::context::probes::Ping;
use crate::seconds;
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT, Worker};
use peermon_api::history::{ScanEvents, ScannedEvents};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{NodeId, Selector, Timestamp};
use peermon_runtime::Context;
use peermon_storage::{EventFilter, EventPage, LOCAL, Listing, ProcessList, SeriesFilter, Store};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Asks a node for the stored events that match a filter, from its own log and from its copies of other nodes' logs.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadEvents(pub(crate) EventFilter);

impl Call for ReadEvents {
    type Response = EventPage;
    const ROUTE: Route = Route::peer("history/events").costly().timeout(READ_TIMEOUT);
}

/// Asks for the stored process list of `node` that was recorded closest to the time `at`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadProcesses {
    pub(crate) node: String,
    pub(crate) at: Timestamp,
}

impl Call for ReadProcesses {
    type Response = Option<ProcessList>;
    const ROUTE: Route = Route::peer_binary("history/processes").costly();
}

pub(crate) fn register(cx: &Context, worker: &Worker) {
    cx.router.peer_call(&(), |(), _, _: Ping| async { Ok(()) });
    let state = (cx.clone(), worker.clone());
    cx.router.peer_call(worker, events);
    cx.router.peer_call(&state, scan_events);
    cx.router.peer_call(worker, processes);
    cx.router.call(&state, metrics);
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

    // Events come newest first. If the page was truncated, `next` is the exclusive end of the next page's range. It
    // lies just after the last returned event, because events with the same timestamp may have been cut off. It is
    // also kept below `request.to`, so that the caller never repeats the same request.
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
    worker: Worker,
    from: NodeId,
    ReadProcesses { node, at }: ReadProcesses,
) -> Result<Option<ProcessList>, Error> {
    let job = move |store: &mut Store| store.processes_near(&node, seconds(at));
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
    let mut names = BTreeSet::new();
    while !listing.is_done() {
        let _turn = worker.turn(cx.host.id()).await;
        let page;
        (page, listing) = worker.resume(listing, Store::list_metrics).await?;
        for name in page.into_iter().map(|series| series.key.metric) {
            let bytes = name.len() + 2 * size_of::<String>();
            memory.grow(bytes * usize::from(names.insert(name)))?;
        }
    }
    Ok(names.into_iter().collect())
}
