//! Receives OpenTelemetry metrics: OTLP over HTTP, in protobuf or JSON.

mod attributes;
mod senders;
#[cfg(test)]
mod tests;
mod translate;

use crate::definition::spec::Mode;
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::source::{Kind, Source};
use crate::polling::web::gunzip;
use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use peermon_otlp::{Encoding, ExportResponse, Status};
use senders::Senders;
use serde::Deserialize;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

pub(crate) const KIND: Kind = Kind {
    name: "otlp",
    mode: Mode::Listen { port: 4318 },
    credentials: |_| None,
    metrics: &[],
    build: |spec| Ok(Box::new(spec.options::<Otlp>()?)),
};

/// The size of a request, before and after decompression. It is gRPC's default, within which a
/// Collector's batches stay. Decoding can take 25 times as much.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The size of all requests that are being received. Senders of further ones are asked to retry.
const BODIES_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// The read buffer of a connection, which must fit the headers.
const BUFFER_BYTES_MAX: usize = 32 << 10;
/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 32;
/// The time limit of a connection, which carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Otlp {}

/// What all connections share.
struct Receiver {
    env: Env,
    /// The bytes that unfinished requests may still take.
    budget: Semaphore,
    senders: Mutex<Senders>,
}

type HttpError = (StatusCode, String);

#[async_trait]
impl Source for Otlp {
    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let address = env.spec().address()?;
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| RunError::Listen(address, error))?;
        let receiver = Arc::new(Receiver {
            env: env.clone(),
            budget: Semaphore::new(BODIES_BYTES_MAX),
            senders: Mutex::default(),
        });
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    let (stream, peer) =
                        accepted.map_err(|error| RunError::context("cannot accept", error))?;
                    if env.admit(peer.ip()) {
                        connections.push(serve(Arc::clone(&receiver), stream, peer.ip()));
                    }
                }
                Some(()) = connections.next() => {}
            }
        }
    }
}

async fn serve(receiver: Arc<Receiver>, stream: TcpStream, peer: IpAddr) {
    let service = hyper::service::service_fn(|request| respond(&receiver, request, peer));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    drop(tokio::time::timeout(CONNECTION_TIMEOUT, connection).await);
}

async fn respond(
    receiver: &Receiver,
    request: Request<Incoming>,
    peer: IpAddr,
) -> Result<Response<Full<Bytes>>, !> {
    let env = &receiver.env;
    let content_type = request.headers().get(CONTENT_TYPE);
    let given = content_type.and_then(|value| Encoding::of(value.to_str().ok()?));
    let encoding = given.unwrap_or(Encoding::Protobuf);
    let body = read_body(request, given, &receiver.budget).await;
    let admission = admit(env).await;
    let result = body.and_then(|body| {
        admission?;
        let body = Bytes::from(body);
        translate::read_request(env, &mut receiver.senders.lock(), encoding, &body)
            .map_err(|error| (StatusCode::BAD_REQUEST, format!("invalid OTLP: {error}")))
    });

    let warn = |problem: &str| env.warn(format!("request from {peer}: {problem}"));
    let (status, body) = match result {
        Ok(partial_success) => {
            if let Some(rejected) = &partial_success {
                warn(&rejected.error_message);
            }
            let response = ExportResponse { partial_success };
            (StatusCode::OK, encoding.encode(&response))
        }
        Err((status, message)) => {
            warn(&message);
            (status, encoding.encode(&Status { message }))
        }
    };

    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(encoding.content_type());
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

/// Fails with a status after which the sender tries again, if the daemon cannot store samples now.
async fn admit(env: &Env) -> Result<(), HttpError> {
    let Some(cx) = env.context() else {
        return Ok(());
    };
    let admitted = cx.admit_samples(&env.spec().producer(), 0).await;
    admitted.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn read_body(
    request: Request<Incoming>,
    encoding: Option<Encoding>,
    budget: &Semaphore,
) -> Result<Vec<u8>, HttpError> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST || head.uri.path() != "/v1/metrics" {
        return Err((StatusCode::NOT_FOUND, "expected POST /v1/metrics".into()));
    }
    if encoding.is_none() {
        let message = "set OTEL_EXPORTER_OTLP_PROTOCOL to http/protobuf or http/json";
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, message.into()));
    }

    let body = receive(body, budget).await?;
    let compression = head.headers.get(CONTENT_ENCODING);
    match compression.map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => Ok(body),
        Some(b"gzip") => match gunzip(&body, BODY_BYTES_MAX) {
            Ok(plain) if plain.len() <= BODY_BYTES_MAX => Ok(plain),
            Ok(_) => Err(too_large()),
            Err(error) => Err((StatusCode::BAD_REQUEST, error.to_string())),
        },
        Some(_) => {
            let message = "set OTEL_EXPORTER_OTLP_COMPRESSION to gzip or none";
            Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, message.into()))
        }
    }
}

/// Reads a body, and takes a permit from `budget` for each byte until it is complete.
async fn receive(
    mut body: impl Body<Data = Bytes> + Unpin,
    budget: &Semaphore,
) -> Result<Vec<u8>, HttpError> {
    let busy = |_| {
        let message = format!("requests in progress exceed {BODIES_BYTES_MAX} bytes; try again");
        (StatusCode::SERVICE_UNAVAILABLE, message)
    };
    let mut bytes = Vec::new();
    let mut permits = budget.try_acquire_many(0).map_err(busy)?;
    while let Some(frame) = body.frame().await {
        let data = frame
            .map_err(|_| too_large())?
            .into_data()
            .unwrap_or_default();
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        permits.merge(budget.try_acquire_many(data.len() as u32).map_err(busy)?);
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn too_large() -> HttpError {
    let message = format!("the body is incomplete or exceeds {BODY_BYTES_MAX} bytes");
    (StatusCode::PAYLOAD_TOO_LARGE, message)
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, bodies: &[&[u8]]) -> Result<(), RunError> {
    let mut senders = Senders::default();
    for body in bodies {
        let encoding = match body.first() {
            Some(b'{') => Encoding::Json,
            _ => Encoding::Protobuf,
        };
        let body = Bytes::copy_from_slice(body);
        translate::read_request(env, &mut senders, encoding, &body).map_err(RunError::other)?;
    }
    Ok(())
}
