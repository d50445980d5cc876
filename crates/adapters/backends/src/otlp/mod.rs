//! The OpenTelemetry writer: OTLP over HTTP, with protobuf encoding.
//!
//! Series are converted as in OpenTelemetry's specification for Prometheus compatibility.

mod families;

use crate::backend::{Error, Rejection, WriteReport, Writer};
use crate::endpoint::Endpoint;
use crate::split;
use async_trait::async_trait;
use peermon_api::archive::{LogPage, RawSeries};
use peermon_model::names::JOB;
use peermon_model::{Kind, LabelSet, Timestamp, Unit, float};
use peermon_otlp::{
    AnyValue, Attribute, Bytes, CUMULATIVE, Data, ExportRequest, ExportResponse, Metric,
    NO_RECORDED_VALUE, NumberPoint, Resource, ResourceMetrics, ScopeMetrics, Times,
};
use prost::Message;
use std::collections::BTreeMap;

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
    async fn post(&self, request: ExportRequest) -> Result<Option<Rejection>, Error> {
        let body = self.0.post_protobuf(&[], request.encode_to_vec()).await?;
        let response = ExportResponse::decode(&*body).unwrap_or_default();
        let partial = response
            .partial_success
            .filter(|p| p.rejected_data_points > 0);
        Ok(partial.map(|partial| Rejection {
            samples: partial.rejected_data_points.unsigned_abs(),
            reason: format!("{:.300}", partial.error_message),
        }))
    }
}

fn request<'a>(series: impl Iterator<Item = &'a RawSeries>) -> ExportRequest {
    let mut by_resource = BTreeMap::<_, Vec<_>>::new();
    for series in series {
        let resource = (series.key.label(JOB), &series.key.target);
        by_resource.entry(resource).or_default().push(series);
    }

    let resources = by_resource.into_iter().map(|((job, instance), series)| {
        let (mut metrics, others) = families::assemble(&series);
        let mut by_metric = BTreeMap::<_, Vec<&RawSeries>>::new();
        for series in &others {
            let identity = (&series.key.metric, series.kind.name(), ucum(series.unit));
            by_metric.entry(identity).or_default().push(series);
        }
        metrics.extend(by_metric.values().map(|series| metric(series)));

        let attributes = vec![
            attribute("service.name", job),
            attribute("service.instance.id", instance),
        ];
        let scope = ScopeMetrics {
            metrics: metrics.iter().map(encode).collect(),
            ..ScopeMetrics::default()
        };
        let resource = ResourceMetrics {
            resource: Some(Resource { attributes }),
            scope_metrics: vec![encode(&scope)],
        };
        encode(&resource)
    });
    ExportRequest {
        resource_metrics: resources.collect(),
    }
}

/// Converts one or more series that have the same name, kind and unit.
fn metric(series: &[&RawSeries]) -> Metric {
    let data = Data {
        data_points: series.iter().flat_map(|one| data_points(one)).collect(),
        ..Data::default()
    };
    let mut metric = Metric {
        name: series[0].key.metric.clone(),
        unit: ucum(series[0].unit).into(),
        ..Metric::default()
    };
    match series[0].kind {
        Kind::Gauge => metric.gauge = Some(data),
        Kind::Counter => {
            metric.sum = Some(Data {
                aggregation_temporality: CUMULATIVE,
                is_monotonic: true,
                ..data
            });
        }
    }
    metric
}

/// Returns the encoded points of a series.
fn data_points(series: &RawSeries) -> impl Iterator<Item = Bytes> {
    let attributes = attributes(&series.key.labels);
    series.points.iter().map(move |&(time, value)| {
        let is_end = float::is_stale(value);
        let point = NumberPoint {
            as_double: (!is_end).then_some(value),
            as_int: None,
            attributes: attributes.clone(),
            flags: if is_end { NO_RECORDED_VALUE } else { 0 },
        };
        with_time(&point, time)
    })
}

/// Encodes a point of any type.
fn with_time(point: &impl Message, time: Timestamp) -> Bytes {
    let times = Times {
        start_time_unix_nano: 0,
        time_unix_nano: time.0.unsigned_abs().saturating_mul(1000),
    };
    // In protobuf, concatenation merges the fields of two messages.
    [times.encode_to_vec(), point.encode_to_vec()]
        .concat()
        .into()
}

/// Encodes the labels of a point. The resource has `job`.
fn attributes(labels: &LabelSet) -> Vec<Bytes> {
    let labels = labels.iter().filter(|(name, _)| *name != JOB);
    labels.map(|(name, value)| attribute(name, value)).collect()
}

/// Returns an encoded attribute.
fn attribute(key: &str, value: &str) -> Bytes {
    let attribute = Attribute {
        key: key.into(),
        value: Some(AnyValue {
            string_value: Some(value.into()),
            ..AnyValue::default()
        }),
    };
    encode(&attribute)
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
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
