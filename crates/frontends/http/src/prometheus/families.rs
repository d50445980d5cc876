//! Describes metrics as Prometheus does, with a histogram or summary under its own name.

use peermon_api::query::MetricMetadata;
use peermon_model::names::NAME_LABEL;
use peermon_model::{Kind, Selector, Unit};
use serde::Serialize;
use std::collections::BTreeMap;

/// The series of a histogram. A summary lacks the first.
const SUFFIXES: [&str; 3] = ["_bucket", "_sum", "_count"];

#[derive(Serialize)]
pub(super) struct Description {
    #[serde(rename = "type")]
    kind: &'static str,
    help: String,
    unit: &'static str,
}

/// Returns a selector for the series that [`describe`] needs for the metric `name`, or for all.
pub(super) fn selector(name: Option<&str>) -> Selector {
    let Some(name) = name else {
        return Selector::all();
    };
    let names = SUFFIXES.map(|suffix| format!("{name}{suffix}"));
    let names = names.iter().map(String::as_str).chain([name]);
    Selector::all().with_one_of(NAME_LABEL, names)
}

/// Describes the metric called `wanted`, or all of them.
///
/// The type of a series is not stored with it. But only that of a histogram or summary makes a counter of a name that
/// ends with one of [`SUFFIXES`].
pub(super) fn describe(
    metrics: Vec<MetricMetadata>,
    wanted: Option<&str>,
) -> BTreeMap<String, Description> {
    let mut metrics = BTreeMap::from_iter(metrics.into_iter().map(|one| (one.metric.clone(), one)));
    let stem = |name: &String| {
        SUFFIXES
            .iter()
            .find_map(|end| name.strip_suffix(end))
            .map(String::from)
    };
    let stems = Vec::from_iter(metrics.keys().filter_map(stem));

    let mut described = BTreeMap::new();
    for stem in stems {
        let names = SUFFIXES.map(|suffix| format!("{stem}{suffix}"));
        let counter = |name: &String| metrics.get(name).filter(|one| one.kind == Kind::Counter);
        let (kind, first, sum) = match names.each_ref().map(counter) {
            [Some(bucket), sum, count] if sum.or(count).is_some() => ("histogram", bucket, sum),
            [None, Some(sum), Some(_)] => ("summary", sum, Some(sum)),
            _ => continue,
        };
        let description = Description {
            kind,
            help: first.help.clone(),
            unit: unit_name(sum.map_or(Unit::None, |sum| sum.unit)),
        };
        for name in &names {
            metrics.remove(name);
        }
        described.insert(stem, description);
    }

    // The quantiles of a summary have its name, and are described already.
    for (name, metric) in metrics {
        described.entry(name).or_insert(Description {
            kind: metric.kind.name(),
            help: metric.help,
            unit: unit_name(metric.unit),
        });
    }
    described.retain(|name, _| wanted.is_none_or(|wanted| name == wanted));
    described
}

fn unit_name(unit: Unit) -> &'static str {
    match unit {
        Unit::None | Unit::Count => "",
        unit => unit.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_and_summary_have_their_own_names() {
        let counters = "h_bucket h_count h_sum s_count s_sum t_total lone_count".split(' ');
        let gauges = "s g_count g_sum".split(' ');
        let kinds = counters
            .map(|name| (name, Kind::Counter))
            .chain(gauges.map(|name| (name, Kind::Gauge)));
        let metrics = Vec::from_iter(kinds.map(|(name, kind)| MetricMetadata {
            metric: name.into(),
            unit: Unit::None,
            kind,
            help: String::new(),
        }));
        let list = |wanted| {
            let described = describe(metrics.clone(), wanted).into_iter();
            Vec::from_iter(described.map(|(name, one)| format!("{name}={}", one.kind))).join(" ")
        };

        assert_eq!(
            list(None),
            "g_count=gauge g_sum=gauge h=histogram lone_count=counter s=summary t_total=counter"
        );
        assert_eq!(list(Some("h")), "h=histogram");
    }
}
