//! The Prometheus remote read endpoint.

use peermon_api::archive::RawSeries;
use peermon_api::history::{HistoryQuery, QUERY_TIMEOUT};
use peermon_api::{Call, Caller, Error, Route};
use peermon_backends::prometheus::{ReadQuery, ReadResponse, decode_read_request};
use peermon_model::SeriesKey;
use peermon_runtime::{Context, blocking, now};
use serde::{Deserialize, Serialize};

/// Serves the history of all nodes to Prometheus, using its remote read protocol.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct RemoteRead(Vec<u8>);

impl Call for RemoteRead {
    type Response = Vec<u8>;
    const ROUTE: Route =
        Route::raw("read", "application/x-protobuf", Some("snappy")).timeout(QUERY_TIMEOUT);
}

pub(crate) async fn serve(
    cx: Context,
    caller: Caller,
    request: RemoteRead,
) -> Result<Vec<u8>, Error> {
    let queries = decode_read_request(&request.0).map_err(|e| Error::BadRequest(e.to_string()))?;
    let mut results = Vec::new();
    for query in &queries {
        results.push(candidates(&cx, &caller, query).await?);
    }

    blocking(move || {
        let mut response = ReadResponse::default();
        for (query, candidates) in queries.iter().zip(results) {
            response.push(cx.bus.builtin(), query, &candidates);
        }
        response.encode()
    })
    .await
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
