//! The Prometheus remote read endpoint.

use peermon_api::archive::RawSeries;
use peermon_api::history::{HistoryQuery, QUERY_TIMEOUT};
use peermon_api::{Call, Caller, Error, Route};
use peermon_backends::prometheus::{ReadQuery, ReadResponse, decode_read_request};
use peermon_model::{SeriesKey, labels_bytes};
use peermon_runtime::{Context, Owner, Slots, blocking, now};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Requests in progress, and those of one caller. Each can occupy a CPU until its time limit.
const REQUESTS_MAX: usize = 6;
const REQUESTS_PER_CALLER_MAX: usize = 2;
/// The time for matching the patterns of a request against all candidates.
const MATCH_TIME_MAX: Duration = Duration::from_secs(5);
/// The memory of a candidate's point in all forms that it takes, and that of its series without
/// its own labels.
const POINT_BYTES: usize = 64;
const SERIES_BYTES: usize = 768;

/// Serves the history of all nodes to Prometheus, using its remote read protocol.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct RemoteRead(Vec<u8>);

impl Call for RemoteRead {
    type Response = Vec<u8>;
    const ROUTE: Route =
        Route::raw("read", "application/x-protobuf", Some("snappy")).timeout(QUERY_TIMEOUT);
}

pub(crate) fn register(cx: &Context) {
    let slots = Slots::new(REQUESTS_MAX, REQUESTS_PER_CALLER_MAX);
    cx.router.call(&(cx.clone(), slots), serve);
}

async fn serve(
    (cx, slots): (Context, Slots),
    caller: Caller,
    RemoteRead(body): RemoteRead,
) -> Result<Vec<u8>, Error> {
    let mut memory = cx.memory.reservation(Owner::from(&caller.identity));
    // The router keeps a second copy of the body.
    memory.grow(2 * body.len())?;
    let slot = slots.acquire(&caller.identity).await;

    let queries = decode_read_request(&body).map_err(|e| Error::BadRequest(e.to_string()))?;
    memory.grow(queries.iter().map(|query| query.memory_bytes).sum())?;
    let mut results = Vec::new();
    for query in &queries {
        let found = candidates(&cx, &caller, query).await?;
        memory.grow(found.iter().map(cost).sum())?;
        results.push(found);
    }

    blocking(move || {
        let _held = (slot, memory);
        let deadline = Instant::now() + MATCH_TIME_MAX;
        let mut response = ReadResponse::default();
        for (query, candidates) in queries.iter().zip(results) {
            let in_time = candidates.iter().take_while(|_| Instant::now() < deadline);
            response.push(cx.bus.builtin(), query, in_time);
        }
        if Instant::now() >= deadline {
            cx.count("export.remote_read.timed_out", 1);
            return Err(Error::TooMany(
                "matching the patterns took too long; simplify them, or name the metric".into(),
            ));
        }
        Ok(response.encode())
    })
    .await?
}

fn cost(series: &RawSeries) -> usize {
    SERIES_BYTES + 2 * labels_bytes(&series.key.labels) + series.points.len() * POINT_BYTES
}

/// Returns a superset of the series that match `query`.
async fn candidates(
    cx: &Context,
    caller: &Caller,
    query: &ReadQuery,
) -> Result<Vec<RawSeries>, Error> {
    let request = HistoryQuery {
        selector: query.selectors(cx.bus.builtin()),
        nodes: query.exact("instance").map(String::from),
        from: Some(query.from),
        to: Some(query.to.min(now())),
        raw: true,
        ..HistoryQuery::default()
    };
    if request.selector.is_empty() || request.from >= request.to {
        return Ok(Vec::new());
    }

    let response = match cx.call_as(caller.clone(), &request).await {
        // Prometheus also sends queries about metrics and instances that are not ours.
        Err(Error::NotFound(_) | Error::BadRequest(_)) => return Ok(Vec::new()),
        response => response?,
    };
    // The protocol has no way to mark a result as partial.
    cx.count(
        "export.remote_read.unanswered_nodes",
        response.unanswered.len() as u64,
    );

    let series = response.series.into_iter().map(|series| RawSeries {
        key: SeriesKey {
            target: series.node,
            metric: series.metric,
            labels: series.labels,
        },
        unit: series.unit,
        kind: series.kind,
        points: series.points,
    });
    Ok(series.collect())
}
