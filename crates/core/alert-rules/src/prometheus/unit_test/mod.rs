//! Unit tests of rules, in the format of `promtool test rules`.

mod simulation;

use super::{FileRule, Position, Problem, duration};
use peermon_alert_template::Context;
use peermon_model::names::{NAME_LABEL, Quoted};
use peermon_model::{LabelSet, Labels, Timestamp};
use peermon_promql::{MemoryStorage, Millis, Query, Sample, notation};
use peermon_yaml::Spanned;
use serde::{Deserialize, Serialize};
use simulation::{FiringAlert, Simulation};
use std::collections::BTreeMap;
use std::fmt;

/// Prometheus's default for `evaluation_interval`.
const INTERVAL: Millis = 60_000;
/// The maximum number of evaluations of each rule in one test: over two weeks at 15 s.
const ROUNDS_MAX: Millis = 100_000;
/// The maximum number of input samples in one test, which take 160 MB.
const SAMPLES_MAX: usize = 10_000_000;
/// The relative difference up to which an expected and an actual value count as equal. An exact comparison would be too
/// strict, because the rounding of a floating-point sum depends on the order of its terms.
const TOLERANCE: f64 = 1e-12;

type Text = Spanned<String>;
/// Labels or annotations. A YAML key without a value counts as an empty string.
type Pairs = BTreeMap<String, Option<String>>;

/// A file of unit tests.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestFile {
    #[serde(default)]
    rule_files: Vec<Text>,
    evaluation_interval: Option<Text>,
    #[serde(default)]
    group_eval_order: Vec<Text>,
    /// Accepted but ignored, because values are always compared with [`TOLERANCE`].
    #[serde(rename = "fuzzy_compare")]
    _fuzzy_compare: Option<bool>,
    #[serde(default)]
    tests: Vec<Spanned<Test>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Test {
    name: Option<String>,
    interval: Option<Text>,
    start_timestamp: Option<Text>,
    #[serde(default)]
    input_series: Vec<InputSeries>,
    #[serde(default)]
    alert_rule_test: Vec<AlertCase>,
    #[serde(default)]
    promql_expr_test: Vec<QueryCase>,
    #[serde(default)]
    external_labels: Labels,
    #[serde(default)]
    external_url: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct InputSeries {
    series: Text,
    values: Text,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AlertCase {
    eval_time: Option<Text>,
    alertname: Text,
    exp_alerts: Option<Vec<ExpectedAlert>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectedAlert {
    exp_labels: Option<Pairs>,
    exp_annotations: Option<Pairs>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct QueryCase {
    expr: Text,
    eval_time: Option<Text>,
    exp_samples: Option<Vec<ExpectedSample>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectedSample {
    labels: Option<Text>,
    #[serde(default)]
    value: f64,
}

/// The result of a file of tests. A case is an entry of `alert_rule_test` or `promql_expr_test`.
#[derive(Clone, Debug, Default)]
pub struct TestReport {
    /// The number of cases that passed.
    pub passed: usize,
    /// The cases that failed.
    pub failures: Vec<TestFailure>,
    /// Mistakes and evaluation errors, each of which ended a test.
    pub errors: Vec<Problem>,
    /// Cases that may not test what their author meant.
    pub warnings: Vec<Problem>,
}

/// A case whose result differs from what it expects.
#[derive(Clone, Debug, Serialize)]
pub struct TestFailure {
    /// Where the failed case is in the test file.
    #[serde(flatten)]
    pub position: Position,
    /// The name of the test that contains the case, if the test is named.
    pub test: Option<String>,
    /// What the case tests: the name of an alert, or the text of a query.
    pub subject: String,
    /// The time of the evaluation, such as `10m`.
    pub time: String,
    /// The expected alerts or samples that the result lacks, as text. The text of an alert has its labels on the first
    /// line, and then one line per annotation.
    pub missing: Vec<String>,
    /// The alerts or samples of the result that were not expected.
    pub unexpected: Vec<String>,
}

impl TestFile {
    /// Parses `text`, the contents of a test file in the format of `promtool test rules`.
    ///
    /// # Errors
    ///
    /// Fails if it is not YAML, or if a field is unknown or missing.
    pub fn parse(text: &str) -> Result<TestFile, Problem> {
        peermon_yaml::from_str(text)
    }

    /// Lists the path patterns under `rule_files`, each with its position. The paths are relative to the test file.
    pub fn rule_files(&self) -> impl Iterator<Item = (&str, Position)> {
        let patterns = self.rule_files.iter();
        patterns.map(|pattern| (pattern.value.as_str(), Position::of(pattern)))
    }

    /// Runs each test in this file against `rules`, which the caller has loaded from [`TestFile::rule_files`].
    pub fn run(&self, rules: &[FileRule]) -> TestReport {
        let mut report = TestReport::default();
        let rules = match self.order(rules) {
            Ok(rules) => rules,
            Err(problem) => {
                report.errors.push(problem);
                return report;
            }
        };
        for test in &self.tests {
            if let Err(problem) = self.run_test(test, &rules, &mut report) {
                report.errors.push(problem);
            }
        }
        report.errors.dedup();
        report
    }

    /// Returns the enabled rules, sorted by the position of their group in `group_eval_order`. As in `promtool`, a
    /// group that is not listed there gets position 0, the same as the first listed group.
    fn order<'a>(&self, rules: &'a [FileRule]) -> Result<Vec<&'a FileRule>, Problem> {
        let mut ranks = BTreeMap::new();
        for (rank, group) in self.group_eval_order.iter().enumerate() {
            if ranks.insert(&group.value, rank).is_some() {
                let message = format!("`group_eval_order` names {} twice", group.value);
                return Err(Problem::at(group, message));
            }
        }

        let mut rules: Vec<_> = rules.iter().filter(|rule| rule.rule.enabled).collect();
        rules.sort_by_key(|rule| {
            let rank = rule.rule.group.as_ref().and_then(|group| ranks.get(group));
            rank.copied().unwrap_or_default()
        });
        Ok(rules)
    }

    fn run_test(
        &self,
        spanned: &Spanned<Test>,
        rules: &[&FileRule],
        report: &mut TestReport,
    ) -> Result<(), Problem> {
        let test = &spanned.value;
        let step = interval(self.evaluation_interval.as_ref(), INTERVAL)?;
        let start = test.start_timestamp.as_ref().map_or(Ok(0), start_time)?;
        let storage = load(
            &test.input_series,
            start,
            interval(test.interval.as_ref(), step)?,
        )?;
        let context = Context {
            external_labels: test.external_labels.clone(),
            external_url: test.external_url.clone(),
            ..Context::default()
        };
        let mut simulation = Simulation::new(rules, storage, start, step, context)
            .map_err(|error| Problem::at(spanned, error))?;

        let mut alert_cases = Vec::new();
        for case in &test.alert_rule_test {
            alert_cases.push((eval_time(case.eval_time.as_ref(), step)?, case));
        }
        alert_cases.sort_by_key(|(time, _)| *time);
        for (time, case) in alert_cases {
            let name = &case.alertname;
            simulation
                .advance(time)
                .map_err(|error| Problem::at(name, error))?;
            if !simulation.has_alerting_rule(&name.value) {
                let message = format!("no rule file has the alert {}", name.value);
                report.warnings.push(Problem::at(name, message));
            }
            let difference = Difference::of(case.expected(), simulation.firing(&name.value));
            report.add(test, name, time, difference);
        }

        for case in &test.promql_expr_test {
            let time = eval_time(case.eval_time.as_ref(), step)?;
            let expr = &case.expr;
            let query = Query::parse(&expr.value)
                .map_err(|error| Problem::at(expr, format!("`expr`, {error}")))?;
            simulation
                .advance(time)
                .map_err(|error| Problem::at(expr, error))?;
            let samples = simulation
                .query(&query, time)
                .map_err(|error| Problem::at(expr, error))?;
            let samples = samples
                .into_iter()
                .map(|(labels, value)| ResultSample { labels, value });
            report.add(
                test,
                expr,
                time,
                Difference::of(case.expected()?, samples.collect()),
            );
        }
        Ok(())
    }
}

impl TestReport {
    fn add(&mut self, test: &Test, subject: &Text, time: Millis, difference: Difference) {
        if difference.missing.is_empty() && difference.unexpected.is_empty() {
            self.passed += 1;
            return;
        }
        self.failures.push(TestFailure {
            position: Position::of(subject),
            test: test.name.clone(),
            subject: subject.value.trim().into(),
            time: peermon_promql::format_duration(time),
            missing: difference.missing,
            unexpected: difference.unexpected,
        });
    }
}

fn interval(text: Option<&Text>, default: Millis) -> Result<Millis, Problem> {
    let interval = duration(text, "interval")?.filter(|interval| *interval > 0);
    Ok(interval.unwrap_or(default))
}

fn eval_time(text: Option<&Text>, step: Millis) -> Result<Millis, Problem> {
    let time = duration(text, "`eval_time`")?.unwrap_or_default();
    match text {
        Some(text) if time / step > ROUNDS_MAX => Err(Problem::at(
            text,
            format!("`eval_time` needs over {ROUNDS_MAX} evaluations; raise `evaluation_interval`"),
        )),
        _ => Ok(time),
    }
}

/// Parses Unix seconds or an RFC 3339 time.
fn start_time(text: &Text) -> Result<Millis, Problem> {
    let from_seconds = text
        .value
        .parse::<u32>()
        .ok()
        .map(|seconds| Millis::from(seconds) * 1000);
    let time = from_seconds.or_else(|| Some(Timestamp::parse_rfc3339(&text.value)?.as_millis()));
    let message = "`start_timestamp`: expected Unix seconds or a time such as 2030-01-31T12:00:00Z";
    time.ok_or_else(|| Problem::at(text, message))
}

fn load(input: &[InputSeries], start: Millis, interval: Millis) -> Result<MemoryStorage, Problem> {
    let mut storage = MemoryStorage::default();
    let mut samples = 0;
    for InputSeries { series, values } in input {
        let labels = notation::labels(&series.value).map_err(|error| Problem::at(series, error))?;
        let numbers =
            notation::values(&values.value).map_err(|error| Problem::at(values, error))?;
        samples += numbers.len();
        if samples > SAMPLES_MAX {
            let message = format!("a test may have at most {SAMPLES_MAX} input samples");
            return Err(Problem::at(values, message));
        }

        storage.load(labels.clone(), interval, &[]);
        for (value, index) in numbers.into_iter().zip(0..) {
            let time = start.saturating_add(interval.saturating_mul(index));
            if let Some(value) = value {
                storage.add(labels.clone(), Sample { time, value });
            }
        }
    }
    Ok(storage)
}

impl AlertCase {
    fn expected(&self) -> Vec<FiringAlert> {
        let alerts = self.exp_alerts.iter().flatten().map(|expected| {
            let mut labels = non_empty(expected.exp_labels.as_ref());
            labels.insert("alertname".into(), self.alertname.value.clone());
            FiringAlert {
                labels,
                annotations: non_empty(expected.exp_annotations.as_ref()),
            }
        });
        alerts.collect()
    }
}

fn non_empty(pairs: Option<&Pairs>) -> Labels {
    let pairs = pairs.into_iter().flatten();
    pairs
        .filter_map(|(name, value)| Some((name.clone(), value.clone()?)))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

impl QueryCase {
    fn expected(&self) -> Result<Vec<ResultSample>, Problem> {
        let samples = self.exp_samples.iter().flatten().map(|expected| {
            let labels = match &expected.labels {
                Some(text) if !text.value.trim().is_empty() => {
                    notation::labels(&text.value).map_err(|error| Problem::at(text, error))?
                }
                _ => LabelSet::new(),
            };
            Ok(ResultSample {
                labels,
                value: expected.value,
            })
        });
        samples.collect()
    }
}

/// The differences between a list of expected items and a list of actual items, ignoring their order.
struct Difference {
    missing: Vec<String>,
    unexpected: Vec<String>,
}

impl Difference {
    fn of<T: PartialEq + fmt::Display>(expected: Vec<T>, mut actual: Vec<T>) -> Difference {
        let mut missing = Vec::new();
        for item in expected {
            match actual.iter().position(|other| *other == item) {
                Some(index) => drop(actual.remove(index)),
                None => missing.push(item.to_string()),
            }
        }
        Difference {
            missing,
            unexpected: actual.iter().map(T::to_string).collect(),
        }
    }
}

struct ResultSample {
    labels: LabelSet,
    value: f64,
}

impl PartialEq for ResultSample {
    fn eq(&self, other: &ResultSample) -> bool {
        let is_close = (self.value - other.value).abs()
            <= TOLERANCE * self.value.abs().min(other.value.abs()).min(f64::MAX);
        let is_same = self.value.total_cmp(&other.value).is_eq()
            || (self.value.is_nan() && other.value.is_nan());
        self.labels == other.labels && (is_close || is_same)
    }
}

impl fmt::Display for ResultSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", format_series(&self.labels.to_map()), self.value)
    }
}

impl fmt::Display for FiringAlert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_series(&self.labels))?;
        let mut annotations = self.annotations.iter();
        annotations.try_for_each(|(name, text)| write!(f, "\n  {name}: {text:?}"))
    }
}

/// Formats labels as in `up{job="node"}`.
fn format_series(labels: &Labels) -> String {
    let pairs = labels.iter().filter(|(name, _)| *name != NAME_LABEL);
    let pairs: Vec<_> = pairs
        .map(|(name, value)| format!("{name}={}", Quoted(value)))
        .collect();
    let name = labels.get(NAME_LABEL).map_or("", String::as_str);
    format!("{name}{{{}}}", pairs.join(", "))
}
