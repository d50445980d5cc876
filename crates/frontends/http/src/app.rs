//! The state of the server and of one request.

use crate::access::{Access, Credential, Transport};
use crate::clients::{Quota, Quotas};
use crate::error::{ApiError, Counters};
use crate::limits;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use parking_lot::Mutex;
use peermon_api::{Caller, Dispatch, Error, Local, Reply, Role, Stream};
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

/// State shared by all requests.
pub(crate) struct App {
    pub(crate) service: Arc<dyn Local>,
    pub(crate) endpoints: Arc<dyn Dispatch>,
    pub(crate) access: Access,
    pub(crate) quotas: Quotas,
    /// See [`limits::SCRAPES_MAX`].
    pub(crate) scrapes: Arc<Semaphore>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timeouts: limits::Timeouts,
    pub(crate) stopping: watch::Sender<bool>,
}

impl App {
    /// Waits until the server is told to stop.
    pub(crate) async fn stopped(&self) {
        self.stopping.subscribe().wait_for(|stop| *stop).await.ok();
    }
}

/// An authenticated request's access to the server, within its client's quota.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) app: Arc<App>,
    pub(crate) transport: Transport,
    pub(crate) caller: Caller,
    pub(crate) credential: Credential,
    pub(crate) quota: Arc<Quota>,
    /// The replies that the response is made of, which stay charged for as long as they are kept.
    pub(crate) replies: Arc<Mutex<Vec<Stream<Vec<u8>>>>>,
}

/// Permission to build a response to `/metrics`. It ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct ScrapePermit {
    _permits: Arc<[OwnedSemaphorePermit; 2]>,
}

impl Scope {
    /// Waits for the response to a call.
    pub(crate) async fn receive(&self, reply: Reply) -> Result<Vec<u8>, Error> {
        let mut items = reply.await?;
        let response = items.next().await;
        self.replies.lock().push(items);
        response.ok_or_else(stopping)?
    }

    /// Checks the caller's role. The error asks a TCP client without a token to send one.
    pub(crate) fn require(&self, role: Role) -> Result<(), Error> {
        let has_token = matches!(self.credential, Credential::Token(_) | Credential::Proxy);
        match self.transport {
            Transport::Tcp { .. } if !has_token && self.caller.role < role => {
                Err(Error::Unauthorised(format!(
                    "this needs the {role} role; use the daemon's Unix socket, or send a token \
                     from `peermon access token add NAME --role {role}`"
                )))
            }
            _ => self.caller.require(role),
        }
    }

    /// Runs `call` on a worker thread, because building a response about a large cluster takes
    /// tens of milliseconds. A panic becomes a 500 and a timeout a 503.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Local) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.run(Box::new(move |service| drop(sender.send(call(service)))))
            .await?;
        receiver.await.map_err(|_| {
            let message = "internal error; see the daemon's log";
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message)
        })
    }

    /// Waits for the client's turn to build a response to `/metrics`.
    pub(crate) async fn admit_scrape(&self) -> Result<ScrapePermit, Error> {
        // The client's own permit comes first, so that it has only one place in the shared queue.
        let acquire = async {
            let own = self.quota.scrape.clone().acquire_owned().await.ok()?;
            let shared = self.app.scrapes.clone().acquire_owned().await.ok()?;
            Some(ScrapePermit {
                _permits: Arc::new([own, shared]),
            })
        };
        let permit = timeout(self.app.timeouts.call, acquire).await;
        permit.ok().flatten().ok_or_else(|| {
            Error::Unavailable("earlier scrapes have not finished; scrape less often".into())
        })
    }

    /// Reads a request body, enforcing the size limit and timeout.
    pub(crate) async fn read_body(&self, body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
        let too_large = || {
            let message = format!("the request body is too large; the limit is {bytes_max} bytes");
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
        };
        let size = body.size_hint();
        if size.lower() > bytes_max as u64 {
            return Err(too_large());
        }

        let largest = size.upper().unwrap_or(bytes_max as u64);
        let read = async {
            let _permit = match largest > limits::SMALL_BODY_BYTES_MAX as u64 {
                true => self.quota.uploads.acquire().await.ok(),
                false => None,
            };
            Limited::new(body, bytes_max).collect().await
        };
        match timeout(self.app.timeouts.body, read).await {
            Ok(Ok(body)) => {
                let body = body.to_bytes();
                if let Credential::Key(proof) = &self.credential {
                    crate::challenge::check_body(proof, &body)?;
                }
                Ok(body)
            }
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
            Ok(Err(error)) => {
                Err(Error::BadRequest(format!("cannot read the request body: {error}")).into())
            }
            Err(_) => {
                let seconds = self.app.timeouts.body.as_secs_f64();
                let message = format!("the request body was not received within {seconds} s");
                Err(ApiError::new(
                    StatusCode::REQUEST_TIMEOUT,
                    "timeout",
                    message,
                ))
            }
        }
    }

    // Not generic, so that tokio's task code is compiled once.
    async fn run(&self, job: Job) -> Result<(), Error> {
        let service = self.app.service.clone();
        let quota = self.quota.clone();
        let work = async {
            let permit = quota.calls.clone().acquire_owned().await;
            // The job counts against the quota even if the client disconnects.
            let job = move || {
                job(&*service);
                drop((permit, quota));
            };
            tokio::task::spawn_blocking(job).await.ok();
        };
        timeout(self.app.timeouts.call, work).await.map_err(|_| {
            Error::Unavailable(format!(
                "the daemon did not respond within {} s; check its log and the system load",
                self.app.timeouts.call.as_secs_f64()
            ))
        })
    }
}

type Job = Box<dyn FnOnce(&dyn Local) + Send>;

impl FromRequestParts<()> for Scope {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &()) -> Result<Self, !> {
        Ok(parts
            .extensions
            .remove()
            .expect("every routed request has a scope"))
    }
}

fn stopping() -> Error {
    Error::Unavailable("the daemon is stopping".into())
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("API types serialise to JSON")
}

pub(crate) fn json_response(mut json: Vec<u8>) -> Response {
    json.reserve_exact(1);
    json.push(b'\n');
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}

/// Returns the `Accept` header, or an empty string if there is none.
pub(crate) fn accept(headers: &HeaderMap) -> &str {
    headers
        .get(header::ACCEPT)
        .and_then(|v: &HeaderValue| v.to_str().ok())
        .unwrap_or_default()
}
