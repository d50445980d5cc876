//! Metric definitions.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

/// The base unit of a metric. Values are stored in base units and scaled only for display.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A ratio from 0 to 1.
    Ratio,
    /// Bytes.
    Bytes,
    /// Bytes per second.
    #[serde(rename = "bytes/s")]
    BytesPerSecond,
    /// Bits per second (link speeds).
    #[serde(rename = "bits/s")]
    BitsPerSecond,
    /// Seconds.
    Seconds,
    /// Events per second.
    #[serde(rename = "1/s")]
    PerSecond,
    /// A dimensionless count.
    Count,
    /// Hertz.
    Hertz,
    /// Degrees Celsius.
    Celsius,
    /// Watts.
    Watts,
    /// Revolutions per minute (fan speeds).
    Rpm,
    /// No unit: a string or a plain number.
    None,
}

impl Unit {
    /// Returns the name used in JSON and in the documentation.
    pub const fn name(self) -> &'static str {
        match self {
            Unit::Ratio => "ratio",
            Unit::Bytes => "bytes",
            Unit::BytesPerSecond => "bytes/s",
            Unit::BitsPerSecond => "bits/s",
            Unit::Seconds => "seconds",
            Unit::PerSecond => "1/s",
            Unit::Count => "count",
            Unit::Hertz => "hertz",
            Unit::Celsius => "celsius",
            Unit::Watts => "watts",
            Unit::Rpm => "rpm",
            Unit::None => "none",
        }
    }
}

/// The type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A value that can increase and decrease.
    Gauge,
    /// A value that only increases. It resets when the host or the daemon restarts.
    Counter,
}

impl Kind {
    /// Returns the name used in JSON and in the documentation.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
        }
    }
}

/// The definition of a metric.
///
/// ```
/// use peermon_model::{Metric, Unit};
///
/// static CPU: Metric = Metric::counter("node_cpu_seconds_total", Unit::Seconds, "CPU time.")
///     .with_labels(&["cpu", "mode"]);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metric {
    /// The name: node_exporter's if it has the metric, and otherwise `peermon_`, the subject, the
    /// base unit and, for a counter, `_total`.
    pub name: Cow<'static, str>,
    /// Base unit of the values.
    pub unit: Unit,
    /// Gauge or counter.
    pub kind: Kind,
    /// A one-sentence description.
    pub help: Cow<'static, str>,
    /// The names of the labels. A [`Sample`](crate::Sample) has a value for each.
    pub labels: &'static [&'static str],
}

impl Metric {
    /// Defines a gauge without labels.
    pub const fn gauge(name: &'static str, unit: Unit, help: &'static str) -> Self {
        Metric::new(name, unit, Kind::Gauge, help)
    }

    /// Defines a counter without labels.
    pub const fn counter(name: &'static str, unit: Unit, help: &'static str) -> Self {
        Metric::new(name, unit, Kind::Counter, help)
    }

    const fn new(name: &'static str, unit: Unit, kind: Kind, help: &'static str) -> Self {
        Metric {
            name: Cow::Borrowed(name),
            unit,
            kind,
            help: Cow::Borrowed(help),
            labels: &[],
        }
    }

    /// Sets the names of the labels.
    #[must_use]
    pub const fn with_labels(mut self, labels: &'static [&'static str]) -> Self {
        self.labels = labels;
        self
    }
}

/// A cheaply cloned reference to a metric's definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetricRef {
    /// A built-in metric.
    Static(&'static Metric),
    /// A metric defined at run time, which is freed with its last sample.
    Shared(Arc<Metric>),
}

impl MetricRef {
    /// Returns whether this refers to the same definition as `metric`, by address.
    pub fn is(&self, metric: &Metric) -> bool {
        std::ptr::eq(&raw const **self, metric)
    }
}

impl std::ops::Deref for MetricRef {
    type Target = Metric;

    fn deref(&self) -> &Metric {
        match self {
            MetricRef::Static(metric) => metric,
            MetricRef::Shared(metric) => metric,
        }
    }
}

impl From<&'static Metric> for MetricRef {
    fn from(metric: &'static Metric) -> Self {
        MetricRef::Static(metric)
    }
}

impl From<Metric> for MetricRef {
    fn from(metric: Metric) -> Self {
        MetricRef::Shared(Arc::new(metric))
    }
}
