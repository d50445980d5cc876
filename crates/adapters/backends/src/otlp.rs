//! The OpenTelemetry writer: OTLP over HTTP, with protobuf encoding.
//!
//! Series are converted as in OpenTelemetry's specification for Prometheus compatibility.

use crate::backend::{Error, Rejection, WriteReport, Writer};
use crate::endpoint::Endpoint;
use crate::split;
use async_trait::async_trait;
use peermon_api::archive::{LogPage, RawSeries};
use peermon_model::names::JOB;
use peermon_model::{Kind, Unit, float};
use prost::Message;
use std::collections::BTreeMap;

/// The aggregation temporality of a counter.
const CUMULATIVE: i32 = 2;
/// The flag of a point that marks the end of a series.
const NO_RECORDED_VALUE: u32 = 1;

/// Sends samples to a URL that usually ends in `/v1/metrics`. Each job of a target is one resource.
pub struct Otlp(pub Endpoint);

#[async_trait]
impl Writer for Otlp {
    async fn write(&self, page: &LogPage) -> Result<WriteReport, Error> {
        let post = |part: Vec<usize>| {
            self.post(request(part.into_iter().map(|index| &page.series[index])))
        };
        Ok(WriteReport {
            rejection: split::send(&page.series, post).await?,
            ..WriteReport::default()
        })
    }
}

impl Otlp {
    /// Returns the part that the server rejected while it accepted the rest.
    async fn post(&self, request: Request) -> Result<Option<Rejection>, Error> {
        let body = self.0.post_protobuf(&[], request.encode_to_vec()).await?;
        let response = Response::decode(&*body).unwrap_or_default();
        let partial = response.partial_success.filter(|p| p.rejected > 0);
        Ok(partial.map(|partial| Rejection {
            samples: partial.rejected.unsigned_abs(),
            reason: format!("{:.300}", partial.message),
        }))
    }
}

fn request<'a>(series: impl Iterator<Item = &'a RawSeries>) -> Request {
    let mut by_resource = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for series in series {
        let key = &series.key;
        let metrics = by_resource
            .entry((key.label(JOB), &key.target))
            .or_default();
        let identity = (&key.metric, series.kind.name(), ucum(series.unit));
        metrics.entry(identity).or_default().push(series);
    }

    let resources = by_resource.into_iter().map(|((job, instance), metrics)| {
        let attributes = vec![
            attribute("service.name", job),
            attribute("service.instance.id", instance),
        ];
        let metrics = metrics.values().map(|series| metric(series)).collect();
        ResourceMetrics {
            resource: Some(Resource { attributes }),
            scopes: vec![ScopeMetrics { metrics }],
        }
    });
    Request {
        resources: resources.collect(),
    }
}

/// Converts one or more series that have the same name, kind and unit.
fn metric(series: &[&RawSeries]) -> Metric {
    let points = series.iter().flat_map(|one| data_points(one)).collect();
    let mut metric = Metric {
        name: series[0].key.metric.clone(),
        unit: ucum(series[0].unit).into(),
        gauge: None,
        sum: None,
    };
    match series[0].kind {
        Kind::Gauge => metric.gauge = Some(Gauge { points }),
        Kind::Counter => {
            metric.sum = Some(Sum {
                points,
                temporality: CUMULATIVE,
                is_monotonic: true,
            });
        }
    }
    metric
}

fn data_points(series: &RawSeries) -> impl Iterator<Item = DataPoint> {
    let labels = series.key.labels.iter().filter(|(name, _)| *name != JOB);
    let attributes: Vec<_> = labels.map(|(name, value)| attribute(name, value)).collect();
    series.points.iter().map(move |&(time, value)| {
        let is_end = float::is_stale(value);
        DataPoint {
            time_ns: time.0.unsigned_abs().saturating_mul(1000),
            value: (!is_end).then_some(value),
            attributes: attributes.clone(),
            flags: if is_end { NO_RECORDED_VALUE } else { 0 },
        }
    })
}

fn attribute(key: &str, value: &str) -> Attribute {
    Attribute {
        key: key.into(),
        value: Some(AnyValue {
            string: Some(value.into()),
        }),
    }
}

/// Returns the unit in the Unified Code for Units of Measure.
fn ucum(unit: Unit) -> &'static str {
    match unit {
        Unit::Ratio => "1",
        Unit::Bytes => "By",
        Unit::BytesPerSecond => "By/s",
        Unit::BitsPerSecond => "bit/s",
        Unit::Seconds => "s",
        Unit::PerSecond => "1/s",
        Unit::Hertz => "Hz",
        Unit::Celsius => "Cel",
        Unit::Watts => "W",
        Unit::Rpm => "1/min",
        Unit::Count | Unit::None => "",
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Request {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceMetrics>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ScopeMetrics {
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    unit: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Gauge>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Sum>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Gauge {
    #[prost(message, repeated, tag = "1")]
    points: Vec<DataPoint>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Sum {
    #[prost(message, repeated, tag = "1")]
    points: Vec<DataPoint>,
    #[prost(int32, tag = "2")]
    temporality: i32,
    #[prost(bool, tag = "3")]
    is_monotonic: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DataPoint {
    #[prost(fixed64, tag = "3")]
    time_ns: u64,
    #[prost(double, optional, tag = "4")]
    value: Option<f64>,
    #[prost(message, repeated, tag = "7")]
    attributes: Vec<Attribute>,
    #[prost(uint32, tag = "8")]
    flags: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected: i64,
    #[prost(string, tag = "2")]
    message: String,
}
