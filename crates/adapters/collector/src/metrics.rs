//! Helpers for declaring metrics and emitting samples.

use peermon_model::vitals::VITALS;
use peermon_model::{Metric, Sample};
use std::borrow::Cow;
use std::sync::Arc;

/// Declares a static for each metric, and a `METRICS` slice that lists them all.
macro_rules! metrics {
    ($($vis:vis $name:ident = $metric:expr;)*) => {
        $($vis static $name: &peermon_model::Metric = $metric;)*
        pub(crate) static METRICS: &[&peermon_model::Metric] = &[$($name),*];
    };
}
pub(crate) use metrics;

/// Returns the metric of a built-in vital. In a static, an unknown name is a compile error.
pub(crate) const fn vital(name: &str) -> &'static Metric {
    let mut i = 0;
    while i < VITALS.len() {
        if let Cow::Borrowed(n) = &VITALS[i].metric.name
            && bytes_eq(n.as_bytes(), name.as_bytes())
        {
            return &VITALS[i].metric;
        }
        i += 1;
    }
    panic!("unknown vital")
}

const fn bytes_eq(a: &[u8], b: &[u8]) -> bool {
    let mut i = 0;
    while i < a.len() && i < b.len() && a[i] == b[i] {
        i += 1;
    }
    i == a.len() && i == b.len()
}

/// Appends a host-wide sample.
pub(crate) fn push(out: &mut Vec<Sample>, metric: &'static Metric, value: impl IntoValue) {
    out.push(Sample {
        metric: metric.into(),
        instance: None,
        labels: None,
        value: value.into_value(),
    });
}

/// Appends a host-wide sample if `value` is `Some`.
pub(crate) fn push_opt(
    out: &mut Vec<Sample>,
    metric: &'static Metric,
    value: Option<impl IntoValue>,
) {
    if let Some(v) = value {
        push(out, metric, v);
    }
}

/// Appends a sample for one instance, such as a CPU or a disk.
pub(crate) fn push_instance(
    out: &mut Vec<Sample>,
    metric: &'static Metric,
    instance: &Arc<str>,
    value: impl IntoValue,
) {
    out.push(Sample {
        metric: metric.into(),
        instance: Some(Arc::clone(instance)),
        labels: None,
        value: value.into_value(),
    });
}

/// Appends a sample for one instance if `value` is `Some`.
pub(crate) fn push_instance_opt(
    out: &mut Vec<Sample>,
    metric: &'static Metric,
    instance: &Arc<str>,
    value: Option<impl IntoValue>,
) {
    if let Some(v) = value {
        push_instance(out, metric, instance, v);
    }
}

/// Conversion to a sample value. Integers above 2^53 lose precision.
pub(crate) trait IntoValue {
    fn into_value(self) -> f64;
}

impl IntoValue for f64 {
    fn into_value(self) -> f64 {
        self
    }
}

impl IntoValue for u64 {
    fn into_value(self) -> f64 {
        self as f64
    }
}

impl IntoValue for bool {
    fn into_value(self) -> f64 {
        f64::from(u8::from(self))
    }
}

/// Returns the metrics whose Prometheus name starts with `prefix`, each with the rest of that name.
///
/// node_exporter derives many names from kernel field names, so the suffix identifies the field to
/// parse.
pub(crate) fn by_prometheus_suffix(
    list: &'static [&'static Metric],
    prefix: &'static str,
) -> impl Iterator<Item = (&'static str, &'static Metric)> {
    list.iter()
        .filter_map(move |metric| Some((metric.prometheus?.name.strip_prefix(prefix)?, *metric)))
}
