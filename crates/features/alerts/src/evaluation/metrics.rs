//! Series that describe alerts, and those that the default rules need and no collector produces.

use peermon_alert::{ALERTS, AlertRule, Alerter, NodeSnapshot, PROBE_FAILING, own_failures};
use peermon_model::Principal;
use peermon_model::names::{MISSING_LABEL, RECORD_LABEL, RULE_INCOMPLETE};
use peermon_model::{Metric, Point, Unit};
use peermon_runtime::{Context, SeriesSpec};
use std::collections::BTreeMap;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(30);

static FIRING: Metric = Metric::gauge(
    "peermon_alerts_firing",
    Unit::Count,
    "Number of firing alerts of a rule that this node evaluates.",
)
.with_labels(&["alertname", "severity"]);
static RULES: Metric = Metric::gauge(
    "peermon_alert_rules",
    Unit::Count,
    "Number of enabled alert rules.",
);
static OWED: Metric = Metric::gauge(
    "peermon_alert_receiver_owed",
    Unit::Count,
    "Number of alerts about which this node, as a sender, has a message due for the receiver.",
)
.with_labels(&["receiver"]);
static OVERDUE: Metric = Metric::gauge(
    "peermon_alert_receiver_overdue_seconds",
    Unit::Seconds,
    "Time for which the oldest of those messages has been due.",
)
.with_labels(&["receiver"]);
static PROBLEM: Metric = Metric::gauge(
    "peermon_health_problem",
    Unit::Count,
    "1 while a self-probe reports a problem. The code is `failed`, or `slow` if the probe is only late.",
)
.with_labels(&["probe", "code"]);
static SKEW: Metric = Metric::gauge(
    "peermon_clock_skew_seconds",
    Unit::Seconds,
    "How far the clock is ahead of other nodes in the zone.",
);

pub(crate) static INCOMPLETE: Metric = Metric::gauge(
    RULE_INCOMPLETE,
    Unit::Count,
    "Number of nodes whose answers the last result of a recording rule lacked. Queries of that result have a warning.",
)
.with_labels(&[RECORD_LABEL, MISSING_LABEL, "evaluator"]);

/// The metrics of this feature, some of which have series only at times.
pub static ALL: [&Metric; 9] = [
    &INCOMPLETE,
    &FIRING,
    &RULES,
    &OWED,
    &OVERDUE,
    &PROBLEM,
    &PROBE_FAILING,
    &SKEW,
    &peermon_alert::ISOLATED,
];

/// Counts by the values of two labels.
type Counts = BTreeMap<[String; 2], usize>;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Metrics {
    rules: usize,
    /// The counts that were above zero when last published.
    firing: Counts,
    problems: Counts,
    /// The bits of the values of [`PROBE_FAILING`], so that NaN equals itself.
    failures: BTreeMap<String, u64>,
}

impl Metrics {
    /// Publishes the series if a count has changed or `refresh` is set.
    pub(crate) fn publish(
        &mut self,
        cx: &Context,
        alerter: &Alerter,
        moment: &NodeSnapshot<'_>,
        refresh: bool,
    ) {
        let current = Metrics::measure(alerter, moment);
        if current == *self && !refresh {
            return;
        }
        let previous = std::mem::replace(self, current);

        let spec = |metric, labels: &[&str]| SeriesSpec::of(metric, moment.name, labels, TTL);
        let mut samples = vec![(spec(&RULES, &[]), self.rules as f64)];
        samples.extend(
            alerter
                .clock_skew(moment)
                .map(|skew| (spec(&SKEW, &[]), skew)),
        );
        for (name, status) in alerter.receivers(moment) {
            samples.push((spec(&OWED, &[&name]), status.owed as f64));
            samples.push((spec(&OVERDUE, &[&name]), status.overdue.as_secs_f64()));
        }
        for (metric, old, new) in [
            (&FIRING, &previous.firing, &self.firing),
            (&PROBLEM, &previous.problems, &self.problems),
        ] {
            // A count that has ended is published once more as zero, and then expires.
            let ended = old.keys().filter(|labels| !new.contains_key(*labels));
            for labels @ [first, second] in new.keys().chain(ended) {
                let count = new.get(labels).copied().unwrap_or(0);
                samples.push((spec(metric, &[first, second]), count as f64));
            }
        }
        let ended = previous
            .failures
            .keys()
            .filter(|probe| !self.failures.contains_key(*probe));
        for probe in self.failures.keys().chain(ended) {
            let value = self
                .failures
                .get(probe)
                .copied()
                .map_or(0.0, f64::from_bits);
            samples.push((spec(&PROBE_FAILING, &[probe]), value));
        }

        let producer = Principal::Daemon;
        let mut points = Vec::new();
        for (spec, value) in samples {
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

    fn measure(alerter: &Alerter, moment: &NodeSnapshot<'_>) -> Metrics {
        let mut metrics = Metrics::default();
        let mut previous = None;
        for active in alerter.rules() {
            let rule = active.rule();
            // The two parts of one rule are neighbours.
            metrics.rules += usize::from(previous.replace(rule.name()) != Some(rule.name()));
            for alert in active.alerts().filter(|alert| alert.state.is_firing()) {
                let labels = [rule.alert_name(), alert.severity.name()];
                *metrics.firing.entry(labels.map(Into::into)).or_default() += 1;
            }
        }

        let me = moment.table.node(&moment.table.me);
        for finding in me.iter().flat_map(|me| me.record.findings()) {
            let code = if finding.is_slow { "slow" } else { "failed" };
            metrics
                .problems
                .insert([finding.probe, code].map(Into::into), 1);
        }
        for (probe, value) in own_failures(moment) {
            metrics.failures.insert(probe.into(), value.to_bits());
        }
        metrics
    }
}

/// Returns the name of the series that a rule writes.
pub(crate) fn rule_metric(rule: &AlertRule) -> &str {
    rule.record.as_deref().unwrap_or(ALERTS)
}
