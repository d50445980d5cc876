use crate::metric::MetricRef;
use crate::usage::{GpuUsage, Usage};
use crate::{SeriesKey, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// A value of a metric on this host.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The metric's definition.
    pub metric: MetricRef,
    /// The values of the metric's labels.
    pub labels: LabelValues,
    /// The value in base units.
    pub value: f64,
}

impl Sample {
    /// Creates a sample of a metric without labels.
    pub fn new(metric: impl Into<MetricRef>, value: f64) -> Sample {
        Sample::labelled(metric, LabelValues::default(), value)
    }

    /// Creates a sample with one value for each label of the metric.
    pub fn labelled(
        metric: impl Into<MetricRef>,
        labels: impl Into<LabelValues>,
        value: f64,
    ) -> Sample {
        let sample = Sample {
            metric: metric.into(),
            labels: labels.into(),
            value,
        };
        debug_assert_eq!(
            sample.metric.labels.len(),
            sample.labels.iter().count(),
            "the labels of {}",
            sample.metric.name
        );
        sample
    }

    /// Returns the value of a label, or `None` if the metric does not have it.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.label_pairs()
            .find_map(|(n, v)| (n == name).then_some(v))
    }

    /// Returns the key of the sample's series on the node `target`.
    pub fn key(&self, target: &str) -> SeriesKey {
        let pairs = self.label_pairs().filter(|(_, value)| !value.is_empty());
        SeriesKey {
            target: target.into(),
            metric: self.metric.name.to_string(),
            labels: pairs.collect(),
        }
    }

    fn label_pairs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.metric.labels.iter().copied().zip(self.labels.iter())
    }
}

/// The values of a metric's labels, in the order of their names. An empty value omits its label.
///
/// Clones share the text, so a collector can keep one for each device.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LabelValues(Option<Arc<[Box<str>]>>);

impl LabelValues {
    /// Returns the values.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|all| all.iter().map(AsRef::as_ref))
    }
}

impl<T: AsRef<str>> FromIterator<T> for LabelValues {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let values: Arc<[Box<str>]> = values.into_iter().map(|v| v.as_ref().into()).collect();
        LabelValues((!values.is_empty()).then_some(values))
    }
}

impl<T: AsRef<str>, const N: usize> From<[T; N]> for LabelValues {
    fn from(values: [T; N]) -> Self {
        values.into_iter().collect()
    }
}

impl From<&LabelValues> for LabelValues {
    fn from(values: &LabelValues) -> Self {
        values.clone()
    }
}

/// The status of a collector after a collection round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CollectorReport {
    /// The collector's name.
    pub collector: &'static str,
    /// Wall-clock duration of the last run.
    pub duration: Duration,
    /// Time between runs. Zero means every round.
    pub interval: Duration,
    /// The error message if the run failed, in which case its metrics are absent.
    pub failure: Option<String>,
    /// The fraction of one CPU that the collector needs at its normal interval, or zero if the CPU
    /// budget does not apply to it.
    pub load: f64,
    /// The factor by which the CPU budget has lengthened `interval`, if it has.
    pub slowdown: Option<f64>,
}

/// The output of one collection round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples {
    /// When the round began. A collector has no clock, so its caller sets this.
    pub time: Timestamp,
    /// The samples.
    pub list: Vec<Sample>,
    /// The part of `list` that repeats earlier rounds because its collectors were not due.
    pub reused: std::ops::Range<usize>,
    /// One report per collector.
    pub reports: Vec<CollectorReport>,
    /// The top processes and users. `None` if unavailable or disabled.
    pub usage: Option<Arc<Usage>>,
    /// The processes using GPUs. `None` if unavailable or disabled.
    pub gpu_usage: Option<Arc<[GpuUsage]>>,
}

impl Samples {
    /// Returns the value of the first sample of the metric with this name or alias.
    pub fn value(&self, name: &str) -> Option<f64> {
        let name = crate::names::resolve_alias(name).map_or(name, |metric| &metric.name);
        let sample = self.list.iter().find(|sample| sample.metric.name == name);
        sample.map(|sample| sample.value)
    }
}
