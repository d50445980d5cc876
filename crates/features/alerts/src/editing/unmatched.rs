//! Finds the rules that cannot fire, because a selector that they need matches no series in the cluster.
//!
//! A selector is first looked up on the local bus, which needs no request to other nodes, and then in
//! the history of the cluster. All running nodes must answer. Stopped ones whose history has no copy are named.

use crate::configuration::settings;
use crate::editing::validate;
use crate::evaluation::reads::queries::copied_nodes;
use parking_lot::Mutex;
use peermon_alert::{AlertRule, CompiledRule, MEMBER_METRICS, default_rules};
use peermon_api::query::{Evaluate, LabelList, LabelListing, ListLabels};
use peermon_model::names::{DAEMON_LABEL, NAME_LABEL, PUSHED_BY, Quoted};
use peermon_model::{LabelSet, Matcher, Selector, Timestamp};
use peermon_promql::matches_series;
use peermon_runtime::{Context, blocking, is_live, now};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// A series counts for this long after a rule last reads it, so that one of a daily job always does.
const HISTORY: Duration = Duration::from_hours(25);
/// How long a rule that has its series is not checked again.
const MATCHED_AGE_MAX: Duration = Duration::from_mins(10);
/// The same for other rules.
const UNMATCHED_AGE_MAX: Duration = Duration::from_secs(10);
/// How long applying and listing rules wait for the checks.
const APPLY_WAIT: Duration = Duration::from_secs(10);
const LIST_WAIT: Duration = Duration::from_secs(2);
/// The values of a label that a description has.
const VALUES_SHOWN: usize = 5;

/// Metrics that have series only while something happens. Their absence is normal.
const INTERMITTENT: [&str; 11] = [
    "ALERTS",
    "ALERTS_FOR_STATE",
    "peermon_alerts_firing",
    "peermon_collector_omitted",
    "peermon_gpu_unusable",
    "peermon_hardware_fault",
    "peermon_health_problem",
    "peermon_probe_failing_nodes",
    "peermon_problem",
    "peermon_raid_sync_ratio",
    "peermon_workload_gpu_errors_total",
];

type Rules = BTreeMap<String, AlertRule>;

/// The results of this node's checks.
#[derive(Clone, Debug)]
pub(crate) struct Unmatched {
    cx: Context,
    /// By the text of the query.
    checks: Arc<Mutex<BTreeMap<String, Check>>>,
    /// Held while rules are being checked.
    checking: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Check {
    time: Instant,
    /// The last verdict that was certain.
    verdict: Verdict,
    /// Whether the verdict is from this check.
    is_certain: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Matched,
    /// With the matcher at fault and the values that exist.
    Unmatched(String),
    /// A node did not answer, or history cannot be read.
    Unknown,
}

/// Whether history has a series.
#[derive(Clone, Copy)]
enum Presence {
    Present,
    Absent,
    Unknown,
}

impl Unmatched {
    pub(crate) fn new(cx: &Context) -> Unmatched {
        Unmatched {
            cx: cx.clone(),
            checks: Arc::default(),
            checking: Arc::default(),
        }
    }

    /// Returns a note for each of `rules` that matches nothing. They are about to be stored, and
    /// `all` are the rules that will then exist.
    pub(crate) async fn notes(&self, rules: Rules, all: &Rules) -> Vec<String> {
        let deadline = Instant::now() + APPLY_WAIT;
        let mut search = Search::new(&self.cx, all);
        search.is_before_apply = true;

        let rules = checked_rules(rules);
        let mut notes = Vec::new();
        for (index, (name, rule)) in rules.iter().enumerate() {
            self.checks.lock().remove(&rule.when);
            match timeout_at(deadline, search.rule(name, rule)).await {
                Ok(Verdict::Unmatched(reason)) => notes.push(describe(name, &reason)),
                Ok(Verdict::Matched | Verdict::Unknown) => {}
                Err(_) => {
                    tracing::info!(rules = rules.len() - index, "no time to look for series");
                    break;
                }
            }
        }
        notes
    }

    /// Returns why each rule that matches nothing does so, by its name. If the checks take long, they
    /// continue in the background, and this returns what is known.
    pub(crate) async fn list(&self) -> BTreeMap<String, String> {
        timeout(LIST_WAIT, self.refresh()).await.ok();
        self.known()
    }

    fn known(&self) -> BTreeMap<String, String> {
        let rules = checked_rules(settings::rules(&self.cx));
        let checks = self.checks.lock();
        let mut reasons = BTreeMap::new();
        for (name, rule) in rules {
            if let Some(Verdict::Unmatched(reason)) = checks.get(&rule.when).map(|c| &c.verdict) {
                reasons.insert(name, reason.clone());
            }
        }
        reasons
    }

    /// Checks the rules that are due, in a task that outlives the caller.
    async fn refresh(&self) {
        let guard = Arc::clone(&self.checking).lock_owned().await;
        let unmatched = self.clone();
        let task = self.cx.spawn(async move {
            unmatched.check_due_rules().await;
            drop(guard);
        });
        task.await.ok();
    }

    async fn check_due_rules(&self) {
        let rules = settings::rules(&self.cx);
        let mut search = Search::new(&self.cx, &rules);
        let rules = checked_rules(rules);
        let queries = BTreeSet::from_iter(rules.values().map(|rule| &rule.when));
        self.checks.lock().retain(|when, _| queries.contains(when));

        for (name, rule) in &rules {
            if !self
                .checks
                .lock()
                .get(&rule.when)
                .is_some_and(Check::is_fresh)
            {
                let verdict = search.rule(name, rule).await;
                self.store(&rule.when, verdict);
            }
        }
    }

    fn store(&self, when: &str, verdict: Verdict) {
        let mut checks = self.checks.lock();
        let is_certain = verdict != Verdict::Unknown;
        let previous = checks.remove(when).filter(|_| !is_certain);
        let check = Check {
            time: Instant::now(),
            verdict: previous.map_or(verdict, |check| check.verdict),
            is_certain,
        };
        checks.insert(when.into(), check);
    }
}

impl Check {
    fn is_fresh(&self) -> bool {
        let is_matched = self.is_certain && self.verdict == Verdict::Matched;
        self.time.elapsed()
            < if is_matched {
                MATCHED_AGE_MAX
            } else {
                UNMATCHED_AGE_MAX
            }
    }
}

/// Leaves out disabled rules, and the queries of default rules, which cover hardware that few have.
fn checked_rules(mut rules: Rules) -> Rules {
    let defaults = default_rules();
    rules.retain(|_, rule| rule.enabled && defaults.values().all(|one| one.when != rule.when));
    rules
}

fn describe(rule: &str, reason: &str) -> String {
    format!("rule {rule} matches no series in the cluster: {reason}")
}

/// One pass over rules, which looks up each selector once.
struct Search<'a> {
    cx: &'a Context,
    /// The metrics of the recording rules.
    recorded: BTreeSet<String>,
    /// Whether the rules have yet to run, and to have their metrics collected.
    is_before_apply: bool,
    /// Whether each selector has had a series since a time.
    found: BTreeMap<(String, Timestamp), Presence>,
    start: Timestamp,
    /// The names of the nodes whose history cannot be read, once an answer has been incomplete.
    unread: Option<Result<BTreeSet<String>, peermon_api::Error>>,
}

impl<'a> Search<'a> {
    fn new(cx: &'a Context, rules: &Rules) -> Search<'a> {
        let enabled = rules.values().filter(|rule| rule.enabled);
        Search {
            cx,
            recorded: enabled.filter_map(|rule| rule.record.clone()).collect(),
            is_before_apply: false,
            found: BTreeMap::new(),
            start: now(),
            unread: None,
        }
    }

    async fn rule(&mut self, name: &str, rule: &AlertRule) -> Verdict {
        let (name, rule) = (name.to_string(), rule.clone());
        let Ok(Ok(rule)) = blocking(move || CompiledRule::new(&name, &rule)).await else {
            return Verdict::Unknown;
        };
        let query = &rule.when().query;
        let from = (self.start - HISTORY - rule.window()).max(Timestamp(0));

        let mut missing = Vec::new();
        for selector in query.empty_because(&|_| true) {
            if !self.is_expected(selector) && !self.is_on_bus(selector).await {
                missing.push(selector);
            }
        }

        // Each round either finds a series or explains its absence, until the query has no other cause.
        let mut reasons = BTreeMap::new();
        loop {
            let causes = query.empty_because(&|selector| missing.contains(&selector));
            if causes.is_empty() {
                return Verdict::Matched;
            }
            let is_explained = |cause: &Selector| reasons.contains_key(&cause.to_string());
            let Some(&next) = causes.iter().find(|cause| !is_explained(cause)) else {
                let texts = causes.iter().map(|cause| &reasons[&cause.to_string()]);
                let distinct = BTreeSet::from_iter(texts.map(String::as_str));
                return Verdict::Unmatched(self.qualify(Vec::from_iter(distinct).join("; ")));
            };
            match self.selector(next, from).await {
                Verdict::Matched => missing.retain(|selector| *selector != next),
                Verdict::Unmatched(reason) => drop(reasons.insert(next.to_string(), reason)),
                Verdict::Unknown => return Verdict::Unknown,
            }
        }
    }

    /// Returns whether a selector works although neither the bus nor history may have its series.
    fn is_expected(&self, selector: &Selector) -> bool {
        let members = MEMBER_METRICS.iter().map(|metric| &*metric.name);
        let mut names = members.chain(INTERMITTENT);
        if selector.mentions(NAME_LABEL) && names.any(|name| selector.matches_name(name)) {
            return true;
        }
        // Without history, most collectors run only once something asks for their metrics.
        let is_builtin = |name| self.cx.bus.builtin().find(name).is_some();
        let is_on_demand =
            self.cx.retention().is_empty() && selector.name().is_some_and(is_builtin);
        self.is_before_apply && (is_on_demand || self.is_recorded(selector))
    }

    fn is_recorded(&self, selector: &Selector) -> bool {
        selector.mentions(NAME_LABEL)
            && self.recorded.iter().any(|name| selector.matches_name(name))
    }

    async fn is_on_bus(&self, selector: &Selector) -> bool {
        let (cx, selector) = (self.cx.clone(), selector.clone());
        blocking(move || is_on_bus(&cx, &selector)).await == Ok(true)
    }

    /// Looks for the series of a selector in history. If there are none, it adds the matchers one
    /// label at a time, and blames the first that leaves nothing.
    async fn selector(&mut self, selector: &Selector, from: Timestamp) -> Verdict {
        match self.presence(selector, from).await {
            Presence::Present => return Verdict::Matched,
            Presence::Absent => {}
            Presence::Unknown => return Verdict::Unknown,
        }

        let mut labels = Vec::from_iter(selector.matchers().iter().map(Matcher::label));
        labels.sort_by_key(|label| {
            (
                *label != NAME_LABEL,
                *label == DAEMON_LABEL,
                *label == PUSHED_BY,
            )
        });
        let mut matched = Selector::all();
        for (index, label) in labels.iter().enumerate() {
            let narrower = selector.filtered(|matcher| labels[..=index].contains(&matcher.label()));
            match self.presence(&narrower, from).await {
                Presence::Present => matched = narrower,
                Presence::Absent => return self.blame(selector, &matched, label, from).await,
                Presence::Unknown => break,
            }
        }
        Verdict::Unknown
    }

    /// Describes why the matchers for `label` reject all series of `matched`.
    async fn blame(
        &self,
        selector: &Selector,
        matched: &Selector,
        label: &str,
        from: Timestamp,
    ) -> Verdict {
        let at_fault = selector.filtered(|matcher| matcher.label() == label);
        if label == NAME_LABEL {
            // A recording rule may not have had a result yet. If it never can, it is reported itself.
            if self.is_recorded(selector) {
                return Verdict::Matched;
            }
            let name = selector
                .name()
                .map_or_else(|| at_fault.to_promql(), String::from);
            return Verdict::Unmatched(format!("no node has the metric {name:.200}"));
        }

        if label == DAEMON_LABEL {
            return Verdict::Unmatched("only the daemons have its series, and it sees those of the imported jobs; list the members in a job with --from-members".into());
        }

        let Some(list) = self.values(matched, label, from, VALUES_SHOWN + 1).await else {
            return Verdict::Unknown;
        };
        let series = match matched.matchers() {
            [] => "all series".into(),
            _ => format!("{:.200}", matched.to_promql()),
        };
        let matchers = Vec::from_iter(at_fault.matchers().iter().map(Matcher::to_string)).join(",");
        Verdict::Unmatched(match &list.values[..] {
            [user, ..] if selector.required_value(label) == Some("") && label == PUSHED_BY => {
                format!(
                    "{user} pushed {series} and is not an administrator, so write {}",
                    validate::with_pushed_by(matched, user)
                )
            }
            [] => format!(
                "{matchers:.200} matches nothing, because there is no label {label} in {series}"
            ),
            values => format!(
                "{matchers:.200} matches nothing, because {label} is {} in {series}",
                list_values(values)
            ),
        })
    }

    /// Returns whether a selector has had a series since `from`.
    async fn presence(&mut self, selector: &Selector, from: Timestamp) -> Presence {
        // Queries refuse such a selector, which nearly every series matches.
        if selector
            .matchers()
            .iter()
            .all(|matcher| matcher.matches(""))
        {
            return Presence::Present;
        }
        let key = (selector.to_promql(), from);
        if let Some(found) = self.found.get(&key) {
            return *found;
        }

        let found = match self.values(selector, NAME_LABEL, from, 1).await {
            Some(list) if !list.values.is_empty() => Presence::Present,
            Some(list) if list.warnings.is_empty() || self.has_all_running().await => {
                Presence::Absent
            }
            _ => Presence::Unknown,
        };
        self.found.insert(key, found);
        found
    }

    /// Returns whether the history of each running node can be read.
    async fn has_all_running(&mut self) -> bool {
        if self.unread.is_none() {
            self.unread = Some(self.find_missing_history().await);
        }
        let table = self.cx.host.table();
        let mut running = table
            .nodes
            .iter()
            .filter(|node| is_live(node) || node.awaited);
        matches!(&self.unread, Some(Ok(unread)) if running.all(|node| !unread.contains(node.record.name.as_str())))
    }

    /// Adds to a reason which stopped nodes could still have the series.
    fn qualify(&self, reason: String) -> String {
        match &self.unread {
            Some(Ok(names)) if !names.is_empty() => {
                let names = peermon_expr::nodeset::fold(names.iter().map(String::as_str)).text;
                format!("{reason} (not counting {names:.200}, whose history cannot be read now)")
            }
            _ => reason,
        }
    }

    async fn find_missing_history(&self) -> Result<BTreeSet<String>, peermon_api::Error> {
        let answer = self
            .cx
            .call(&Evaluate {
                query: r#"count(last_over_time(up{job="node"}[1m]))"#.into(),
                ..Evaluate::default()
            })
            .await?;
        let mut names = BTreeSet::from_iter(answer.unanswered.into_iter().map(|entry| entry.node));
        for node in self
            .cx
            .host
            .table()
            .nodes
            .iter()
            .filter(|node| !is_live(node) && node.in_state > HISTORY)
        {
            names.remove(node.record.name.as_str());
        }
        Ok(&names - &copied_nodes(self.cx, &names, self.start - HISTORY).await?)
    }

    async fn values(
        &self,
        selector: &Selector,
        label: &str,
        from: Timestamp,
        limit: usize,
    ) -> Option<LabelList> {
        let is_selective = selector.matchers().iter().any(|one| !one.matches(""));
        let request = ListLabels {
            list: LabelListing::Values,
            label: label.into(),
            selector: Vec::from_iter(is_selective.then(|| selector.to_promql())),
            from: Some(from),
            to: None,
            limit: Some(limit as u32),
        };
        let list = self.cx.call(&request).await;
        list.inspect_err(|error| tracing::debug!(%selector, %error, "cannot look for series"))
            .ok()
    }
}

fn is_on_bus(cx: &Context, selector: &Selector) -> bool {
    let table = cx.host.table();
    let name = cx.host.name();
    let none = LabelSet::new();
    let own = table.node(&table.me);
    let own = own.map_or_else(LabelSet::new, |node| node.record.target_labels());

    // The bus does not have the labels of the node, which its series get in queries.
    let candidates = selector.filtered(|matcher| !own.contains_key(matcher.label()));
    cx.bus.select(&[candidates]).iter().any(|point| {
        let key = &point.series.key;
        matches_series(selector, key, if key.target == name { &own } else { &none })
    })
}

fn list_values(values: &[String]) -> String {
    let shown = values.iter().take(VALUES_SHOWN);
    let shown = shown.map(|value| Quoted(&value[..value.floor_char_boundary(80)]).to_string());
    let mut shown = Vec::from_iter(shown);
    if values.len() > VALUES_SHOWN {
        shown.push("others".into());
    }
    match shown.split_last() {
        Some((last, others @ [_, ..])) => format!("{} or {last}", others.join(", ")),
        _ => shown.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{ApplyAlerts, ListAlertRules};
    use peermon_api::{Caller, Error};
    use peermon_model::{Metric, Point, Unit, Value};
    use peermon_promql::notation;
    use peermon_runtime::SeriesSpec;
    use peermon_runtime::testing::Cluster;
    use serde_json::json;

    /// Stands in for the history of a cluster.
    #[derive(Default)]
    struct History {
        series: Vec<&'static str>,
        is_partial: bool,
        requests: usize,
    }

    type Shared = Arc<Mutex<History>>;

    async fn list_labels(
        shared: Shared,
        _: Caller,
        request: ListLabels,
    ) -> Result<LabelList, Error> {
        let mut history = shared.lock();
        history.requests += 1;
        let selector = request.selector.first();
        let selector = selector.map_or(Selector::all(), |text| text.parse().expect("a selector"));
        let mut values = BTreeSet::new();
        for text in &history.series {
            let labels = notation::labels(text).expect("a series");
            if selector.matches_labels(&labels) {
                values.extend(labels.get(&request.label).map(String::from));
            }
        }
        Ok(LabelList {
            values: values.into_iter().collect(),
            warnings: Vec::from_iter(history.is_partial.then(|| "n9 did not answer".into())),
            ..LabelList::default()
        })
    }

    fn serve_history(cx: &Context) -> Shared {
        let series = vec![
            r#"lag{job="db",shard="1"}"#,
            r#"lag{job="cache",shard="2"}"#,
            r#"done{pushed_by="ann"}"#,
        ];
        let shared = Arc::new(Mutex::new(History {
            series,
            ..History::default()
        }));
        cx.router.call(&shared, list_labels);
        shared
    }

    /// Stores the rule `a`, and returns the notes.
    async fn apply(cx: &Context, when: &str) -> String {
        let rules = json!({"a": {"when": when}, "r": {"when": "vector(1)", "record": "total"}});
        let request: ApplyAlerts =
            serde_json::from_value(json!({"rules": rules})).expect("a request");
        cx.call(&request).await.expect("accepted").warnings.concat()
    }

    async fn listed(cx: &Context) -> Vec<String> {
        let rules = cx.call(&ListAlertRules {}).await.expect("the rules");
        rules
            .into_iter()
            .filter_map(|rule| rule.unmatched)
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn rule_that_cannot_fire_names_the_matcher_and_the_values() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        serve_history(&cx);
        for (when, expected) in [
            ("lag > 1", ""),
            ("gone > 1", "no node has the metric gone"),
            (
                "rate(lag{job='x'}[5m]) > 1",
                r#"job="x" matches nothing, because job is "cache" or "db" in lag"#,
            ),
            (
                "lag{job='db',shard=~'2|3'}",
                r#"shard=~"2|3" matches nothing, because shard is "1" in lag{job="db"}"#,
            ),
            (
                "sum(lag{team='a'})",
                r#"team="a" matches nothing, because there is no label team in lag"#,
            ),
            (
                "done",
                r#"ann pushed done and is not an administrator, so write done{pushed_by="ann"}"#,
            ),
            ("lag and gone", "no node has the metric gone"),
            ("gone unless lag", "no node has the metric gone"),
            (
                "x or y",
                "no node has the metric x; no node has the metric y",
            ),
            ("gone or lag", ""),
            ("lag unless gone", ""),
            ("(sum(gone) or vector(0)) < 1", ""),
            ("absent(gone) and absent_over_time(gone[1h])", ""),
            ("ALERTS{alertname='b'} and peermon_problem", ""),
            ("peermon_member_age_seconds > 60", ""),
            ("total > 1", ""),
        ] {
            let expected = Some(expected).filter(|reason| !reason.is_empty());
            let note = expected.map(|reason| describe("a", reason));
            assert_eq!(apply(&cx, when).await, note.unwrap_or_default(), "{when}");
            assert_eq!(listed(&cx).await, Vec::from_iter(expected), "{when}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rule_about_the_own_series_asks_no_other_node() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        cluster.edit_record(0, |record| {
            record
                .facts
                .put("label.{}", Some("rack"), Value::text("r1"));
        });
        let cx = cluster.node(0);
        let history = serve_history(&cx);
        let metric = Metric::gauge("own", Unit::None, "");
        let spec = SeriesSpec::of(&metric, &cx.host.name(), &[], Duration::from_mins(5));
        cx.bus.publish(vec![Point {
            series: cx.bus.register(&"root".into(), spec)?,
            time: now(),
            value: 1.0,
        }]);

        assert_eq!(apply(&cx, "gone or own{rack='r1'} > 1").await, "");
        assert!(listed(&cx).await.is_empty());
        assert_eq!(history.lock().requests, 0);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn rule_is_marked_from_a_complete_answer_until_its_series_appears() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let history = serve_history(&cx);
        let marked_after = async |change: fn(&mut History)| {
            change(&mut history.lock());
            tokio::time::sleep(MATCHED_AGE_MAX).await;
            assert_eq!(cx.problems(), BTreeMap::new());
            !listed(&cx).await.is_empty()
        };

        apply(&cx, "late > 1").await;
        assert!(!marked_after(|one| one.is_partial = true).await);
        assert!(marked_after(|one| one.is_partial = false).await);
        assert!(marked_after(|one| one.is_partial = true).await);
        assert!(!marked_after(|one| one.series.push("late")).await);
    }
}
