//! Exports the series that were pushed or polled.

use super::Families;
use super::name::{in_base_unit, metric_name, sanitise, type_of};
use peermon_model::{Kind, Metric, Point, Series};

/// Adds samples with their help texts. Targets other than `node` get a `target` label.
pub(super) fn add_published(families: &mut Families, node: &str, points: &[(Point, String)]) {
    // Different dotted names can have the same Prometheus name; the host's metric wins.
    let exported: Vec<_> = points
        .iter()
        .map(|(point, help)| (point, help, definition(&point.series)))
        .filter(|(_, _, metric)| !families.contains(&metric_name(metric)))
        .collect();

    for (point, help, metric) in exported {
        let key = &point.series.key;
        let mut labels: std::collections::BTreeMap<_, _> = key
            .labels
            .iter()
            .map(|(name, value)| (sanitise(name), value.as_str()))
            .collect();
        if key.target != node {
            labels.insert("target".into(), &key.target);
        }
        let labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| (name.as_str(), *value))
            .collect();
        let value = in_base_unit(&metric, point.value);
        families.add(
            &metric_name(&metric),
            type_of(&metric),
            help,
            &labels,
            value,
        );
    }
}

fn definition(series: &Series) -> Metric {
    let mut name = series.key.metric.clone();
    // Prometheus reserves these suffixes, and removing them would merge `a.sum` with `a.count`.
    let suffix = name.rsplit(['.', '_']).next();
    if series.kind != Kind::Counter
        && matches!(suffix, Some("total" | "count" | "sum" | "bucket" | "info"))
    {
        name.push_str(".value");
    }
    Metric {
        name: name.into(),
        kind: series.kind,
        ..Metric::gauge("", series.unit, "")
    }
}
