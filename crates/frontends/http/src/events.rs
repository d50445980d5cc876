//! Member and record changes as server-sent events.

use crate::error::ApiError;
use crate::limits;
use crate::routes::App;
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_core::Stream;
use peermon_api::{Error, EventStream, NextEvent};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use tokio::sync::OwnedSemaphorePermit;

/// Returns a streaming response that ends when the server stops or `session` expires. The stream
/// holds `permit` until the client disconnects.
pub(crate) fn respond(
    events: EventStream,
    app: &Arc<App>,
    session: Option<String>,
    permit: OwnedSemaphorePermit,
) -> Response {
    let mut stopped = app.stopped.clone();
    let stop = Box::pin(async move {
        drop(stopped.wait_for(|stop| *stop).await);
    });
    let keep_alive = KeepAlive::new()
        .interval(app.timeouts.keep_alive)
        .text("keep-alive");
    let stream = Sse::new(Subscription {
        events,
        stop,
        app: app.clone(),
        session,
        confirmed: false,
        _permit: permit,
    })
    .keep_alive(keep_alive);
    (crate::live::UNBUFFERED, stream).into_response()
}

/// Returns the error for exceeding [`limits::SUBSCRIBERS_MAX`].
pub(crate) fn too_many_subscribers() -> ApiError {
    let message = format!(
        "too many open streams (limit {}); close one, or poll /api/v1/nodes instead",
        limits::SUBSCRIBERS_MAX
    );
    Error::TooMany(message).into()
}

struct Subscription {
    events: EventStream,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    app: Arc<App>,
    session: Option<String>,
    confirmed: bool,
    _permit: OwnedSemaphorePermit,
}

impl Stream for Subscription {
    type Item = Result<sse::Event, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.confirmed {
            self.confirmed = true;
            // Confirm the subscription, so the client knows that it will receive all later events.
            return Poll::Ready(Some(Ok(sse::Event::default().comment("subscribed"))));
        }

        if self.stop.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }

        match self.events.poll(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(NextEvent::Event(_))
                if self
                    .session
                    .as_deref()
                    .is_some_and(|id| !self.app.sessions.refresh(id, Instant::now())) =>
            {
                Poll::Ready(None)
            }
            Poll::Ready(NextEvent::Event(e)) => {
                let data = serde_json::to_string(&e).expect("events serialise to JSON");
                Poll::Ready(Some(Ok(sse::Event::default().event(e.kind()).data(data))))
            }
            Poll::Ready(NextEvent::Closed | NextEvent::Timeout) => Poll::Ready(None),
        }
    }
}
