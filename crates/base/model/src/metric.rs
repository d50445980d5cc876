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
    /// Static host information: a string, or a number that rarely changes.
    Fact,
}

impl Kind {
    /// Returns the name used in JSON and in the documentation.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
            Kind::Fact => "fact",
        }
    }
}

/// The Prometheus name and labels of a metric, usually those of its node_exporter equivalent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prometheus {
    /// The metric's name, e.g. `node_cpu_seconds_total`.
    pub name: &'static str,
    /// Constant labels, e.g. `mode="idle"`.
    pub labels: &'static [(&'static str, &'static str)],
    /// The label that holds the instance, e.g. `cpu`. Empty if the metric has no instances.
    pub instance_label: &'static str,
    /// Whether to expose the metric as `untyped`, as node_exporter does for some counters.
    pub untyped: bool,
}

/// The definition of a metric.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metric {
    /// Lower-case dotted name, most general segment first. `{}` is a placeholder for the instance,
    /// as in `net.{}.rx.bytes`.
    pub name: Cow<'static, str>,
    /// Base unit of the values.
    pub unit: Unit,
    /// Gauge, counter or fact.
    pub kind: Kind,
    /// A one-sentence description.
    pub help: Cow<'static, str>,
    /// Explicit Prometheus name and labels, if any.
    pub prometheus: Option<Prometheus>,
}

impl Metric {
    /// Defines a gauge.
    pub const fn gauge(name: &'static str, unit: Unit, help: &'static str) -> Self {
        Metric {
            name: Cow::Borrowed(name),
            unit,
            kind: Kind::Gauge,
            help: Cow::Borrowed(help),
            prometheus: None,
        }
    }

    /// Defines a counter.
    pub const fn counter(name: &'static str, unit: Unit, help: &'static str) -> Self {
        Metric {
            name: Cow::Borrowed(name),
            unit,
            kind: Kind::Counter,
            help: Cow::Borrowed(help),
            prometheus: None,
        }
    }

    /// Defines a fact.
    pub const fn fact(name: &'static str, unit: Unit, help: &'static str) -> Self {
        Metric {
            name: Cow::Borrowed(name),
            unit,
            kind: Kind::Fact,
            help: Cow::Borrowed(help),
            prometheus: None,
        }
    }

    /// Sets the Prometheus name, the instance label (empty for none) and the constant labels.
    pub const fn prom(
        mut self,
        name: &'static str,
        instance_label: &'static str,
        labels: &'static [(&'static str, &'static str)],
    ) -> Self {
        self.prometheus = Some(Prometheus {
            name,
            labels,
            instance_label,
            untyped: false,
        });
        self
    }

    /// Sets the Prometheus name and marks the metric as `untyped`.
    pub const fn prom_untyped(mut self, name: &'static str) -> Self {
        self.prometheus = Some(Prometheus {
            name,
            labels: &[],
            instance_label: "",
            untyped: true,
        });
        self
    }

    /// Matches a full name against this metric. See [`match_pattern`].
    pub fn match_name<'a>(&self, name: &'a str) -> Option<Option<&'a str>> {
        match_pattern(&self.name, name)
    }

    /// Returns the name with the instance filled in: `net.{}.rx.bytes` and `eth0` give
    /// `net.eth0.rx.bytes`.
    pub fn full_name(&self, instance: Option<&str>) -> Cow<'_, str> {
        match instance {
            Some(i) => Cow::Owned(self.name.replacen("{}", i, 1)),
            None => Cow::Borrowed(&*self.name),
        }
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

/// Matches `name` against a pattern in which `{}` stands for a non-empty instance.
///
/// Returns `None` if it does not match, and otherwise the instance, if the pattern has one. An
/// instance may contain dots.
pub fn match_pattern<'a>(pattern: &str, name: &'a str) -> Option<Option<&'a str>> {
    let Some((prefix, suffix)) = pattern.split_once("{}") else {
        return (pattern == name).then_some(None);
    };
    let instance = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    (!instance.is_empty()).then_some(Some(instance))
}
