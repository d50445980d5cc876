//! Streams of changes to the cluster table.

use crate::app::{Scope, to_json};
use crate::error::ApiError;
use crate::sse::{Event, StreamPermit};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use peermon_api::{Error, LiveQuery, LiveReader, NextEvent};
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Streams membership and record changes.
pub(crate) fn events(scope: &Scope) -> Result<Response, ApiError> {
    let permit = StreamPermit::acquire_for_table(scope)?;
    let events = scope.app.service.events()?;
    let events = stream::poll_fn(move |cx| {
        events.poll(cx).map(|next| match next {
            NextEvent::Event(event) => Some(Ok((Some(event.kind()), to_json(&event)))),
            NextEvent::Closed | NextEvent::Timeout => None,
        })
    });
    Ok(permit.respond(events.boxed()))
}

/// Streams the table and then its changes. While a client is slow, changes accumulate in the next
/// update.
///
/// The first update is computed before responding, so an invalid query produces an HTTP error.
pub(crate) async fn updates(scope: Scope, query: LiveQuery) -> Result<Response, ApiError> {
    let permit = StreamPermit::acquire_for_table(&scope)?;
    let (first, reader) = next_update(&scope, LiveReader::default(), query.clone()).await?;

    let period = Duration::from_secs_f64(query.seconds);
    let mut ticker = interval_at(Instant::now() + period, period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let rest = stream::try_unfold((reader, ticker), move |(reader, mut ticker)| {
        let (scope, query) = (scope.clone(), query.clone());
        async move {
            ticker.tick().await;
            match next_update(&scope, reader, query).await {
                Ok((update, reader)) => Ok(Some((update, (reader, ticker)))),
                Err(error) => Err(Error::Unavailable(error.message)),
            }
        }
    });
    Ok(permit.respond(stream::iter([Ok(first)]).chain(rest).boxed()))
}

async fn next_update(
    scope: &Scope,
    mut reader: LiveReader,
    query: LiveQuery,
) -> Result<(Event, LiveReader), ApiError> {
    let update = scope.call(move |service| {
        let update = service.live(&mut reader, &query)?;
        Ok(((Some("live"), to_json(&update)), reader))
    });
    update.await?
}
