//! Converts a series to the name and labels that it has in `/metrics`.

use super::wire;
use peermon_api::archive::RawSeries;
use peermon_api::prometheus::{in_base_unit, instance_label, metric_name, sanitise, series_label};
use peermon_model::{Labels, Metric, Registry};

/// The value of the `job` label.
pub(super) const JOB: &str = "peermon";

/// A series with Prometheus labels, including `__name__`.
pub(super) struct Series {
    pub(super) labels: Labels,
    samples: Vec<wire::Sample>,
}

pub(super) fn convert(registry: &Registry, raw: &RawSeries) -> Series {
    let custom = Metric {
        name: raw.key.metric.clone().into(),
        kind: raw.kind,
        ..Metric::gauge("", raw.unit, "")
    };
    let (metric, instance) = registry.resolve(&raw.key.metric).unwrap_or((&custom, None));

    let mut labels: Labels = raw
        .key
        .labels
        .iter()
        .map(|(name, value)| (label_name(name), value.clone()))
        .collect();
    if let Some(instance) = instance {
        rename_instance(&mut labels, metric, instance);
    }
    let constant = metric
        .prometheus
        .iter()
        .flat_map(|prometheus| prometheus.labels)
        .copied();
    let name = metric_name(metric);
    let identity = [
        ("__name__", &*name),
        ("instance", &raw.key.target),
        ("job", JOB),
    ];
    for (name, value) in constant {
        labels.insert(name.into(), value.into());
    }
    labels.extend(identity.map(|(name, value)| (name.into(), value.into())));
    labels.retain(|_, value| !value.is_empty());

    let samples = raw.points.iter().map(|(time, value)| wire::Sample {
        time_ms: time.0 / 1000,
        value: in_base_unit(metric, *value),
    });
    Series {
        labels,
        samples: samples.collect(),
    }
}

/// Replaces peermon's label for the instance with the one that node_exporter uses.
fn rename_instance(labels: &mut Labels, metric: &Metric, instance: &str) {
    let ours = series_label(metric);
    // Some collectors identify the instance with several labels of their own.
    let has_own_labels = labels.len() > 1
        && metric
            .prometheus
            .is_some_and(|p| p.instance_label.is_empty());
    let is_shared = has_own_labels && matches!(ours, "device" | "mountpoint");
    if !is_shared && labels.get(ours).is_some_and(|value| value == instance) {
        labels.remove(ours);
    }
    if !has_own_labels {
        labels.insert(instance_label(metric), instance.into());
    }
}

/// Returns a valid label name. Reserved names get the prefix that a scrape would give them.
fn label_name(name: &str) -> String {
    let name = sanitise(name);
    if matches!(&*name, "instance" | "job") || !name.starts_with(char::is_alphabetic) {
        return format!("exported_{name}");
    }
    name
}

impl From<Series> for wire::TimeSeries {
    fn from(Series { labels, samples }: Series) -> Self {
        let labels = labels
            .into_iter()
            .map(|(name, value)| wire::Label { name, value })
            .collect();
        wire::TimeSeries { labels, samples }
    }
}
