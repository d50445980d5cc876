//! The Prometheus remote read endpoint.

use peermon_api::archive::RawSeries;
use peermon_api::history::QUERY_TIMEOUT;
use peermon_api::select::Select;
use peermon_api::{Call, Caller, Error, RawRequest, Route};
use peermon_backends::prometheus::{ReadQuery, ReadResponse, decode_read_request};
use peermon_model::{Escaping, labels_bytes};
use peermon_runtime::{Context, Slots, blocking, now};
use serde::{Deserialize, Serialize};

/// Requests in progress, and those of one caller. Each holds its whole result in memory.
const REQUESTS_MAX: usize = 6;
const REQUESTS_PER_CALLER_MAX: usize = 2;
/// The memory of a point in all forms that it takes, and that of its series without
/// its own labels.
const POINT_BYTES: usize = 64;
const SERIES_BYTES: usize = 768;
/// The clients that discard a whole result if a name in it has a character such as a dot.
const LEGACY_USER_AGENTS: [&str; 2] = ["Prometheus/1.", "Prometheus/2."];

/// Serves the history of all nodes to Prometheus, using its remote read protocol.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct RemoteRead(RawRequest);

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
    RemoteRead(request): RemoteRead,
) -> Result<Vec<u8>, Error> {
    let escaping = escaping(&request)?;
    let mut memory = cx.memory.for_request(&caller.principal);
    // The router keeps a second copy of the body.
    memory.grow(2 * request.body.len())?;
    let slot = slots.acquire(&caller.principal).await;

    let queries = decode_read_request(&request.body, escaping)
        .map_err(|error| Error::BadRequest(error.to_string()))?;
    memory.grow(queries.iter().map(|q| q.selector.memory_bytes()).sum())?;
    let mut results = Vec::new();
    for query in queries {
        let found = select(&cx, &caller, query).await?;
        memory.grow(found.iter().map(cost).sum())?;
        results.push(found);
    }

    blocking(move || {
        let _held = (slot, memory);
        let mut response = ReadResponse::default();
        for series in results {
            response.push(&series, escaping);
        }
        response.encode()
    })
    .await
}

/// Chooses the escaping of names. Only a reversible one lets a client ask for the names it gets.
fn escaping(request: &RawRequest) -> Result<Escaping, Error> {
    let is_legacy = LEGACY_USER_AGENTS
        .iter()
        .any(|agent| request.user_agent.starts_with(agent));
    match &*request.query {
        "" if is_legacy => Ok(Escaping::Values),
        "" | "escaping=allow-utf-8" => Ok(Escaping::AllowUtf8),
        "escaping=values" => Ok(Escaping::Values),
        _ => Err(Error::BadRequest(
            "unknown parameters; use escaping=allow-utf-8, escaping=values or none".into(),
        )),
    }
}

fn cost(series: &RawSeries) -> usize {
    SERIES_BYTES + 2 * labels_bytes(&series.key.labels.to_map()) + series.points.len() * POINT_BYTES
}

async fn select(cx: &Context, caller: &Caller, query: ReadQuery) -> Result<Vec<RawSeries>, Error> {
    let request = Select {
        selector: vec![query.selector],
        from: Some(query.from),
        to: Some(query.to.min(now())),
        ..Select::default()
    };
    if request.from >= request.to {
        return Ok(Vec::new());
    }

    let selection = match cx.call_as(caller.clone(), &request).await {
        // Prometheus also sends queries about metrics and instances that are not ours.
        Err(Error::NotFound(_)) => return Ok(Vec::new()),
        selection => selection?,
    };
    // The protocol has no way to mark a result as partial.
    if let Some(entry) = selection.unanswered.iter().find(|one| one.is_partial()) {
        return Err(Error::Unavailable(format!(
            "the answer would be incomplete: {} did not answer ({}), and no running node has all of its history",
            entry.node, entry.error
        )));
    }
    if let Some(gap) = selection.gap {
        return Err(Error::Conflict(format!(
            "the answer would be incomplete: {gap}"
        )));
    }
    Ok(selection.series.into_iter().map(Into::into).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_exact_unless_the_client_needs_escaping() {
        for (user_agent, query, expected) in [
            ("", "", Some(Escaping::AllowUtf8)),
            ("Prometheus/3.1.0", "", Some(Escaping::AllowUtf8)),
            ("Prometheus/2.42.0", "", Some(Escaping::Values)),
            (
                "Prometheus/2.55.0",
                "escaping=allow-utf-8",
                Some(Escaping::AllowUtf8),
            ),
            ("proxy", "escaping=values", Some(Escaping::Values)),
            ("", "escaping=underscores", None),
        ] {
            let request = RawRequest {
                query: query.into(),
                user_agent: user_agent.into(),
                ..RawRequest::default()
            };
            assert_eq!(escaping(&request).ok(), expected, "{user_agent} {query}");
        }
    }
}
