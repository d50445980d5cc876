//! Series that describe alerts, and those that the default rules need and no collector produces.

use peermon_alert::{Alerter, Moment, clock_skew};
use peermon_model::{Kind, Labels, Notice, Point, SeriesKey, Unit};
use peermon_runtime::{Context, Producer, SeriesSpec};
use std::collections::BTreeMap;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(30);
/// Enough for one series per rule.
const SERIES_MAX: usize = 2_000;

/// The name and help text of a metric.
type Definition = (&'static str, &'static str);

const FIRING: Definition = (
    "alerts.firing",
    "Number of firing alerts of a rule that this node evaluates.",
);
const RULES: Definition = ("alerts.rules", "Number of enabled alert rules.");
const PROBLEM: Definition = (
    "health.problem",
    "1 while a self-probe reports this problem.",
);
const SKEW: Definition = (
    "clock.skew",
    "How far the clock is ahead of other nodes in the zone.",
);

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// The counts that were above zero when last published.
    counts: BTreeMap<(Definition, Labels), usize>,
}

impl Metrics {
    /// Publishes the series if a count has changed or `refresh` is set.
    pub(crate) fn publish(
        &mut self,
        cx: &Context,
        alerter: &Alerter,
        moment: &Moment<'_>,
        refresh: bool,
    ) {
        let counts = counts(alerter, moment);
        if counts == self.counts && !refresh {
            return;
        }

        // A count that has ended is published once more as zero, and then expires.
        let mut values = std::mem::replace(&mut self.counts, counts.clone());
        values.values_mut().for_each(|count| *count = 0);
        values.extend(counts);
        let values = values
            .into_iter()
            .map(|(series, count)| (series, Unit::Count, count as f64));
        let skew = clock_skew(moment).map(|skew| ((SKEW, Labels::new()), Unit::Seconds, skew));

        let producer = Producer {
            name: "alerts".into(),
            series_max: SERIES_MAX,
        };
        let mut points = Vec::new();
        for (((metric, help), labels), unit, value) in values.chain(skew) {
            let key = SeriesKey {
                target: moment.name.into(),
                metric: metric.into(),
                labels,
            };
            let spec = SeriesSpec {
                key,
                unit,
                kind: Kind::Gauge,
                help: help.into(),
                ttl: TTL,
            };
            match cx.bus.register(&producer, spec) {
                Ok(series) => points.push(Point {
                    series,
                    time: moment.wall,
                    value,
                }),
                Err(_) => cx.count("alerts.dropped.series", 1),
            }
        }
        cx.bus.publish(points);
    }
}

fn counts(alerter: &Alerter, moment: &Moment<'_>) -> BTreeMap<(Definition, Labels), usize> {
    let labels = |pairs: [(&str, &str); 2]| {
        Labels::from(pairs.map(|(name, value)| (name.into(), value.into())))
    };
    let mut counts = BTreeMap::from([((RULES, Labels::new()), alerter.rules().count())]);
    for rule in alerter.rules() {
        if let firing @ 1.. = rule
            .alerts()
            .filter(|alert| alert.state.is_firing())
            .count()
        {
            let pairs = [
                ("alertname", rule.name()),
                ("severity", rule.rule().severity.name()),
            ];
            counts.insert((FIRING, labels(pairs)), firing);
        }
    }

    for notice in moment
        .table
        .node(&moment.table.me)
        .iter()
        .flat_map(|me| &me.record.notices)
    {
        if let Some(probe) = notice.topic.strip_prefix(Notice::HEALTH) {
            counts.insert(
                (
                    PROBLEM,
                    labels([("probe", probe), ("problem", &notice.text)]),
                ),
                1,
            );
        }
    }
    counts
}
