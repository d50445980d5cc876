//! Streams as server-sent events.

use crate::access::Credential;
use crate::app::Scope;
use crate::error::ApiError;
use crate::limits;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::{FutureExt, StreamExt, future, stream};
use peermon_api::{Error, Route, Stream};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};

/// An event's type, unless it is the default one, and its data as one line of JSON.
pub(crate) type Event = (Option<&'static str>, Vec<u8>);

/// Ready events are written together until they reach this size.
const BATCH_BYTES: usize = 64 * 1024;

/// One stream's share of its client's quota.
pub(crate) struct StreamPermit {
    scope: Scope,
    permits: Vec<OwnedSemaphorePermit>,
}

impl StreamPermit {
    /// Reserves a stream from `route`, or returns [`Error::TooMany`].
    pub(crate) fn acquire(scope: &Scope, route: &Route) -> Result<StreamPermit, Error> {
        let empty = StreamPermit {
            scope: scope.clone(),
            permits: Vec::new(),
        };
        let permit = empty.with(&scope.quota.streams, scope.quota.streams_max)?;
        if route.is_table_stream {
            return permit.with(&scope.quota.table_streams, limits::SUBSCRIBERS_MAX);
        }
        Ok(permit)
    }

    /// Returns a response that lasts until `events` ends or fails, the client disconnects, its
    /// credential becomes invalid, or the server stops.
    pub(crate) fn respond(self, events: Stream<Event>) -> Response {
        let period = self.scope.app.timeouts.keep_alive;
        let mut keep_alive = interval_at(Instant::now() + period, period);
        keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let writer = Writer {
            events: Some(events),
            interrupted: interrupted(self.scope.clone()).boxed(),
            keep_alive,
            _permit: self,
        };

        let batches = stream::unfold(writer, |mut writer| async {
            Some((writer.next_batch().await?, writer))
        });
        // The comment tells the client that it will receive all later events.
        let body = stream::iter([b": subscribed\n\n".to_vec()]).chain(batches);
        // Without the second header, nginx would buffer events.
        let headers = [
            ("content-type", "text/event-stream"),
            ("x-accel-buffering", "no"),
        ];
        (headers, Body::from_stream(body.map(Ok::<_, !>))).into_response()
    }

    fn with(mut self, semaphore: &Arc<Semaphore>, limit: usize) -> Result<StreamPermit, Error> {
        let permit = semaphore.clone().try_acquire_owned().map_err(|_| {
            Error::TooMany(format!(
                "{} has too many open streams (limit {limit}); close one first",
                self.scope.caller.principal
            ))
        })?;
        self.permits.push(permit);
        Ok(self)
    }
}

struct Writer {
    /// `None` once the stream has ended.
    events: Option<Stream<Event>>,
    interrupted: future::BoxFuture<'static, Error>,
    keep_alive: Interval,
    _permit: StreamPermit,
}

impl Writer {
    async fn next_batch(&mut self) -> Option<Vec<u8>> {
        // A stream that is always ready must not occupy the runtime.
        tokio::task::coop::consume_budget().await;
        let events = self.events.as_mut()?;
        let mut next = tokio::select! {
            biased;
            error = &mut self.interrupted => Some(Err(error)),
            next = events.next() => Some(next?),
            _ = self.keep_alive.tick() => return Some(b": keep-alive\n\n".to_vec()),
        };

        let mut batch = Vec::new();
        while let Some(Ok((kind, data))) = &next {
            append(&mut batch, *kind, data);
            if batch.len() >= BATCH_BYTES {
                return Some(batch);
            }
            match events.next().now_or_never() {
                Some(ready) => next = ready,
                None => return Some(batch),
            }
        }

        if let Some(Err(error)) = next {
            let json = ApiError::from(error).to_json();
            append(&mut batch, Some("error"), json.trim_ascii_end());
        }
        self.events = None;
        Some(batch)
    }
}

fn append(batch: &mut Vec<u8>, kind: Option<&str>, data: &[u8]) {
    if let Some(kind) = kind {
        batch.extend_from_slice(format!("event: {kind}\n").as_bytes());
    }
    batch.extend_from_slice(b"data: ");
    batch.extend_from_slice(data);
    batch.extend_from_slice(b"\n\n");
}

/// Waits for a reason to end a stream early.
async fn interrupted(scope: Scope) -> Error {
    let revoked = async {
        while scope.app.access.is_valid(&scope.credential) {
            sleep(limits::CREDENTIAL_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = scope.app.stopped() => Error::Unavailable("the daemon is stopping".into()),
        () = revoked, if !matches!(scope.credential, Credential::None) => {
            Error::Unauthorised("the token, key or session is no longer valid; use a new one".into())
        }
    }
}
