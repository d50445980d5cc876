//! The OpenTelemetry writer: OTLP over HTTP, with protobuf encoding.

use crate::backend::{Error, Writer};
use crate::endpoint::Endpoint;
use async_trait::async_trait;
use peermon_api::archive::{LogPage, RawSeries};
use peermon_model::{Kind, Unit};
use prost::Message;
use std::collections::BTreeMap;

/// The aggregation temporality of a counter.
const CUMULATIVE: i32 = 2;

/// Sends samples to a URL that usually ends in `/v1/metrics`. Each target is one resource.
pub struct Otlp(pub Endpoint);

#[async_trait]
impl Writer for Otlp {
    async fn write(&self, page: &LogPage) -> Result<(), Error> {
        let mut by_target = BTreeMap::<&str, Vec<Metric>>::new();
        for series in &page.series {
            by_target
                .entry(&series.key.target)
                .or_default()
                .push(metric(series));
        }
        let resources = by_target.into_iter().map(|(target, metrics)| {
            let attributes = vec![
                attribute("service.name", "peermon"),
                attribute("service.instance.id", target),
                attribute("host.name", target),
            ];
            ResourceMetrics {
                resource: Some(Resource { attributes }),
                scopes: vec![ScopeMetrics { metrics }],
            }
        });
        let request = Request {
            resources: resources.collect(),
        };

        let response = self.0.post_protobuf(&[], request.encode_to_vec()).await?;
        match Response::decode(&*response)
            .unwrap_or_default()
            .partial_success
        {
            Some(PartialSuccess {
                rejected: rejected @ 1..,
                message,
            }) => Err(Error::Invalid(format!(
                "the server rejected {rejected} samples: {message:.300}"
            ))),
            _ => Ok(()),
        }
    }
}

fn metric(series: &RawSeries) -> Metric {
    let attributes: Vec<_> = series
        .key
        .labels
        .iter()
        .map(|(name, value)| attribute(name, value))
        .collect();
    let points = series.points.iter().map(|(time, value)| DataPoint {
        time_ns: time.0.unsigned_abs().saturating_mul(1000),
        value: Some(*value),
        attributes: attributes.clone(),
    });
    let points = points.collect();

    let (gauge, sum) = match series.kind {
        Kind::Counter => (
            None,
            Some(Sum {
                points,
                temporality: CUMULATIVE,
                is_monotonic: true,
            }),
        ),
        Kind::Gauge | Kind::Fact => (Some(Gauge { points }), None),
    };
    Metric {
        name: series.key.metric.clone(),
        unit: ucum(series.unit).into(),
        gauge,
        sum,
    }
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
