//! Streams incremental node table updates as server-sent events.

use crate::error::ApiError;
use crate::routes::App;
use axum::response::sse::{self, Sse};
use axum::response::{IntoResponse, Response};
use futures_core::Stream;
use peermon_api::{Error, LiveQuery, LiveReader, LiveUpdate};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

/// Updates queued for a slow client. While the queue is full, changes accumulate in the next
/// update.
const QUEUE_MAX: usize = 1;

/// Streams updates until the server stops, the client disconnects or `session` ends. Each update
/// refreshes the session.
///
/// The first update is computed before responding, so an invalid query produces an HTTP error.
pub(crate) async fn respond(
    app: Arc<App>,
    query: LiveQuery,
    session: Option<String>,
    permit: OwnedSemaphorePermit,
    mut stopped: watch::Receiver<bool>,
) -> Result<Response, ApiError> {
    let (mut reader, first) = next_update(&app, LiveReader::default(), &query).await?;
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);

    tokio::spawn(async move {
        let _permit = permit;
        let mut ticker = interval(Duration::from_secs_f64(query.seconds));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticker.tick().await;

        let mut update = first;
        loop {
            tokio::select! {
                sent = sender.send(update) => if sent.is_err() { return },
                _ = stopped.wait_for(|stop| *stop) => return,
            }
            tokio::select! {
                _ = ticker.tick() => {}
                () = sender.closed() => return,
                _ = stopped.wait_for(|stop| *stop) => return,
            }

            if session
                .as_deref()
                .is_some_and(|id| !app.sessions.refresh(id, Instant::now()))
            {
                return;
            }
            // End the stream on error. The client will reconnect.
            match next_update(&app, reader, &query).await {
                Ok(next) => (reader, update) = next,
                Err(_) => return,
            }
        }
    });

    Ok((UNBUFFERED, Sse::new(UpdateStream(receiver))).into_response())
}

/// Disables response buffering in nginx, which would delay events.
pub(crate) const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

/// Computes the next update as JSON and returns it with the advanced reader.
async fn next_update(
    app: &App,
    mut reader: LiveReader,
    query: &LiveQuery,
) -> Result<(LiveReader, String), ApiError> {
    let query = query.clone();
    let compute = move |service: &dyn peermon_api::Local| -> Result<(LiveReader, String), Error> {
        let update: LiveUpdate = service.live(&mut reader, &query)?;
        let text = serde_json::to_string(&update).expect("updates serialise to JSON");
        Ok((reader, text))
    };
    Ok(app.call(compute).await??)
}

struct UpdateStream(mpsc::Receiver<String>);

impl Stream for UpdateStream {
    type Item = Result<sse::Event, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0
            .poll_recv(cx)
            .map(|update| update.map(|text| Ok(sse::Event::default().event("live").data(text))))
    }
}
