//! Receives OpenTelemetry metrics: OTLP over HTTP, with protobuf encoding.

use crate::env::Env;
use crate::sample::Sample;
use crate::source::{Kind, Source};
use crate::spec::Mode;
use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use peermon_model::{Labels, Unit};
use prost::Message;
use serde::Deserialize;
use std::convert::Infallible;
use std::io::Read;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

pub(crate) const KIND: Kind = Kind {
    name: "otlp",
    mode: Mode::Listen { port: 4318 },
    secrets: &[],
    build: |spec| Ok(Box::new(spec.options::<Otlp>()?)),
};

const PROTOBUF: &str = "application/x-protobuf";
/// The size of a request, before and after decompression. Decoding can take twelve times as much.
const BODY_BYTES_MAX: usize = 2 << 20;
/// The size of all requests that are being received. Senders of further ones are asked to retry.
const BODIES_BYTES_MAX: usize = 4 * BODY_BYTES_MAX;
/// The read buffer of a connection, which must fit the headers.
const BUFFER_BYTES_MAX: usize = 32 << 10;
/// The attributes that are read from one list. It is far more than a series may have as labels.
const ATTRIBUTES_MAX: usize = 256;
/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 32;
/// The time limit of a connection, which carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The aggregation temporality of values that must be added up.
const DELTA: i32 = 1;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Otlp {}

type HttpError = (StatusCode, String);

#[async_trait]
impl Source for Otlp {
    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let address = env.spec().address()?;
        let listener = (TcpListener::bind(address).await)
            .map_err(|error| format!("cannot listen on {address}: {error}"))?;
        let budget = Arc::new(Semaphore::new(BODIES_BYTES_MAX));
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    let (stream, peer) = accepted.map_err(|e| format!("cannot accept: {e}"))?;
                    if env.admit(peer.ip()) {
                        connections.push(serve(env.clone(), Arc::clone(&budget), stream, peer.ip()));
                    }
                }
                Some(()) = connections.next() => {}
            }
        }
    }
}

async fn serve(env: Env, budget: Arc<Semaphore>, stream: TcpStream, peer: IpAddr) {
    let service =
        hyper::service::service_fn(|request| respond(env.clone(), &budget, request, peer));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    drop(tokio::time::timeout(CONNECTION_TIMEOUT, connection).await);
}

async fn respond(
    env: Env,
    budget: &Semaphore,
    request: Request<Incoming>,
    peer: IpAddr,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let result = read_body(request, budget).await.and_then(|body| {
        let invalid = |error| (StatusCode::BAD_REQUEST, format!("invalid OTLP: {error}"));
        read_request(&env, &body).map_err(invalid)
    });
    let (status, problem, body) = match result {
        Ok(rejected) if rejected.points == 0 => (StatusCode::OK, None, Vec::new()),
        Ok(rejected) => {
            let problem = rejected.message.clone();
            let rejected = Some(rejected);
            (
                StatusCode::OK,
                Some(problem),
                ExportResponse { rejected }.encode_to_vec(),
            )
        }
        Err((status, message)) => (
            status,
            Some(message.clone()),
            Status { message }.encode_to_vec(),
        ),
    };
    if let Some(problem) = problem {
        env.warn(format!("request from {peer}: {problem}"));
    }

    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    (response.headers_mut()).insert(CONTENT_TYPE, HeaderValue::from_static(PROTOBUF));
    Ok(response)
}

async fn read_body(request: Request<Incoming>, budget: &Semaphore) -> Result<Vec<u8>, HttpError> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST || head.uri.path() != "/v1/metrics" {
        return Err((StatusCode::NOT_FOUND, "expected POST /v1/metrics".into()));
    }
    if head.headers.get(CONTENT_TYPE).is_none_or(|t| t != PROTOBUF) {
        let message = "set OTEL_EXPORTER_OTLP_PROTOCOL to http/protobuf";
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, message.into()));
    }

    let body = receive(body, budget).await?;
    if head
        .headers
        .get(CONTENT_ENCODING)
        .is_none_or(|e| e != "gzip")
    {
        return Ok(body);
    }
    let mut plain = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(&*body).take(BODY_BYTES_MAX as u64 + 1);
    match decoder.read_to_end(&mut plain) {
        Ok(..=BODY_BYTES_MAX) => Ok(plain),
        Ok(_) => Err(too_large()),
        Err(error) => Err((StatusCode::BAD_REQUEST, format!("invalid gzip: {error}"))),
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

/// Pushes the samples of a request, and returns what was refused.
fn read_request(env: &Env, body: &[u8]) -> Result<Rejected, prost::DecodeError> {
    let mut rejected = Rejected::default();
    for resource in ExportRequest::decode(body)?.resources {
        let resource = ResourceMetrics::decode(&*resource)?;
        let mut attributes = labels(&resource.resource.unwrap_or_default().attributes)?;
        let names = [
            ("service.name", "service"),
            ("service.instance.id", "instance"),
        ];
        let rename = |(key, label): (&str, &str)| {
            let value = attributes.remove(key)?;
            Some((label.into(), crate::buffer::one_line(&value)))
        };
        let common: Labels = names.into_iter().filter_map(rename).collect();

        for metric in resource.scopes.iter().flat_map(|scope| &scope.metrics) {
            let mut metric = Metric::decode(&**metric)?;
            // These are copied to each sample.
            metric.name = crate::buffer::one_line(&metric.name);
            metric.description = crate::buffer::one_line(&metric.description);
            metric.read(&mut |mut sample: Sample, is_delta| {
                sample.labels.extend(common.clone());
                let result = if is_delta {
                    env.add(sample)
                } else {
                    env.push(sample)
                };
                if let Err(message) = result {
                    (rejected.points, rejected.message) = (rejected.points + 1, message);
                }
            })?;
        }
    }
    Ok(rejected)
}

impl Metric {
    /// Passes each sample to `push`, with whether it must be added to the previous value.
    fn read(&self, push: &mut dyn FnMut(Sample, bool)) -> Result<(), prost::DecodeError> {
        let (unit, scale) = base_unit(&self.unit);
        let describe = |sample: Sample, labels| Sample {
            labels,
            ..sample.help(self.description.clone())
        };

        for data in self.gauge.iter().chain(&self.sum) {
            for point in &data.points {
                let point = NumberPoint::decode(&**point)?;
                let Some(value) = point.double.or(point.integer.map(|n| n as f64)) else {
                    continue;
                };
                let sample = if data.is_monotonic {
                    Sample::counter(&self.name, unit, value * scale)
                } else {
                    Sample::gauge(&self.name, unit, value * scale)
                };
                push(
                    describe(sample, labels(&point.attributes)?),
                    data.temporality == DELTA,
                );
            }
        }

        type Decode = fn(&[u8]) -> Result<Vec<Vec<u8>>, prost::DecodeError>;
        let distributions: [(_, Decode); 3] = [
            (&self.histogram, |p| {
                Ok(HistogramPoint::decode(p)?.attributes)
            }),
            (&self.exponential, |p| Ok(Resource::decode(p)?.attributes)),
            (&self.summary, |p| Ok(SummaryPoint::decode(p)?.attributes)),
        ];
        for (data, attributes) in distributions {
            let Some(data) = data else { continue };
            for point in &data.points {
                let (totals, labels) = (Totals::decode(&**point)?, labels(&attributes(point)?)?);
                for (suffix, unit, value) in [
                    ("count", Unit::Count, totals.count as f64),
                    ("sum", unit, totals.sum * scale),
                ] {
                    let sample = Sample::counter(format!("{}.{suffix}", self.name), unit, value);
                    push(describe(sample, labels.clone()), data.temporality == DELTA);
                }
            }
        }
        Ok(())
    }
}

/// Converts attributes to labels. Those with a list, a map or bytes are left out.
fn labels(attributes: &[Vec<u8>]) -> Result<Labels, prost::DecodeError> {
    let mut labels = Labels::new();
    for attribute in attributes {
        let Attribute { key, value } = Attribute::decode(&**attribute)?;
        let value = value.unwrap_or_default();
        let text = (value.string)
            .or(value.boolean.map(|flag| flag.to_string()))
            .or(value.integer.map(|number| number.to_string()))
            .or(value.double.map(|number| number.to_string()));
        labels.extend(text.map(|text| (key, text)));
        if labels.len() >= ATTRIBUTES_MAX {
            break;
        }
    }
    Ok(labels)
}

/// Converts from the Unified Code for Units of Measure. Returns the factor to the base unit.
fn base_unit(code: &str) -> (Unit, f64) {
    match code {
        "s" => (Unit::Seconds, 1.0),
        "ms" => (Unit::Seconds, 1e-3),
        "us" => (Unit::Seconds, 1e-6),
        "ns" => (Unit::Seconds, 1e-9),
        "By" => (Unit::Bytes, 1.0),
        "By/s" => (Unit::BytesPerSecond, 1.0),
        "bit/s" => (Unit::BitsPerSecond, 1.0),
        "%" => (Unit::Ratio, 0.01),
        "1/s" => (Unit::PerSecond, 1.0),
        "Hz" => (Unit::Hertz, 1.0),
        "Cel" => (Unit::Celsius, 1.0),
        "W" => (Unit::Watts, 1.0),
        _ => (Unit::None, 1.0),
    }
}

// Repeated messages stay encoded until they are used. An empty one takes two bytes in a request,
// and would otherwise take hundreds in memory.

#[derive(Message)]
struct ExportRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    resources: Vec<Vec<u8>>,
}

#[derive(Message)]
struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

/// Also the attributes of a point of an exponential histogram.
#[derive(Message)]
struct Resource {
    #[prost(bytes = "vec", repeated, tag = "1")]
    attributes: Vec<Vec<u8>>,
}

#[derive(Message)]
struct ScopeMetrics {
    #[prost(bytes = "vec", repeated, tag = "2")]
    metrics: Vec<Vec<u8>>,
}

#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    description: String,
    #[prost(string, tag = "3")]
    unit: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Data>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Data>,
    #[prost(message, optional, tag = "9")]
    histogram: Option<Data>,
    #[prost(message, optional, tag = "10")]
    exponential: Option<Data>,
    #[prost(message, optional, tag = "11")]
    summary: Option<Data>,
}

#[derive(Message)]
struct Data {
    #[prost(bytes = "vec", repeated, tag = "1")]
    points: Vec<Vec<u8>>,
    #[prost(int32, tag = "2")]
    temporality: i32,
    #[prost(bool, tag = "3")]
    is_monotonic: bool,
}

#[derive(Message)]
struct NumberPoint {
    #[prost(double, optional, tag = "4")]
    double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    integer: Option<i64>,
    #[prost(bytes = "vec", repeated, tag = "7")]
    attributes: Vec<Vec<u8>>,
}

/// The fields that the points of all histograms and summaries have.
#[derive(Message)]
struct Totals {
    #[prost(fixed64, tag = "4")]
    count: u64,
    #[prost(double, tag = "5")]
    sum: f64,
}

#[derive(Message)]
struct HistogramPoint {
    #[prost(bytes = "vec", repeated, tag = "9")]
    attributes: Vec<Vec<u8>>,
}

#[derive(Message)]
struct SummaryPoint {
    #[prost(bytes = "vec", repeated, tag = "7")]
    attributes: Vec<Vec<u8>>,
}

#[derive(Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string: Option<String>,
    #[prost(bool, optional, tag = "2")]
    boolean: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    integer: Option<i64>,
    #[prost(double, optional, tag = "4")]
    double: Option<f64>,
}

#[derive(Message)]
struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    rejected: Option<Rejected>,
}

#[derive(Message)]
struct Rejected {
    #[prost(int64, tag = "1")]
    points: i64,
    #[prost(string, tag = "2")]
    message: String,
}

#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    #[tokio::test]
    async fn unfinished_requests_share_one_budget() {
        let budget = Semaphore::new(100);
        let sixty = || Bytes::from_static(&[0; 60]);
        let frames = stream::iter([Ok::<_, Infallible>(Frame::data(sixty()))]);
        let stalled = StreamBody::new(frames.chain(stream::pending()));
        let mut stalled = Box::pin(receive(stalled, &budget));
        assert_eq!((&mut stalled).now_or_never(), None);

        let refused = receive(Full::new(sixty()), &budget).await;
        assert_eq!(
            refused.expect_err("no room").0,
            StatusCode::SERVICE_UNAVAILABLE
        );
        drop(stalled);
        assert_eq!(receive(Full::new(sixty()), &budget).await, Ok(vec![0; 60]));
    }
}
