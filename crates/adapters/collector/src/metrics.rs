//! Helpers for declaring metrics and emitting samples.

use peermon_model::vitals::VITALS;
use peermon_model::{LabelValues, Metric, Sample};
use std::collections::HashSet;

/// Declares a static for each metric, and a `METRICS` slice that lists them all.
macro_rules! metrics {
    ($($(#[$attribute:meta])* $vis:vis $name:ident = $metric:expr;)*) => {
        $($(#[$attribute])* $vis static $name: &peermon_model::Metric = $metric;)*
        pub(crate) static METRICS: &[&peermon_model::Metric] = &[$($name),*];
    };
}
pub(crate) use metrics;

/// Returns the metric of the vital with this short name. In a static, an unknown name is a compile
/// error.
pub(crate) const fn vital(name: &str) -> &'static Metric {
    let mut i = 0;
    while i < VITALS.len() {
        if bytes_eq(VITALS[i].name.as_bytes(), name.as_bytes()) {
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
    out.push(Sample::new(metric, value.into_value()));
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

/// Appends a sample with one value for each label of the metric.
pub(crate) fn push_labelled(
    out: &mut Vec<Sample>,
    metric: &'static Metric,
    labels: &LabelValues,
    value: impl IntoValue,
) {
    out.push(Sample::labelled(metric, labels, value.into_value()));
}

/// Appends a labelled sample if `value` is `Some`.
pub(crate) fn push_labelled_opt(
    out: &mut Vec<Sample>,
    metric: &'static Metric,
    labels: &LabelValues,
    value: Option<impl IntoValue>,
) {
    if let Some(v) = value {
        push_labelled(out, metric, labels, v);
    }
}

/// Keeps only the first sample of each series.
///
/// Devices whose names are not UTF-8 can have equal labels, and the kernel can repeat a line of a
/// file that changes while it is read.
pub(crate) fn remove_duplicates(samples: &mut Vec<Sample>) {
    let mut seen = HashSet::with_capacity(samples.len());
    samples.retain(|sample| seen.insert((&raw const *sample.metric, sample.labels.clone())));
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

/// Returns the metrics whose name starts with `prefix`, each with the rest of that name.
///
/// node_exporter derives many names from kernel field names, so the suffix identifies the field to
/// parse.
pub(crate) fn by_name_suffix(
    list: &'static [&'static Metric],
    prefix: &'static str,
) -> impl Iterator<Item = (&'static str, &'static Metric)> {
    list.iter()
        .filter_map(move |metric| Some((metric.name.strip_prefix(prefix)?, *metric)))
}

/// Returns the value of the first sample that `selector` matches.
#[cfg(test)]
pub(crate) fn value_of(samples: &[Sample], selector: &str) -> Option<f64> {
    let selector: peermon_model::Selector = selector.parse().expect("a valid selector");
    let sample = samples.iter().find(|s| selector.matches(&s.key("node")));
    sample.map(|sample| sample.value)
}
