use crate::metric::MetricRef;
use crate::usage::{GpuUsage, Usage};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

/// A value of a metric on this host.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The metric's definition.
    pub metric: MetricRef,
    /// The instance, such as an interface, disk or CPU. `None` for host-wide metrics.
    pub instance: Option<Arc<str>>,
    /// Additional Prometheus labels, e.g. a file system's device and type.
    pub labels: Option<Arc<[(&'static str, String)]>>,
    /// The value in base units.
    pub value: f64,
}

impl Sample {
    /// Returns the metric name with the instance filled in.
    pub fn name(&self) -> Cow<'_, str> {
        self.metric.full_name(self.instance.as_deref())
    }
}

/// The status of a collector after a collection round.
#[derive(Clone, Debug, PartialEq)]
pub struct CollectorReport {
    /// The collector's name.
    pub collector: &'static str,
    /// Wall-clock duration of the last run.
    pub duration: Duration,
    /// Time between runs. Zero means every round.
    pub interval: Duration,
    /// The error message if the run failed, in which case its metrics are absent.
    pub failure: Option<String>,
}

/// The output of one collection round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples {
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
    /// Returns the value of the sample with this full name.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.list.iter().find(|s| s.name() == name).map(|s| s.value)
    }
}
