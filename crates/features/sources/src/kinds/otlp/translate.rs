//! Converts OTLP to series, by OpenTelemetry's specification for Prometheus compatibility. Names
//! and values are not translated.

use super::attributes::{DecodeError, labels};
use super::senders::{Digest, Sender, Senders, digest};
use crate::error::Refusal;
use crate::polling::buffer::{Period, Update, one_line, set_label};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use peermon_model::{Float, Kind, LabelSet, Labels, Timestamp, Unit, labels_bytes};
use peermon_otlp::{
    Bytes, DELTA, Data, Encoding, ExponentialPoint, ExportRequest, HistogramPoint, Metric,
    NO_RECORDED_VALUE, NumberPoint, Quantile, Rejected, ResourceMetrics, ScopeMetrics,
    SummaryPoint, Times,
};
use peermon_runtime::Alias;
use std::time::Duration;

/// The buckets or quantiles of one point.
const BUCKETS_MAX: usize = 512;
/// The memory of the names and labels that are copied to each sample of a metric.
const COMMON_BYTES_MAX: usize = 8 << 10;
/// A point keeps its own time, by which two nodes that both get it count it once, if that is this close to its arrival.
/// Otherwise the sender's clock may be wrong, and the point would be in no rule's window.
const LAG_MAX: Duration = Duration::from_secs(30);
const LEAD_MAX: Duration = Duration::from_secs(2);

/// Records the samples of a request, and returns what was refused.
///
/// Fails if the request cannot be decoded. The samples before that place are kept.
pub(super) fn read_request(
    env: &Env,
    senders: &mut Senders,
    encoding: Encoding,
    body: &Bytes,
) -> Result<Option<Rejected>, DecodeError> {
    let mut reader = Reader {
        env,
        senders,
        encoding,
        body,
        is_repetition: None,
        arrival: peermon_runtime::now(),
        rejected: None,
    };
    for resource in encoding.decode::<ExportRequest>(body)?.resource_metrics {
        reader.read_resource(encoding.decode(&resource)?)?;
    }
    Ok(reader.rejected)
}

/// The state of one request.
struct Reader<'a> {
    env: &'a Env,
    senders: &'a mut Senders,
    encoding: Encoding,
    body: &'a [u8],
    /// Whether the request has been received before. It is looked up at the first delta.
    is_repetition: Option<bool>,
    arrival: Timestamp,
    rejected: Option<Rejected>,
}

/// The resource and instrumentation scope of some metrics.
struct Origin<'a> {
    sender: &'a Sender,
    labels: Labels,
    scope: Digest,
}

/// A data point of any type.
struct Point {
    attributes: Vec<Bytes>,
    flags: u32,
    parts: Result<Vec<Part>, PointError>,
}

/// Why a data point cannot become samples.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum PointError {
    #[error("its name, service or scope is too long")]
    NameTooLong,
    #[error("it has too many buckets")]
    TooManyBuckets,
    #[error("its bucket counts do not match its bounds")]
    BucketMismatch,
    #[error("it has too many quantiles")]
    TooManyQuantiles,
    #[error(
        "only the count and the sum of an exponential histogram are stored; set \
         OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION to explicit_bucket_histogram"
    )]
    Exponential,
}

/// One of the samples of a data point.
struct Part {
    suffix: &'static str,
    /// `le` or `quantile`, and its value.
    label: Option<(&'static str, f64)>,
    shape: Shape,
    value: Option<f64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Gauge,
    /// A sum that can decrease.
    UpDown,
    Counter,
}

/// Decodes a point of a metric.
type Decode = fn(Encoding, &Data, &Bytes) -> Result<Point, DecodeError>;

impl Reader<'_> {
    fn read_resource(&mut self, resource: ResourceMetrics) -> Result<(), DecodeError> {
        let attributes = resource.resource.unwrap_or_default().attributes;
        let sender = self.senders.identify(labels(self.encoding, &attributes)?);
        for scope in &resource.scope_metrics {
            self.read_scope(&sender, self.encoding.decode(scope)?)?;
        }

        if !sender.info.is_empty() && !resource.scope_metrics.is_empty() {
            let info = Sample::gauge("target_info", Unit::None, 1.0).labels(sender.info.clone());
            let info = self.sent_by(&sender, info.help("The attributes of a resource."));
            self.env
                .push(info)
                .unwrap_or_else(|error| self.env.warn(error));
        }
        Ok(())
    }

    fn read_scope(&mut self, sender: &Sender, metrics: ScopeMetrics) -> Result<(), DecodeError> {
        let scope = metrics.scope.unwrap_or_default();
        let attributes = labels(self.encoding, &scope.attributes)?.into_iter();
        let mut labels: Labels = attributes
            .map(|(key, value)| (format!("otel_scope_{key}"), value))
            .collect();
        set_label(&mut labels, "otel_scope_name", &scope.name);
        set_label(&mut labels, "otel_scope_version", &scope.version);
        set_label(&mut labels, "otel_scope_schema_url", &metrics.schema_url);

        let origin = Origin {
            sender,
            // A sender that gets a further label has new series, whose totals are not new.
            scope: digest(&(sender.resource, &sender.labels, &labels)),
            labels,
        };
        for metric in &metrics.metrics {
            self.read_metric(&origin, self.encoding.decode(metric)?)?;
        }
        Ok(())
    }

    fn read_metric(&mut self, origin: &Origin<'_>, mut metric: Metric) -> Result<(), DecodeError> {
        metric.description = one_line(&metric.description);
        let names = origin.sender.job.iter().chain(&origin.sender.instance);
        let common_bytes = metric.name.len()
            + names.map(String::len).sum::<usize>()
            + labels_bytes(&origin.labels);

        let types: [(_, Decode); 5] = [
            (&metric.gauge, gauge),
            (&metric.sum, sum),
            (&metric.histogram, histogram),
            (&metric.exponential_histogram, exponential_histogram),
            (&metric.summary, summary),
        ];
        for (data, decode) in types {
            let Some(data) = data else { continue };
            for encoded in &data.data_points {
                let mut point = decode(self.encoding, data, encoded)?;
                if common_bytes > COMMON_BYTES_MAX {
                    point.parts = Err(PointError::NameTooLong);
                }
                let period = self.period(&self.encoding.decode(encoded)?);
                let update = if point.flags & NO_RECORDED_VALUE != 0 {
                    Update::End
                } else if data.aggregation_temporality == DELTA {
                    // Without a start, two equal deltas can be two events.
                    if period.start.is_some() && self.is_repetition() {
                        continue;
                    }
                    Update::Delta(period)
                } else {
                    let is_sender_known = self.senders.has_exported(origin.scope, period.end);
                    Update::Total {
                        period,
                        is_sender_known,
                    }
                };
                let time = self.time(period);
                if let Err(refusal) = self.record(origin, &metric, point, update, time) {
                    self.senders.forget(origin.scope);
                    self.reject(&refusal);
                } else if metric.exponential_histogram.is_some() {
                    self.reject(&Refusal::invalid(&metric.name, PointError::Exponential));
                }
            }
        }
        Ok(())
    }

    fn is_repetition(&mut self) -> bool {
        *self
            .is_repetition
            .get_or_insert_with(|| self.senders.is_repetition(self.body))
    }

    fn reject(&mut self, refusal: &Refusal) {
        let rejected = self.rejected.get_or_insert_default();
        rejected.rejected_data_points += 1;
        rejected.error_message = refusal.to_string();
    }

    fn time(&self, period: Period) -> Timestamp {
        let plausible = self.arrival - LAG_MAX..=self.arrival + LEAD_MAX;
        match plausible.contains(&period.end) {
            true => period.end,
            false => self.arrival,
        }
    }

    /// Records the parts of a point, and returns the last refusal.
    fn record(
        &self,
        origin: &Origin<'_>,
        metric: &Metric,
        point: Point,
        update: Update,
        time: Timestamp,
    ) -> Result<(), Refusal> {
        let parts = point
            .parts
            .map_err(|error| Refusal::invalid(&metric.name, error))?;
        // The scope covers the labels of the resource too.
        let is_json = self.encoding == Encoding::Json;
        let point_alias = Alias::of((origin.scope, &metric.name, is_json, &point.attributes));
        let job = origin.sender.job.as_deref();

        let mut decoded = None;
        let mut has_value = false;
        let mut refusal = None;
        for part in parts {
            let (update, value) = match (update, part.value) {
                (Update::End, _) => (update, f64::NAN),
                (_, None) => continue,
                (_, Some(value)) if part.shape == Shape::Gauge => (Update::Set, value),
                (_, Some(value)) => (update, value),
            };
            has_value = true;
            let label = part.label.map(|(name, number)| (name, number.to_bits()));
            let alias = Alias::of((point_alias, part.suffix, label));
            let reading = part.reading(time, value);
            if let Some(result) = self.env.record_known(alias, job, &reading, update) {
                refusal = result.err().or(refusal);
                continue;
            }

            let labels = match &decoded {
                Some(labels) => labels,
                None => &*decoded.insert(self.labels(origin, metric, &point.attributes)?),
            };
            let sample = part.describe(reading, metric, labels.clone());
            let sample = Sample {
                time: Some(time),
                ..self.sent_by(origin.sender, sample)
            };
            refusal = self.env.record_as(alias, sample, update).err().or(refusal);
        }

        if !has_value {
            return Err(Refusal::invalid(&metric.name, "a point has no value"));
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Returns the labels of a point with these attributes, and those of its scope.
    fn labels(
        &self,
        origin: &Origin<'_>,
        metric: &Metric,
        attributes: &[Bytes],
    ) -> Result<Labels, Refusal> {
        let mut labels = labels(self.encoding, attributes)
            .map_err(|error| Refusal::invalid(&metric.name, error))?;
        for (name, value) in &origin.labels {
            set_label(&mut labels, name, value);
        }
        LabelSet::check(&labels).map_err(|error| Refusal::invalid(&metric.name, error))?;
        Ok(labels)
    }

    fn sent_by(&self, sender: &Sender, mut sample: Sample) -> Sample {
        for (name, value) in &sender.labels {
            set_label(&mut sample.labels, name, value);
        }
        Sample {
            target: sender.instance.clone(),
            job: sender.job.clone(),
            time: Some(self.arrival),
            ..sample
        }
    }

    fn period(&self, times: &Times) -> Period {
        let known = |nanos: u64| (nanos != 0).then_some(Timestamp((nanos / 1000) as i64));
        Period {
            start: known(times.start_time_unix_nano),
            end: known(times.time_unix_nano).unwrap_or(self.arrival),
        }
    }
}

impl Part {
    fn new(suffix: &'static str, shape: Shape, value: Option<f64>) -> Part {
        Part {
            suffix,
            label: None,
            shape,
            value,
        }
    }

    fn bucket(bound: f64, count: Option<f64>) -> Part {
        Part {
            label: Some(("le", bound)),
            ..Part::new("_bucket", Shape::Counter, count)
        }
    }

    /// Returns a sample without a name or labels.
    fn reading(&self, time: Timestamp, value: f64) -> Sample {
        Sample {
            kind: match self.shape {
                Shape::Counter => Kind::Counter,
                Shape::Gauge | Shape::UpDown => Kind::Gauge,
            },
            time: Some(time),
            ..Sample::gauge("", Unit::None, value)
        }
    }

    /// Gives a [reading](Part::reading) its name, labels, unit and help text.
    fn describe(&self, reading: Sample, metric: &Metric, mut labels: Labels) -> Sample {
        if let Some((name, number)) = self.label {
            let special = Float(number).special_name();
            let text = special.map_or_else(|| number.to_string(), String::from);
            set_label(&mut labels, name, &text);
        }
        let unit = match self.suffix {
            "_count" | "_bucket" => Unit::Count,
            _ => base_unit(&metric.unit),
        };
        Sample {
            metric: [&metric.name, self.suffix].concat(),
            unit,
            ..reading.labels(labels).help(metric.description.clone())
        }
    }
}

fn gauge(encoding: Encoding, _: &Data, encoded: &Bytes) -> Result<Point, DecodeError> {
    Ok(number(encoding.decode(encoded)?, Shape::Gauge))
}

fn sum(encoding: Encoding, data: &Data, encoded: &Bytes) -> Result<Point, DecodeError> {
    let shape = if data.is_monotonic {
        Shape::Counter
    } else {
        Shape::UpDown
    };
    Ok(number(encoding.decode(encoded)?, shape))
}

fn number(point: NumberPoint, shape: Shape) -> Point {
    let value = point.as_double.or(point.as_int.map(|n| n as f64));
    Point {
        attributes: point.attributes,
        flags: point.flags,
        parts: Ok(vec![Part::new("", shape, value)]),
    }
}

fn histogram(encoding: Encoding, _: &Data, encoded: &Bytes) -> Result<Point, DecodeError> {
    let point: HistogramPoint = encoding.decode(encoded)?;
    Ok(Point {
        parts: buckets(&point),
        attributes: point.attributes,
        flags: point.flags,
    })
}

fn buckets(point: &HistogramPoint) -> Result<Vec<Part>, PointError> {
    let bounds = &point.explicit_bounds;
    let counts = &point.bucket_counts;
    if bounds.len() > BUCKETS_MAX {
        return Err(PointError::TooManyBuckets);
    }
    if !counts.is_empty() && counts.len() != bounds.len() + 1 {
        return Err(PointError::BucketMismatch);
    }

    let mut parts = totals(point.count, point.sum);
    let mut below = Some(0.0);
    for (index, bound) in bounds.iter().enumerate() {
        below = below
            .zip(counts.get(index))
            .map(|(sum, count)| sum + *count as f64);
        if *bound != f64::INFINITY {
            parts.push(Part::bucket(*bound, below));
        }
    }
    parts.push(Part::bucket(f64::INFINITY, Some(point.count as f64)));
    Ok(parts)
}

/// Only Prometheus's native histograms can hold the buckets.
fn exponential_histogram(
    encoding: Encoding,
    _: &Data,
    encoded: &Bytes,
) -> Result<Point, DecodeError> {
    let point: ExponentialPoint = encoding.decode(encoded)?;
    Ok(Point {
        parts: Ok(totals(point.count, point.sum)),
        attributes: point.attributes,
        flags: point.flags,
    })
}

fn summary(encoding: Encoding, _: &Data, encoded: &Bytes) -> Result<Point, DecodeError> {
    let point: SummaryPoint = encoding.decode(encoded)?;
    let mut parts = totals(point.count, Some(point.sum));
    for encoded in point.quantile_values.iter().take(BUCKETS_MAX) {
        let Quantile { quantile, value } = encoding.decode(encoded)?;
        parts.push(Part {
            label: Some(("quantile", quantile)),
            ..Part::new("", Shape::Gauge, Some(value))
        });
    }
    let is_complete = point.quantile_values.len() <= BUCKETS_MAX;
    Ok(Point {
        attributes: point.attributes,
        flags: point.flags,
        parts: is_complete
            .then_some(parts)
            .ok_or(PointError::TooManyQuantiles),
    })
}

fn totals(count: u64, sum: Option<f64>) -> Vec<Part> {
    vec![
        Part::new("_count", Shape::Counter, Some(count as f64)),
        Part::new("_sum", Shape::Counter, sum),
    ]
}

/// Recognises the base units in the Unified Code for Units of Measure.
fn base_unit(code: &str) -> Unit {
    match code {
        "s" => Unit::Seconds,
        "By" => Unit::Bytes,
        "By/s" => Unit::BytesPerSecond,
        "bit/s" => Unit::BitsPerSecond,
        "1/s" => Unit::PerSecond,
        "Hz" => Unit::Hertz,
        "Cel" => Unit::Celsius,
        "W" => Unit::Watts,
        _ => Unit::None,
    }
}
