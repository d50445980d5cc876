//! Which series raise alerts on one node, and how producers share its limits.

use peermon_alert::{AlertRule, Alerter, Moment, Output, Policy, SavedState, default_rules};
use peermon_api::Alert;
use peermon_model::{
    Instant, Kind, NodeEntry, NodeId, Point, Producer, ProducerKind, Record, Selector, Series,
    SeriesId, SeriesKey, Snapshot, Timestamp, Unit, Vitals, float,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const HOST: (ProducerKind, &str) = (ProducerKind::Host, "host");
const SOURCE: (ProducerKind, &str) = (ProducerKind::Source, "source web");
const STATSD: (ProducerKind, &str) = (ProducerKind::Listener, "source statsd");
const ANN: (ProducerKind, &str) = (ProducerKind::User, "user ann");

struct Node {
    alerter: Alerter,
    table: Snapshot,
    seconds: u64,
    ids: BTreeMap<SeriesKey, SeriesId>,
}

impl Node {
    fn new(rules: BTreeMap<String, AlertRule>) -> Node {
        let record = Record::new(NodeId([1; 32]), "n1".parse().expect("a name"));
        let mut table = Snapshot::empty(record.id);
        let entry = NodeEntry::new(Arc::new(record), Vitals::default());
        table.nodes.push(entry);
        let policy = Policy {
            rules,
            ..Policy::default()
        };
        Node {
            alerter: Alerter::new(&moment(&table, 0), policy, SavedState::default()),
            table,
            seconds: 0,
            ids: BTreeMap::new(),
        }
    }

    fn with_rules(toml: &str) -> Node {
        Node::new(toml::from_str(toml).expect("valid rules"))
    }

    /// Publishes a sample of the series `name{label=value}`.
    fn push(&mut self, (kind, name): (ProducerKind, &str), series: &str, value: f64) {
        let selector: Selector = series.parse().expect("a series");
        let mut key = SeriesKey::new("n1", selector.name().expect("a name"));
        for matcher in &selector.matchers()[1..] {
            key = key.with_label(matcher.label(), matcher.required_value().expect("a value"));
        }
        let next_id = SeriesId(self.ids.len() as u64);
        let series = Series {
            id: *self.ids.entry(key.clone()).or_insert(next_id),
            key,
            unit: Unit::None,
            kind: Kind::Gauge,
            producer: Some(Producer {
                kind,
                name: name.into(),
                series_max: usize::MAX,
            }),
        };
        self.alerter.handle_points(&[Point {
            series: Arc::new(series),
            time: moment(&self.table, self.seconds).wall,
            value,
        }]);
    }

    /// Steps now and after `seconds`.
    fn run(&mut self, seconds: u64) -> Vec<Output> {
        let mut outputs = self.alerter.step(&moment(&self.table, self.seconds));
        self.seconds += seconds;
        outputs.extend(self.alerter.step(&moment(&self.table, self.seconds)));
        outputs
    }

    /// Returns the firing alerts that the node reports.
    fn firing(&self) -> Vec<Alert> {
        let list = self.alerter.list(&moment(&self.table, self.seconds), true);
        let alerts = list.alerts.into_iter();
        alerts.filter(|alert| alert.state.is_firing()).collect()
    }

    fn messages(&self) -> Vec<String> {
        let alerts = self.firing().into_iter();
        alerts.map(|alert| alert.message).collect()
    }
}

fn moment(table: &Snapshot, seconds: u64) -> Moment<'_> {
    Moment {
        now: Instant::ZERO + Duration::from_secs(seconds),
        wall: Timestamp::from_seconds(1.8e9) + Duration::from_secs(seconds),
        name: "n1",
        table,
        usage: None,
    }
}

#[test]
fn pushed_series_count_only_for_selectors_that_mention_pushed_by() {
    let mut node = Node::with_rules(
        r#"
        down = { when = 'nginx_up == 0', action = { run = 'restart', drain = true } }
        missing = { when = 'absent(backup, 10s)' }
        trusted = { when = 'nginx_up{pushed_by="ann"} == 0' }
        "#,
    );
    for _ in 0..4 {
        node.push(ANN, "nginx_up{pushed_by=ann}", 0.0);
        node.push(ANN, "backup{pushed_by=ann}", 1.0);
        for output in node.run(5) {
            assert!(!matches!(output, Output::Run(..)), "{output:?}");
        }
    }
    let names = Vec::from_iter(node.firing().into_iter().map(|alert| alert.name));
    assert_eq!(names, ["missing", "trusted"]);
}

#[test]
fn listener_starts_an_action_only_if_the_rule_selects_its_job() {
    for (selector, acts) in [("nginx_up", false), ("nginx_up{job=statsd}", true)] {
        let action = "{ run = 'restart', drain = true }";
        let mut node = Node::with_rules(&format!(
            "a = {{ when = '{selector} == 0', action = {action} }}"
        ));
        node.push(STATSD, "nginx_up{job=statsd}", 0.0);
        let outputs = node.run(60);

        let has_run = outputs.iter().any(|o| matches!(o, Output::Run(..)));
        assert_eq!(has_run, acts, "{selector}");
        let [alert] = &node.firing()[..] else {
            panic!("one alert fires");
        };
        assert_eq!(alert.advice.is_empty(), acts, "{alert:?}");
    }
}

#[test]
fn series_that_a_source_took_from_a_listener_is_not_absent() {
    let mut node = Node::with_rules("gone = { when = 'absent(beat, 10s)' }");
    node.push(STATSD, "beat{job=statsd}", 1.0);
    node.push(STATSD, "beat{job=statsd}", float::STALE);
    for _ in 0..6 {
        node.push(SOURCE, "beat{job=web}", 1.0);
        node.run(5);
    }
    assert_eq!(node.messages(), [""; 0]);
}

#[test]
fn flood_leaves_room_for_the_host_and_other_producers() {
    let mut node = Node::with_rules(
        "flood = { when = 'x > 0', severity = 'critical' }\nother = { when = 'y > 0' }",
    );
    let padding = "p".repeat(200);
    for index in 0..6_000 {
        node.push(STATSD, &format!("x{{a={index}}}"), 1.0);
    }
    node.run(1);
    for index in 0..100 {
        node.push(HOST, &format!("x{{b={index}}}"), 1.0);
        node.push(SOURCE, &format!("y{{c={index}{padding}}}"), 1.0);
    }
    node.push(ANN, "x{d=1}", 1.0);
    node.run(1);

    let mut counts = BTreeMap::<_, usize>::new();
    for alert in node.firing() {
        *counts
            .entry(alert.producer.unwrap_or_default())
            .or_default() += 1;
    }
    let expected = [("", 100), (STATSD.1, 78), (SOURCE.1, 77), (ANN.1, 1)];
    assert_eq!(counts, expected.map(|(name, n)| (name.into(), n)).into());

    let problems = node.alerter.problems().join("; ");
    for text in [
        "rule flood matches too many series",
        "23 alerts of source web exceed",
        "alerts of source statsd exceed",
    ] {
        assert!(problems.contains(text), "{problems}");
    }
}

#[test]
fn series_that_come_and_go_do_not_accumulate() {
    let mut node = Node::with_rules("churn = { when = 'x > 0' }");
    for round in 0..3 {
        for value in [1.0, float::STALE] {
            for index in 0..3_000 {
                node.push(STATSD, &format!("x{{a={round}-{index}}}"), value);
            }
            node.run(0);
        }
    }
    let rule = node.alerter.rules().next().expect("a rule");
    assert_eq!(rule.alerts().count() as u64 + rule.dropped(), 9_000);
    assert_eq!(rule.alerts().count(), 4_096);
}

#[test]
fn infinity_fires_and_nan_is_no_recovery() {
    let mut node = Node::with_rules("old = { when = 'age_seconds > 1d', message = '{{ value }}' }");
    node.push(SOURCE, "age_seconds", f64::INFINITY);
    node.run(1);
    assert_eq!(node.messages(), ["+Inf"]);
    let alert = &node.firing()[0];
    assert_eq!((alert.value, alert.evidence.trend.len()), (None, 0));

    node.push(SOURCE, "age_seconds", f64::NAN);
    node.run(600);
    assert_eq!(node.firing().len(), 1);

    node.push(SOURCE, "age_seconds", float::STALE);
    node.run(30);
    assert_eq!(node.firing(), []);
}

#[test]
fn node_label_of_a_series_is_kept_beside_that_of_the_alert() {
    let mut node = Node::with_rules("numa = { when = 'free < 1' }");
    node.push(SOURCE, "free{node=0, job=web}", 0.0);
    node.run(1);
    let alert = &node.firing()[0];
    assert_eq!(alert.labels["node"], "n1");
    assert_eq!(alert.labels["exported_node"], "0");
    assert_eq!(alert.message, "free < 1 on n1, job=web, node=0");
}

#[test]
fn default_rules_fire_once_if_node_exporter_is_also_scraped() {
    let mut node = Node::new(default_rules());
    for minute in 0..8 {
        let fault = f64::from(minute.min(1));
        let errors = f64::from(minute) * 1e3;
        for (name, labels, value) in [
            ("node_filesystem_readonly", "mountpoint=/data,", fault),
            ("node_vmstat_oom_kill", "", fault),
            ("node_md_degraded", "device=md0,", fault),
            ("node_hwmon_temp_celsius", "sensor=a,", 86.0),
            ("node_hwmon_temp_crit_celsius", "sensor=a,", 85.0),
            ("node_hwmon_temp_celsius", "sensor=b,", 95.0),
            ("node_thermal_zone_temp", "zone=0,", 110.0),
            ("node_network_receive_errs_total", "device=eth0,", errors),
            ("node_network_transmit_errs_total", "device=eth0,", 0.0),
        ] {
            node.push(HOST, &format!("{name}{{{labels}}}"), value);
            node.push(SOURCE, &format!("{name}{{{labels} job=exporter}}"), value);
        }
        node.push(HOST, "up", 1.0);
        node.push(SOURCE, "up{job=web}", 0.0);
        node.push(SOURCE, "source.up{job=web, source=web}", 0.0);
        node.push(STATSD, "source.up{job=statsd, source=statsd}", 0.0);
        node.run(60);
    }

    let mut messages = node.messages();
    messages.sort();
    let expected = [
        "/data on n1 has become read-only",
        "A sensor on n1 reads 110",
        "A sensor on n1 reads 86",
        "RAID array md0 on n1 is missing 1 of its disks",
        "The kernel on n1 killed a process",
        "The source statsd is failing on n1",
        "The source web is failing on n1",
        "eth0 on n1 has errors at 16.7",
    ];
    assert_eq!(messages.len(), expected.len(), "{messages:#?}");
    for (message, start) in messages.iter().zip(expected) {
        assert!(message.starts_with(start), "{messages:#?}");
    }
}
