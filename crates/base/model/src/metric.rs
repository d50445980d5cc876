//! Metric definitions and the registry that indexes them by name.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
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

    /// Formats a value of this metric with its unit.
    pub fn format(&self, value: f64) -> String {
        // An MTU is conventionally written as 9000 B, not 8.8 KiB.
        if self.name.ends_with(".mtu") {
            return format!("{value:.0} B");
        }
        if self.unit == Unit::BytesPerSecond && crate::vitals::find(&self.name).is_some() {
            return crate::units::vital_rate(value);
        }
        crate::units::format(self.unit, value)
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

/// Built-in metric definitions, indexed by name or name pattern.
#[derive(Clone, Default, Debug)]
pub struct Registry {
    by_name: BTreeMap<&'static str, &'static Metric>,
}

impl Registry {
    /// Creates a registry of the built-in facts and vitals and the metrics in `lists`.
    ///
    /// # Panics
    ///
    /// Panics if two metrics share a name but differ in unit or kind.
    pub fn new<'a>(lists: impl IntoIterator<Item = &'a [&'static Metric]>) -> Self {
        let mut by_name = BTreeMap::new();
        let builtin = crate::facts::FACTS
            .iter()
            .map(|f| &f.metric)
            .chain(crate::vitals::VITALS.iter().map(|v| &v.metric));
        let extra = lists.into_iter().flat_map(|l| l.iter().copied());

        for metric in builtin.chain(extra) {
            let previous = by_name.insert(&*metric.name, metric);
            assert!(
                previous.is_none_or(|o| o.unit == metric.unit && o.kind == metric.kind),
                "conflicting definitions of metric {}",
                metric.name
            );
        }
        Registry { by_name }
    }

    /// Returns all metrics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &'static Metric> + '_ {
        self.by_name.values().copied()
    }

    /// Resolves a full name such as `net.eth0.rx.bytes` to its metric and instance.
    ///
    /// An exact name takes precedence over patterns, and a longer pattern over a shorter one.
    pub fn resolve<'a>(&self, name: &'a str) -> Option<(&'static Metric, Option<&'a str>)> {
        if let Some(metric) = self.find(name) {
            return Some((metric, None));
        }
        self.iter()
            .filter_map(|metric| Some((metric, metric.match_name(name)?)))
            .max_by_key(|(metric, _)| metric.name.len())
    }

    /// Returns the metric with exactly this name or name pattern.
    pub fn find(&self, name: &str) -> Option<&'static Metric> {
        self.by_name.get(name).copied()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_names_resolve_to_metric_and_instance() {
        let registry = Registry::new([]);
        assert_eq!(
            registry
                .resolve("nic.eth0.1.mtu")
                .map(|(a, i)| (&*a.name, i)),
            Some(("nic.{}.mtu", Some("eth0.1")))
        );
        assert_eq!(
            registry.resolve("cpu.busy").map(|(a, i)| (&*a.name, i)),
            Some(("cpu.busy", None))
        );
        assert_eq!(registry.resolve("nic..mtu"), None);
        assert_eq!(registry.resolve("queue.length"), None);
    }

    #[test]
    fn most_specific_pattern_wins() {
        static SPACE: Metric = Metric::gauge("fs.{}.free", Unit::Bytes, "");
        static INODES: Metric = Metric::gauge("fs.{}.inodes.free", Unit::Count, "");
        let registry = Registry::new([&[&SPACE, &INODES][..]]);
        assert_eq!(
            registry.resolve("fs./data.inodes.free"),
            Some((&INODES, Some("/data")))
        );
    }
}
