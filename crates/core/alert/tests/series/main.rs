//! Which series raise alerts on one node, and how producers share its limits.

mod defaults;
mod evaluation;
mod labels;
mod producers;
mod takeover;
mod windows;

use peermon_alert::preview::RangeSeries;
use peermon_alert::{
    AlertRule, Alerter, Element, EvaluateRule, Inputs, NodeSnapshot, Output, Placement, Policy,
    Recording, RuleResult, Save, SavedState, StartId, WindowsRead, default_rules,
};
use peermon_api::Alert;
use peermon_api::query::WindowSeries;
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
    store: WindowsRead,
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
            store: WindowsRead::Complete,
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
                    self.alerter.handle_window(
                        &request.rule,
                        window,
                        &Vec::from_iter(&self.stored),
                    );
                }
                let moment = moment(&self.table, self.seconds);
                self.alerter
                    .handle_windows_filled(&moment, request, self.store);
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
        let outputs = (0..300).flat_map(|_| self.run(1));
        let mut queries = outputs.filter_map(|output| match output {
            Output::Evaluate(request) => Some(*request),
            _ => None,
        });
        queries.next().expect("a query within five minutes")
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
        .matches
        .push(Element::new(Default::default(), Unit::None, 1.0));
    result
}

fn moment(table: &Snapshot, seconds: u64) -> NodeSnapshot<'_> {
    static PROBLEMS: LazyLock<BTreeMap<String, String>> =
        LazyLock::new(|| [("alerts.receiver.ops".into(), "timed out".into())].into());
    NodeSnapshot {
        now: Instant::ZERO + Duration::from_secs(seconds),
        wall: Timestamp::from_seconds(1.8e9) + Duration::from_secs(seconds),
        name: "n1",
        table,
        usage: None,
        faults: &[],
        problems: Some(&PROBLEMS),
    }
}
