//! Which series raise alerts on one node, and how producers share its limits.

use peermon_alert::{
    AlertRule, Alerter, Element, EvaluateRule, Inputs, Moment, Output, Placement, Policy,
    Recording, RuleResult, Save, SavedState, StartId, default_rules,
};
use peermon_api::Alert;
use peermon_api::query::{ResultSeries, WindowSeries};
use peermon_model::Principal;
use peermon_model::facts::Value;
use peermon_model::{
    Extension, Instant, Kind, MemberState, NodeEntry, NodeId, Point, Record, Selector, Series,
    SeriesId, SeriesKey, Snapshot, Timestamp, Unit, Vitals, float,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::LazyLock;
use std::time::Duration;

const HOST: &str = "(host)";
const SOURCE: &str = "source:web";
const STATSD: &str = "listener:statsd";
const ANN: &str = "ann";

struct Node {
    alerter: Alerter,
    table: Snapshot,
    seconds: u64,
    ids: BTreeMap<SeriesKey, SeriesId>,
    stored: Vec<WindowSeries>,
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
            alerter: Alerter::new(
                &moment(&table, 0),
                StartId(1),
                policy,
                SavedState::default(),
                &Default::default(),
            ),
            table,
            seconds: 0,
            ids: BTreeMap::new(),
            stored: Vec::new(),
        }
    }

    fn with_rules(toml: &str) -> Node {
        Node::new(toml::from_str(toml).expect("valid rules"))
    }

    /// Publishes a sample of the series `name{label=value}`.
    fn push(&mut self, producer: &str, series: &str, value: f64) {
        let point = self.point(producer, series, value);
        self.alerter.handle_points(&[point]);
    }

    fn point(&mut self, producer: &str, series: &str, value: f64) -> Point {
        let selector: Selector = series.parse().expect("a series");
        let instance = selector.required_value("instance").unwrap_or("n1");
        let mut key = SeriesKey::new(instance, selector.name().expect("a name"));
        let matchers = selector.matchers()[1..].iter();
        for matcher in matchers.filter(|matcher| matcher.label() != "instance") {
            key = key.with_label(matcher.label(), matcher.required_value().expect("a value"));
        }
        let next_id = SeriesId(self.ids.len() as u64);
        let series = Series {
            id: *self.ids.entry(key.clone()).or_insert(next_id),
            key,
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            producer: Some(Principal::from(producer)),
        };
        Point {
            series: Arc::new(series),
            time: moment(&self.table, self.seconds).wall,
            value,
        }
    }

    /// Restarts the daemon for the first time, which takes `seconds`.
    fn restart(&mut self, toml: &str, seconds: u64) {
        let Some(Save::Replace(saved)) = self.alerter.poll_save() else {
            panic!("the first write has the whole state");
        };
        let policy = Policy {
            rules: toml::from_str(toml).expect("valid rules"),
            ..Policy::default()
        };
        self.seconds += seconds;
        let moment = moment(&self.table, self.seconds);
        self.alerter = Alerter::new(&moment, StartId(2), policy, saved, &Default::default());
    }

    /// Steps now and after `seconds`.
    fn run(&mut self, seconds: u64) -> Vec<Output> {
        let mut outputs = self.step();
        self.seconds += seconds;
        outputs.extend(self.step());
        outputs
    }

    fn step(&mut self) -> Vec<Output> {
        let outputs = self.alerter.step(&moment(&self.table, self.seconds));
        for output in &outputs {
            if let Output::FillWindows(request) = output {
                for window in &request.windows {
                    self.alerter
                        .handle_window(&request.rule, window, &self.stored);
                }
                self.alerter.handle_windows_filled(request);
            }
        }
        outputs
    }

    /// Adds a running member.
    fn add_member(&mut self, name: &str) {
        let record = Record::new(NodeId([2; 32]), name.parse().expect("a name"));
        let entry = NodeEntry::new(Arc::new(record), Vitals::default());
        self.table.nodes.push(entry);
        let moment = moment(&self.table, self.seconds);
        self.alerter.handle_table_change(&moment, |_| Vec::new());
    }

    /// Steps for `seconds`, and answers each query with an empty result.
    fn run_without_data(&mut self, seconds: u64) {
        // The table makes the node a keeper, which decides the episodes that have no evaluator.
        self.alerter
            .handle_table_change(&moment(&self.table, self.seconds), |_| Vec::new());
        for _ in 0..seconds {
            for output in self.run(1) {
                if let Output::Evaluate(request) = output {
                    self.answer(
                        &request,
                        RuleResult {
                            inputs: Some(Inputs::default()),
                            ..RuleResult::default()
                        },
                    );
                }
            }
        }
    }

    /// Steps until the rule asks for a query.
    fn next_query(&mut self) -> EvaluateRule {
        let outputs = (0..60).flat_map(|_| self.run(1));
        let mut queries = outputs.filter_map(|output| match output {
            Output::Evaluate(request) => Some(*request),
            _ => None,
        });
        queries.next().expect("a query within a minute")
    }

    fn answer(&mut self, request: &EvaluateRule, result: RuleResult) {
        let moment = moment(&self.table, self.seconds);
        self.alerter.handle_evaluation(&moment, request, Ok(result));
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

fn resolved(outputs: Vec<Output>) -> Vec<Arc<Alert>> {
    let recorded = outputs.into_iter().filter_map(|output| match output {
        Output::Record(alert) => Some(alert),
        _ => None,
    });
    recorded.filter(|alert| !alert.state.is_firing()).collect()
}

fn recording(outputs: Vec<Output>) -> Option<Recording> {
    outputs.into_iter().find_map(|output| match output {
        Output::Publish(recording) => Some(recording),
        _ => None,
    })
}

/// Returns a result with one series that has no labels.
fn one_result() -> RuleResult {
    let mut result = RuleResult {
        inputs: Some(Inputs::default()),
        ..RuleResult::default()
    };
    result
        .present
        .when
        .holds
        .push(Element::new(Default::default(), Unit::None, 1.0));
    result
}

fn moment(table: &Snapshot, seconds: u64) -> Moment<'_> {
    static PROBLEMS: LazyLock<BTreeMap<String, String>> =
        LazyLock::new(|| [("alerts.receiver.ops".into(), "timed out".into())].into());
    Moment {
        now: Instant::ZERO + Duration::from_secs(seconds),
        wall: Timestamp::from_seconds(1.8e9) + Duration::from_secs(seconds),
        name: "n1",
        table,
        usage: None,
        faults: &[],
        problems: Some(&PROBLEMS),
    }
}

#[test]
fn pushed_series_count_only_for_selectors_that_mention_pushed_by() {
    let mut node = Node::with_rules(
        r#"
        down = { when = 'nginx_up == 0', action = { run = 'restart', drain = true } }
        missing = { when = 'beat unless on (instance) last_over_time(backup[10s])' }
        trusted = { when = 'nginx_up{pushed_by="ann"} == 0' }
        "#,
    );
    for _ in 0..4 {
        node.push(ANN, "nginx_up{pushed_by=ann}", 0.0);
        node.push(ANN, "backup{pushed_by=ann}", 1.0);
        node.push(HOST, "beat", 1.0);
        for output in node.run(5) {
            assert!(!matches!(output, Output::Run(..)), "{output:?}");
        }
    }
    let names = Vec::from_iter(node.firing().into_iter().map(|alert| alert.name));
    assert_eq!(names, ["missing", "trusted"]);
}

#[test]
fn listener_starts_an_action_only_if_the_rule_selects_its_job() {
    for (selector, acts) in [
        ("nginx_up", false),
        ("min by (instance) (nginx_up)", false),
        (r#"nginx_up{job="statsd"}"#, true),
    ] {
        let action = "{ run = 'restart', drain = true }";
        let mut node = Node::with_rules(&format!(
            "a = {{ when = '{selector} == 0', action = {action} }}"
        ));
        node.push(SOURCE, "nginx_up{job=web}", 1.0);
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
fn recorded_result_says_whether_a_listener_has_changed_it() {
    for (when, expected) in [
        ("errors", &[true, false][..]),
        ("sum by (instance) (errors)", &[true]),
        ("min by (instance) (errors)", &[false]),
        (r#"errors{job="statsd"}"#, &[false]),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}', record = 'total' }}"));
        node.push(SOURCE, "errors{job=web}", 1.0);
        node.push(STATSD, "errors{job=statsd}", 50.0);

        let elements = recording(node.run(20)).expect("the rule records").elements;
        let marks = elements.iter().map(|element| element.is_from_listener);
        assert_eq!(Vec::from_iter(marks), expected, "{when}");
    }
}

#[test]
fn alert_stays_open_while_its_target_has_no_poller() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '1m' }");
    let mut placement = Placement {
        movable_sources: ["web".into()].into(),
        ..Placement::default()
    };
    node.alerter.handle_placement(placement.clone());
    for (job, is_moved) in [
        ("web", false),
        ("other", false),
        ("web", true),
        ("other", true),
    ] {
        let mut point = node.point(SOURCE, &format!("x{{instance=db, job={job}}}"), 9.0);
        if is_moved {
            point = Point::moved(point.series, point.time);
        }
        node.alerter.handle_points(&[point]);
        node.run(1);
    }

    // One target was given to nodes that are down, and no query finds either.
    placement.unpolled.insert(("db".into(), "web".into()));
    node.alerter.handle_placement(placement);
    node.run_without_data(1200);
    assert_eq!(
        node.messages(),
        ["x > 5 on db, job=web (held open because the data of db is missing)"]
    );

    node.alerter.handle_placement(Placement::default());
    node.run_without_data(62);
    assert_eq!(node.firing(), []);
}

#[test]
fn alert_that_ends_without_a_recovery_says_why() {
    for (when, last, ending) in [
        ("x > 5", 1.0, "x > 5 on n1"),
        (
            "x > 5",
            float::STALE,
            "(closed because its data is missing)",
        ),
        ("x > on (instance) limit", float::STALE, "is missing)"),
        ("x > on (instance) limit", 1.0, "limit on n1"),
        ("sum by (instance) (x > 5) > 0", 1.0, "> 0 on n1"),
        ("sum by (instance) (x > 5) > 0", float::STALE, "missing)"),
        ("x / x > 0", 0.0, "> 0 on n1"),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.push(HOST, "limit", 5.0);
        node.push(HOST, "x", 9.0);
        node.run(1);
        node.push(HOST, "x", last);
        let [alert] = &resolved(node.run(30))[..] else {
            panic!("{when} is resolved once");
        };
        assert!(alert.message.ends_with(ending), "{when}: {}", alert.message);
    }
}

#[test]
fn resolution_has_the_last_value_and_removal_closes() {
    let mut node = Node::with_rules("a = { when = 'x > 5' }");
    node.push(HOST, "x{n=1}", 9.0);
    node.push(HOST, "x{n=2}", 9.0);
    node.run(1);
    node.push(HOST, "x{n=1}", 2.0);
    assert_eq!(resolved(node.run(1))[0].value, Some(2.0));

    node.alerter.handle_policy(Policy::default());
    let closed = resolved(node.run(1));
    assert!(closed[0].message.ends_with("its rule was removed)"));
    assert_eq!(node.firing(), []);
}

#[test]
fn restored_absent_alert_is_resolved_as_soon_as_there_is_data() {
    let rules = "a = { when = 'absent(x)' }";
    let mut node = Node::with_rules(rules);
    let request = node.next_query();
    node.answer(&request, one_result());
    node.step();
    assert_eq!(node.firing().len(), 1);

    node.restart(rules, 0);
    // The warm-up, and at most two intervals.
    node.run_without_data(20);
    assert_eq!(node.firing(), []);
}

#[test]
fn annotations_and_labels_follow_the_value() {
    let mut node = Node::with_rules(
        r#"
        [a]
        when = 'x > 80'
        labels = { level = '{{ if gt $value 95.0 }}high{{ else }}low{{ end }}' }
        annotations = { summary = '{{ $labels.__name__ }} is {{ $value }}' }
        "#,
    );
    for (value, level, ends) in [(85.0, "low", 0), (90.0, "low", 0), (99.0, "high", 1)] {
        node.push(HOST, "x", value);
        assert_eq!(resolved(node.run(1)).len(), ends);
        assert_eq!(node.messages(), [format!("x is {value}")]);
        assert_eq!(node.firing()[0].labels["level"], level);
    }
}

/// Takes over a target after one result for each minute, of which the last is the present: `#` if the
/// condition holds, and `F` if `ALERTS` also has it as firing. Returns whether the alert fires.
fn fires_after_takeover(timers: &str, results: &str) -> bool {
    let mut node = Node::with_rules(&format!(
        "a = {{ when = 'x > 0', interval = '1m', {timers} }}"
    ));
    node.alerter.handle_placement(Placement {
        movable_sources: ["web".into()].into(),
        ..Placement::default()
    });
    node.push(
        SOURCE,
        "x{instance=db, job=web}",
        f64::from(results.ends_with('#')),
    );
    let request = node.next_query();

    let series = |extra: &[(&str, &str)], symbols: &str| {
        let times = results
            .chars()
            .rev()
            .zip(0..)
            .filter(|(symbol, _)| symbols.contains(*symbol));
        let mut points =
            Vec::from_iter(times.map(|(_, age)| (request.time - Duration::from_mins(age), 1.0)));
        points.reverse();
        let labels = [("instance", "db"), ("job", "web")].iter().chain(extra);
        ResultSeries {
            labels: labels
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
            unit: Unit::None,
            points,
        }
    };
    let mut result = RuleResult::default();
    result.past[0].holds.push(series(&[], "#F"));
    result.past_alerts.push(series(
        &[
            ("alertname", "a"),
            ("alertstate", "firing"),
            ("node", "db"),
            ("severity", "warning"),
        ],
        "F",
    ));
    node.answer(&request, result);
    node.run(1);
    !node.firing().is_empty()
}

#[test]
fn new_poller_computes_the_timers_from_the_past() {
    let both = "for = '3m', keep_firing_for = '2m'";
    for (timers, results, fires) in [
        ("for = '3m'", ".####", true),
        ("for = '3m'", "..###", false),
        ("for = '3m'", "FFF.#", false),
        (both, "####..", true),
        (both, "####...", false),
        (both, "#.#.#.#.#", false),
        (both, "F.F.F.F.#", true),
    ] {
        assert_eq!(
            fires_after_takeover(timers, results),
            fires,
            "{timers}: {results}"
        );
    }
}

#[test]
fn moved_target_is_evaluated_before_its_first_sample_and_only_while_it_stays() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '10s' }");
    node.alerter.handle_placement(Placement {
        taken: [("db".into(), "web".into())].into(),
        ..Placement::default()
    });
    for is_takeover in [true, false] {
        let request = node.next_query();
        assert_eq!(request.instances, Some(["db".into()].into()));
        assert_eq!(request.is_takeover, is_takeover);
        node.answer(&request, RuleResult::default());
    }

    node.alerter.handle_placement(Placement::default());
    assert!(
        !node
            .run(60)
            .iter()
            .any(|output| matches!(output, Output::Evaluate(_)))
    );
}

#[test]
fn alert_on_the_last_sample_of_another_poller_starts_before_the_takeover() {
    let mut node = Node::with_rules("a = { when = 'x > 5', interval = '10s' }");
    node.alerter.handle_placement(Placement {
        taken: [("db".into(), "web".into())].into(),
        ..Placement::default()
    });
    let request = node.next_query();
    let past = request.past.expect("a replay");

    let labels = [("instance", "db"), ("job", "web")];
    let mut result = RuleResult::default();
    result
        .present
        .when
        .holds
        .push(Element::new(labels.into(), Unit::None, 9.0));
    result.past[0].holds.push(ResultSeries {
        labels: labels
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .into(),
        unit: Unit::None,
        points: past.times().map(|time| (time, 9.0)).collect(),
    });
    node.answer(&request, result);
    node.run(1);
    assert_eq!(node.firing()[0].since, past.start);
}

#[test]
fn episode_between_two_results_is_not_lost() {
    let mut node = Node::with_rules("a = { when = 'sum(x) > 0' }");
    let slow = node.next_query();
    node.seconds += 30;
    node.answer(&slow, RuleResult::default());

    let request = node.next_query();
    let times = request.past.expect("the missed evaluations").times();
    let mut result = RuleResult::default();
    result.past[0].holds.push(ResultSeries {
        labels: [].into(),
        unit: Unit::None,
        points: times.take(3).map(|time| (time, 1.0)).collect(),
    });
    node.answer(&request, result);
    assert_eq!(resolved(node.step()).len(), 1);
}

#[test]
fn failing_query_keeps_the_alerts_and_is_a_problem() {
    let mut node = Node::with_rules("a = { when = 'x > on (instance) limit' }");
    node.push(HOST, "x", 9.0);
    node.push(HOST, "limit{n=1}", 5.0);
    node.run(1);
    node.push(HOST, "limit{n=2}", 5.0);
    node.run(600);
    assert_eq!(node.firing().len(), 1);
    assert!(node.alerter.rule_errors()["a"].starts_with("rule a: "));
}

#[test]
fn templates_give_the_labels_message_and_advice() {
    let mut node = Node::with_rules(
        r#"
        [disk-2]
        alert_name = "Disk"
        when = 'x > 5'
        labels = { owner = 'team-{{ $labels.n }}' }
        annotations = { summary = '{{ $labels.instance }} has {{ $value }}', description = 'Look.' }
        "#,
    );
    node.push(HOST, "x{n=1}", 9.0);
    node.run(1);
    let alert = &node.firing()[0];
    assert_eq!([&alert.name, &alert.message], ["Disk", "n1 has 9"]);
    assert_eq!([&alert.advice, &alert.labels["owner"]], ["Look.", "team-1"]);
}

#[test]
fn window_is_filled_from_the_store_which_a_listener_cannot_use_for_an_action() {
    for (job, acts) in [("", true), ("statsd", false)] {
        let rules = "a = { when = 'max_over_time(x[1h]) > 5', action = { run = 'restart' } }";
        let mut node = Node::with_rules(rules);
        let series = Series {
            id: SeriesId(0),
            key: SeriesKey::new("n1", "x").with_label("job", job),
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            producer: None,
        };
        node.stored.push(WindowSeries {
            producer: Some(if acts {
                Principal::Host
            } else {
                Principal::Listener(job.into())
            }),
            series: Arc::new(series),
            samples: vec![(moment(&node.table, 0).wall.as_millis() - 600_000, 9.0)],
            rollups: Vec::new(),
        });
        let has_run = node.run(1).iter().any(|o| matches!(o, Output::Run(..)));
        assert_eq!((node.firing().len(), has_run), (1, acts));
    }
}

#[test]
fn incomplete_input_resolves_nothing() {
    for when in ["x > 0", "sum by (instance) (x > 0) > 0"] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.push(STATSD, "x{a=0}", 1.0);
        node.run(1);
        let padding = "p".repeat(4_000);
        for index in 0..4_000 {
            node.push(HOST, &format!("x{{b={index}{padding}}}"), 0.0);
        }
        assert_eq!(resolved(node.run(100)), []);
        assert!(node.alerter.rule_errors()["a"].contains("incomplete"));

        // The evicted series has not returned when the overflow ends.
        let mut outputs = node.run(30);
        outputs.extend(node.run(30));
        assert!(resolved(outputs)[0].message.ends_with("too many series)"));
    }
}

#[test]
fn lasting_problem_is_one_alert_unless_it_has_its_own_rule() {
    let mut node = Node::new(default_rules());
    let publish = |node: &mut Node, value| {
        for component in [
            "alerts.receiver.ops",
            "alerts.unmatched",
            "sources",
            "restarted alerts",
        ] {
            let series = format!("peermon_problem{{component=\"{component}\"}}");
            node.push(HOST, &series, value);
        }
    };
    publish(&mut node, 1.0);
    node.run(60);
    assert_eq!(node.firing(), []);

    publish(&mut node, 1.0);
    node.run(30);
    let message = "peermon on n1 reports a problem with alerts.receiver.ops: timed out";
    assert_eq!(node.messages(), [message]);
    assert!(node.firing()[0].advice.contains("`peermon status n1`"));

    // The end of the series is a recovery, not missing data.
    node.seconds += 5;
    publish(&mut node, float::STALE);
    let mut outputs = node.run(5);
    outputs.extend(node.run(60));
    assert_eq!(resolved(outputs)[0].message, message);
}

#[test]
fn stopped_node_is_an_alert_even_if_it_is_drained_and_one_that_is_off_has_only_up_0() {
    let mut rules = default_rules();
    rules.extend(toml::from_str::<BTreeMap<_, _>>("up = { when = 'up == 0' }").expect("a rule"));
    let mut node = Node::new(rules);
    for (id, name) in [(2, "drained"), (3, "ephemeral")] {
        let mut record = Record::new(NodeId([id; 32]), name.parse().expect("a name"));
        if name == "drained" {
            record.extensions.insert(Extension::DRAINED, Vec::new());
        } else {
            record
                .facts
                .put("label.{}", Some(name), Value::text("true"));
        }
        node.table.nodes.push(NodeEntry {
            state: MemberState::Left.listed_for(&record),
            ..NodeEntry::new(Arc::new(record), Vitals::default())
        });
    }
    node.run(180);
    let alerts = node.firing().into_iter();
    let states = alerts.map(|alert| (alert.name, alert.node, alert.suppressed));
    let expected = [
        ("node-stopped", "drained"),
        ("up", "drained"),
        ("up", "ephemeral"),
    ]
    .map(|(name, node)| (name.into(), node.into(), None));
    assert_eq!(Vec::from_iter(states), expected);
}

#[test]
fn file_system_with_several_mounts_is_one_alert() {
    let mut node = Node::new(default_rules());
    for (device, mountpoint) in [
        ("/dev/sda", "/a"),
        ("/dev/sda", "/b"),
        ("/dev/sda", "/c"),
        ("tmpfs", "/d"),
        ("tmpfs", "/e"),
    ] {
        let labels = format!("{{device={device}, mountpoint={mountpoint}}}");
        for (metric, value) in [
            ("used_ratio", 0.5),
            ("inodes_used_ratio", 1.0),
            ("full", 1.0),
        ] {
            node.push(HOST, &format!("peermon_filesystem_{metric}{labels}"), value);
        }
    }
    node.run(10);
    let mut messages = node.messages();
    messages.sort();
    assert_eq!(
        messages,
        ["/a", "/d", "/e"].map(|path| format!("{path} on n1 is 1 full"))
    );
}

#[test]
fn flood_leaves_room_for_the_host_and_other_producers() {
    let mut node = Node::with_rules("flood = { when = 'x > 0' }");
    for index in 0..11_000 {
        node.push(STATSD, &format!("x{{a={index}}}"), 1.0);
    }
    node.run(1);
    for index in 0..100 {
        node.push(HOST, &format!("x{{b={index}}}"), 1.0);
        node.push(SOURCE, &format!("x{{c={index}}}"), 1.0);
    }
    node.push(ANN, "x{d=1}", 1.0);
    node.run(1);

    let mut counts = BTreeMap::<_, usize>::new();
    for alert in node.firing() {
        *counts
            .entry(alert.producer.map(|p| p.to_string()).unwrap_or_default())
            .or_default() += 1;
    }
    let expected = [
        ("", 100),
        ("source:statsd", 10_039),
        (SOURCE, 100),
        (ANN, 1),
    ];
    assert_eq!(counts, expected.map(|(name, n)| (name.into(), n)).into());

    let limits = node
        .alerter
        .exceeded_limits(&moment(&node.table, node.seconds));
    assert_eq!(
        limits,
        ["rule flood matches too many series, so 961 of its alerts are not sent"]
    );
}

#[test]
fn restored_alert_waits_for_its_data_only_until_its_target_is_polled() {
    let rules = "high = { when = 'm > 0' }";
    let mut node = Node::with_rules(rules);
    node.push(SOURCE, "m{instance=polled, job=web}", 1.0);
    node.push(SOURCE, "m{instance=waiting, job=web}", 1.0);
    node.run(5);

    node.restart(rules, 1);
    node.push(SOURCE, "source.up{instance=polled, job=web}", 1.0);
    let request = node.next_query();
    node.answer(&request, RuleResult::default());
    for _ in 0..60 {
        node.run(1);
    }
    let alerts = node
        .alerter
        .rules()
        .flat_map(peermon_alert::ActiveRule::alerts);
    assert_eq!(Vec::from_iter(alerts.map(|alert| &alert.node)), ["waiting"]);
}

#[test]
fn brief_restart_does_not_extend_the_wait_before_firing() {
    let rules = "a = { when = 'x > 0', for = '100s' }";
    for (downtime, fires) in [(30, true), (600, false)] {
        let mut node = Node::with_rules(rules);
        node.push(HOST, "x", 1.0);
        node.run(60);
        node.restart(rules, downtime);
        node.push(HOST, "x", 1.0);
        node.run(15);
        assert_eq!(!node.firing().is_empty(), fires, "after {downtime} s");
    }
}

#[test]
fn series_that_come_and_go_do_not_accumulate() {
    let mut node = Node::with_rules("churn = { when = 'x > 0' }");
    for round in 0..3 {
        for value in [1.0, float::STALE] {
            for index in 0..4_000 {
                node.push(STATSD, &format!("x{{a={round}-{index}}}"), value);
            }
            node.run(1);
        }
    }
    let rule = node.alerter.rules().next().expect("a rule");
    assert_eq!(rule.alerts().count(), 0);
}

#[test]
fn infinity_fires_and_nan_is_no_recovery() {
    let mut node =
        Node::with_rules("old = { when = 'age_seconds > 1d', message = '{{ $valueWithUnit }}' }");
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
    for round in 0..16 {
        let fault = f64::from(round.min(1));
        let errors = f64::from(round) * 500.0;
        for (name, labels, value) in [
            ("node_filesystem_readonly", "mountpoint=/data,", fault),
            ("node_vmstat_oom_kill", "", fault),
            ("node_systemd_unit_state", "name=a, state=failed,", fault),
            ("node_systemd_service_restart_total", "name=b,", errors),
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
        node.push(HOST, "peermon_mem_oom_kills_total", fault);
        node.push(HOST, "peermon_workload_healthy{name=db}", 1.0 - fault);
        node.push(HOST, "up", 1.0);
        node.push(SOURCE, "up{job=web}", 0.0);
        node.push(SOURCE, "source.up{job=web, source=web}", 0.0);
        node.push(STATSD, "source.up{job=statsd, source=statsd}", 0.0);
        node.run(30);
    }

    let mut messages = node.messages();
    messages.sort();
    let expected = [
        "/data on n1 has become read-only",
        "A sensor on n1 reads 110",
        "A sensor on n1 reads 86",
        "RAID array md0 on n1 is missing 1 of its disks",
        "The container db on n1 is failing its health check",
        "The kernel on n1 killed a process",
        "The source statsd is failing on n1",
        "The source web is failing on n1",
        "a has failed on n1",
        "b keeps restarting on n1",
        "eth0 on n1 has errors at ",
    ];
    assert_eq!(messages.len(), expected.len(), "{messages:#?}");
    for (message, start) in messages.iter().zip(expected) {
        assert!(message.starts_with(start), "{messages:#?}");
    }
}

#[test]
fn result_that_lacks_a_running_node_opens_no_alert_that_the_lack_could_cause() {
    for (when, fires) in [
        ("absent(x)", false),
        ("sum(x) unless sum(y)", false),
        ("sum(x) < 3", false),
        ("3 > sum(x)", false),
        ("count(x) == 1", false),
        ("sum(x) > 3", true),
        ("count(x < 3) > 1", true),
    ] {
        let mut node = Node::with_rules(&format!("a = {{ when = '{when}' }}"));
        node.add_member("n2");
        let request = node.next_query();
        let mut partial = one_result();
        partial.unanswered.insert("n2".into());
        node.answer(&request, partial);
        let alerts = node
            .alerter
            .rules()
            .flat_map(peermon_alert::ActiveRule::alerts);
        assert_eq!(alerts.count(), usize::from(fires), "{when}");
        assert!(node.alerter.rule_errors()["a"].contains("lacks n2"));

        let request = node.next_query();
        node.answer(&request, one_result());
        let alerts = node
            .alerter
            .rules()
            .flat_map(peermon_alert::ActiveRule::alerts);
        assert_eq!(alerts.count(), 1, "{when}");
    }
}

#[test]
fn late_result_is_recorded_at_the_time_of_its_query() {
    let mut node = Node::with_rules("a = { when = 'sum(x)', record = 'total' }");
    let request = node.next_query();
    let time = moment(&node.table, node.seconds).wall;
    node.seconds += 15;

    node.answer(&request, one_result());
    assert_eq!(recording(node.step()).expect("a recording").time, time);
}

#[test]
fn sample_from_before_a_pause_is_not_recorded_as_new() {
    let mut node = Node::with_rules("a = { when = 'x', record = 'copy' }");
    node.push(SOURCE, "x", 1.0);
    node.step();

    node.seconds += 60;
    let resumed = moment(&node.table, node.seconds);
    node.alerter.handle_resume(&resumed);
    assert!(recording(node.run(1)).is_none());
    node.push(SOURCE, "x", 61.0);
    let elements = recording(node.run(5)).expect("a recording").elements;
    assert_eq!(elements[0].value, 61.0);
}

#[test]
fn alert_about_a_polled_member_has_the_zone_of_that_member() {
    let mut node = Node::with_rules("a = { when = 'watts > 5' }");
    node.add_member("n2");
    node.push(SOURCE, "watts{instance=n2,job=bmc}", 9.0);
    node.run(1);
    assert_eq!(node.firing()[0].labels["zone"], "default");
}

#[test]
fn alerts_with_many_labels_stop_at_the_memory_limit() {
    let mut node = Node::with_rules("flood = { when = 'x > 0' }");
    let rest = Vec::from_iter((0..14).map(|n| format!("l{n}={}", "v".repeat(40)))).join(",");
    for index in 0..7_000 {
        node.push(STATSD, &format!("x{{a={index},{rest}}}"), 1.0);
    }
    node.push(SOURCE, "x{b=1}", 1.0);
    node.run(1);

    let firing = node.firing();
    assert!((1_000..6_500).contains(&firing.len()), "{}", firing.len());
    assert!(firing.iter().any(|alert| alert.labels.contains_key("b")));
}

/// Counts the evaluations in a minute in which `targets` are scraped every 15 s, and the host every second.
fn count_evaluations(rule: &str, targets: u64) -> usize {
    let mut node = Node::with_rules(rule);
    let mut values = Vec::new();
    for second in 0..90 {
        let due = (0..targets).filter(|target| target % 15 == second % 15);
        for target in due {
            node.push(SOURCE, &format!("x{{instance=t{target}}}"), 0.0);
        }
        // The alert's value shows which sample was evaluated last.
        node.push(HOST, "x", (second + 1) as f64);
        node.run_without_data(1);
        if second >= 30 {
            values.push(node.firing()[0].value);
        }
    }
    values.dedup();
    values.len()
}

#[test]
fn samples_of_some_targets_do_not_cause_an_evaluation_of_all() {
    let without_interval = "a = { when = 'x > 0' }";
    assert_eq!(count_evaluations(without_interval, 0), 60);
    assert!((20..=21).contains(&count_evaluations(without_interval, 60)));
    assert!((4..=5).contains(&count_evaluations(
        "a = { when = 'x > 0', interval = '15s' }",
        60
    )));
}

#[test]
fn recovery_that_waits_for_its_evaluation_keeps_an_alert_from_firing() {
    let mut node = Node::with_rules("a = { when = 'x > 0', for = '2s' }");
    for value in [0.0, 1.0] {
        node.run_without_data(20);
        node.push(SOURCE, "x{instance=a}", value);
        node.push(SOURCE, "x{instance=b}", 0.0);
    }
    node.run(1);
    node.push(SOURCE, "x{instance=a}", 0.0);

    for _ in 0..5 {
        node.run(1);
        assert!(node.firing().is_empty());
    }
}
