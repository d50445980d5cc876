//! The checks of a rule, and the choice of where it is evaluated.

pub mod series_group;

use super::config::{AlertAction, AlertRule, Seconds};
use super::error::{RuleError, RuleMistake};
use crate::cluster::members;
use crate::cluster::probes::PROBE_FAILING;
use peermon_alert_template as template;
use peermon_model::names::{
    self, DAEMON_LABEL, INSTANCE, JOB, NO_INSTANCE, NODE_JOB, PUSHED_BY, RESERVED_PREFIX, UP,
};
use peermon_model::{LabelSet, Selector};
use peermon_promql::{Buffer, Query, ValueType};
use series_group::SeriesGroup;
use std::sync::Arc;
use std::time::Duration;

/// The allowed values of a rule's `interval`.
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(24);

/// The default `interval` of an alerting rule that runs as a query.
pub(crate) const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// The default `interval` of a recording rule.
pub(crate) const RECORD_INTERVAL: Duration = Duration::from_secs(15);
/// Limits how often new samples trigger a rule with a long window: about this many times per window length. For
/// example, a rule with a window of one hour waits 6 s between evaluations.
const EVALUATIONS_PER_WINDOW: u32 = 600;
/// The longest time between evaluations of a rule without an `interval`.
pub(crate) const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The longest rule window for which reading stored samples counts as a short read. Reading a longer window can take
/// seconds, so such reads are queued separately from short reads.
pub const SHORT_READ_MAX: Duration = Duration::from_hours(1);

/// The metrics that say whether a target answers.
const REACHABILITY: [&str; 4] = [UP, "source.up", "source_up", "probe_success"];

/// Where a rule is evaluated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// On each node, for the instances whose series the node records. If other nodes also record series of an instance,
    /// the rule queries the whole cluster for that instance.
    Local,
    /// On each node, over the cluster table. The rule selects only the state of members.
    Members,
    /// On an owner and a standby, over the stored series of all nodes.
    Cluster,
}

/// A rule that is ready to be evaluated: its fields are validated, its queries are parsed and its scope is chosen.
#[derive(Clone, Debug)]
pub struct CompiledRule {
    name: String,
    rule: AlertRule,
    scope: Scope,
    when: Condition,
    clear: Option<Condition>,
    window: Duration,
    keeps_names: bool,
    ignores_daemons: bool,
    is_per_job: bool,
    is_per_series: bool,
    /// The first selector of `when`, as written, which alerts name as the metric to chart. `None` if `when` has no
    /// selector, or if the rule runs over the cluster table.
    charted_metric: Option<String>,
    deferred_templates: Vec<Arc<str>>,
}

impl CompiledRule {
    /// Checks and compiles a rule. Each selector that does not mention the label `pushed_by` gets the matcher
    /// `pushed_by=""`, so that by default a rule ignores the series that users have pushed.
    ///
    /// # Errors
    ///
    /// Fails if a query or template is invalid, or if fields of the rule contradict each other.
    pub fn new(name: &str, rule: &AlertRule) -> Result<CompiledRule, RuleError> {
        let error = |field, cause| RuleError::new(name, field, cause);
        let written = Query::parse(&rule.when).ok();
        let mut names = written
            .iter()
            .flat_map(Query::selectors)
            .filter_map(Selector::name);
        let ignores_daemons =
            rule.ignores_daemons && !names.any(|name| name.starts_with(RESERVED_PREFIX));
        let mut window = Duration::ZERO;
        let mut compile = |field, text: &str| {
            let query = parse(text, ignores_daemons).map_err(|cause| error(Some(field), cause))?;
            let buffer =
                Buffer::new(&query, 0).map_err(|cause| error(Some(field), cause.into()))?;
            window = window.max(Duration::from_millis(buffer.window().unsigned_abs()));
            Ok(Condition::new(query))
        };
        let when = compile("when", &rule.when)?;
        let clear = rule.clear.as_ref().map(|text| compile("clear", text));
        let clear = clear.transpose()?;

        let mut compiled = CompiledRule {
            name: name.into(),
            rule: rule.clone(),
            scope: Scope::Local,
            when,
            clear,
            window,
            keeps_names: false,
            ignores_daemons,
            is_per_job: false,
            is_per_series: false,
            charted_metric: None,
            deferred_templates: check_templates(name, rule)?,
        };
        compiled.scope = compiled.choose_scope();
        let keeps_names = compiled
            .selectors()
            .any(|selector| selector.name().is_none());
        compiled.keeps_names = keeps_names;
        let is_per_job = compiled.is_per_label(JOB);
        compiled.is_per_job = is_per_job && !rule.labels.contains_key(JOB);
        let first = compiled.when.query.selectors();
        let is_per_series = compiled
            .queries()
            .all(|query| query.is_per_series() && query.selectors() == first);
        compiled.is_per_series = is_per_series;
        let written = written
            .as_ref()
            .filter(|_| compiled.scope != Scope::Members);
        compiled.charted_metric =
            written.and_then(|query| query.selectors().first().map(ToString::to_string));
        match compiled.conflict() {
            Some(cause) => Err(error(None, RuleMistake::Invalid(cause))),
            None => Ok(compiled),
        }
    }

    /// Compiles a query that the daemon itself asks of the history.
    ///
    /// # Panics
    ///
    /// Panics if `when` is invalid.
    pub fn internal(name: &str, when: String) -> Arc<CompiledRule> {
        let rule = AlertRule {
            when,
            ..AlertRule::default()
        };
        Arc::new(CompiledRule::new(name, &rule).expect("the query is valid"))
    }

    /// Returns where the rule is evaluated.
    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns the rule's unique name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the rule's alerts.
    pub fn alert_name(&self) -> &str {
        self.rule.alert_name.as_ref().unwrap_or(&self.name)
    }

    /// Returns the definition from which this rule was compiled.
    pub fn rule(&self) -> &AlertRule {
        &self.rule
    }

    /// Returns the condition `when`, whose results are the rule's alerts or recorded series.
    pub fn when(&self) -> &Condition {
        &self.when
    }

    /// Returns the condition `clear`, if the rule has one. It must match before an alert counts as recovered.
    pub fn clear(&self) -> Option<&Condition> {
        self.clear.as_ref()
    }

    /// Returns how far back the rule's queries read, such as five minutes for `rate(x[5m])`.
    pub fn window(&self) -> Duration {
        self.window
    }

    /// Returns whether series from listeners, such as StatsD, must not start an action through this rule or its
    /// recorded output. Anyone can send a listener any metric name, so a rule has to opt in with a matcher for `job`.
    pub(crate) fn distrusts_listeners(&self) -> bool {
        let selectors = self.when.query.selectors();
        let can_cause_action = self.has_action() || self.rule.record.is_some();
        can_cause_action && !selectors.iter().any(|selector| selector.mentions(JOB))
    }

    /// Returns whether the rule ignores node labels and the daemons' own series. It does if
    /// [`AlertRule::ignores_daemons`] is set and `when` names no `peermon_*` metric.
    pub(crate) fn ignores_daemons(&self) -> bool {
        self.ignores_daemons
    }

    /// Returns whether the metric name stays among the labels that identify an alert. It does if a selector can match
    /// several metrics, because two results may then differ only in their names.
    pub(crate) fn keeps_names(&self) -> bool {
        self.keeps_names
    }

    /// Returns whether each alert is about one member, and depends only on that member's state, such as down or
    /// stopped.
    pub(crate) fn follows_member_state(&self) -> bool {
        self.scope == Scope::Members
            && self.window.is_zero()
            && self.is_per_instance()
            && self.selectors().all(members::follows_state)
    }

    /// Returns whether the rule can fire because a node cannot reach a target or a member. That is so if the rule tests for
    /// absent series, or selects the state of members or a metric such as `up`.
    pub fn reads_reachability(&self) -> bool {
        let is_reachability = |name: &str| REACHABILITY.contains(&name);
        self.when.query.is_absence()
            || self.selectors().any(members::is_selected)
            || self
                .selectors()
                .any(|selector| selector.name().is_some_and(is_reachability))
    }

    pub(crate) fn is_per_instance(&self) -> bool {
        self.queries().all(Query::is_per_instance)
    }

    /// Returns whether each result depends only on input series that have the same value of `label` as the result.
    pub fn is_per_label(&self, label: &str) -> bool {
        self.queries().all(|query| query.is_per_label(label))
    }

    /// Returns whether each alert depends on only one series.
    pub(crate) fn is_per_series(&self) -> bool {
        self.is_per_series
    }

    /// Returns whether each alert depends on the series of only one job.
    pub(crate) fn is_per_job(&self) -> bool {
        self.is_per_job
    }

    /// Returns this rule's series group for a series or result whose labels `instance` and `job` have the given values.
    pub(crate) fn series_group(&self, instance: &str, job: &str) -> SeriesGroup {
        match self.scope {
            Scope::Local => SeriesGroup {
                instance: instance.into(),
                job: self.is_per_job.then(|| job.into()),
            },
            Scope::Members | Scope::Cluster => SeriesGroup::default(),
        }
    }

    /// Returns the series group of the series or result with `labels`.
    pub fn series_group_of(&self, labels: &LabelSet) -> SeriesGroup {
        self.series_group(
            labels.get(INSTANCE).unwrap_or(NO_INSTANCE),
            labels.get(JOB).unwrap_or_default(),
        )
    }

    /// Lists the selectors that can match series which a source or a recording rule produces for `instance`. Selectors
    /// of `peermon_*` metrics are left out, because a node reports those only about itself.
    pub(crate) fn selectors_for<'a>(
        &'a self,
        instance: &'a str,
    ) -> impl Iterator<Item = &'a Selector> {
        let instance = if instance == NO_INSTANCE {
            ""
        } else {
            instance
        };
        self.selectors().filter(move |selector| {
            selector.matches_label(INSTANCE, instance)
                && !selector
                    .name()
                    .is_some_and(|name| name.starts_with(RESERVED_PREFIX))
        })
    }

    /// Lists the templates that call `query` or `now`, and so need an
    /// [`Expansion`](crate::tracking::expansion::Expansion). The templates of labels come first in the list.
    pub fn deferred_templates(&self) -> &[Arc<str>] {
        &self.deferred_templates
    }

    pub(crate) fn charted_metric(&self) -> Option<String> {
        self.charted_metric.clone()
    }

    /// Returns whether the rule records series instead of raising alerts.
    pub fn is_recording(&self) -> bool {
        self.rule.record.is_some()
    }

    /// Returns the time between scheduled evaluations.
    pub fn interval(&self) -> Duration {
        let default = match self.is_recording() {
            true => RECORD_INTERVAL,
            false => QUERY_INTERVAL.max(self.data_pause()),
        };
        self.rule.interval.map_or(default, Seconds::get)
    }

    /// Returns the minimum pause after an evaluation before a new sample may trigger the next one. The pause grows with
    /// the rule's window, and is rounded down to whole seconds.
    pub(crate) fn data_pause(&self) -> Duration {
        Duration::from_secs((self.window / EVALUATIONS_PER_WINDOW).as_secs()).min(IDLE_INTERVAL_MAX)
    }

    /// Returns how long the rule remembers past results, in that they affect an alert's state: `for` plus
    /// `keep_firing_for`. Returns `None` if only the latest result matters.
    pub fn memory(&self) -> Option<Duration> {
        let timers = self
            .rule
            .for_duration
            .get()
            .saturating_add(self.rule.keep_firing_for.get());
        (!self.is_recording() && (!timers.is_zero() || self.clear.is_some())).then_some(timers)
    }

    /// Returns whether this is an alerting rule like `x > 5`, in which each result needs only the latest sample of one
    /// series.
    pub(crate) fn is_threshold(&self) -> bool {
        self.is_per_series && self.window.is_zero() && !self.is_recording()
    }

    /// Returns whether the rule selects only the latest values of [`PROBE_FAILING`].
    pub(crate) fn is_about_probes(&self) -> bool {
        self.is_threshold()
            && self
                .selectors()
                .any(|selector| selector.name() == Some(&*PROBE_FAILING.name))
    }

    /// Returns a copy of this local alerting rule that runs over the cluster table, or `None` if no copy is needed. A
    /// copy is needed for series that no running node records itself: `up` of a member that is down, and the series of
    /// a probe that most nodes fail.
    pub(crate) fn table_part(&self) -> Option<CompiledRule> {
        let selects_up =
            self.when.query.selectors().into_iter().any(|selector| {
                selector.name() == Some(UP) && selector.matches_label(JOB, NODE_JOB)
            });
        (self.scope == Scope::Local
            && self.rule.record.is_none()
            && (selects_up || self.is_about_probes()))
        .then(|| {
            let mut twin = self.clone();
            twin.scope = Scope::Members;
            twin.rule.action = AlertAction::default();
            twin
        })
    }

    pub(crate) fn has_action(&self) -> bool {
        self.rule.action.run.is_some() || self.rule.action.drain
    }

    fn queries(&self) -> impl Iterator<Item = &Query> {
        let conditions = std::iter::once(&self.when).chain(&self.clear);
        conditions.map(|condition| &condition.query)
    }

    /// Lists the selectors of `when` and `clear`.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.queries().flat_map(Query::selectors)
    }

    fn choose_scope(&self) -> Scope {
        if self.selectors().any(members::is_selected) {
            Scope::Members
        } else if self.rule.limit.is_some() {
            // `limit` counts the results in the whole cluster, so one node must compute them all.
            Scope::Cluster
        } else if self.is_per_instance() {
            Scope::Local
        } else if self.window.is_zero() && self.selectors().next().is_none() {
            Scope::Members
        } else {
            Scope::Cluster
        }
    }

    /// Returns an error message for the first invalid field or combination of fields, or `None` if all are valid.
    fn conflict(&self) -> Option<&'static str> {
        let rule = &self.rule;
        let is_in_table = |s: &Selector| members::is_selected(s) || s.name() == Some(UP);
        let reads_only_table = self.window.is_zero() && self.selectors().all(is_in_table);
        let only_drains = AlertAction {
            drain: rule.action.drain,
            ..Default::default()
        };
        let is_interval_valid = rule
            .interval
            .is_none_or(|time| INTERVALS.contains(&time.get()));

        Some(if self.scope == Scope::Members && !reads_only_table {
            "a rule about the state of members can select only peermon_member_* and up, without \
             windows; use `for` to wait"
        } else if self.scope != Scope::Local && self.has_action() {
            "actions need a rule that each node can evaluate alone; keep `instance` in \
             aggregations, or use a command receiver"
        } else if rule.action.escalate && rule.action.run.is_none() {
            "`escalate` needs a command to run"
        } else if rule.action.run.is_none() && rule.action != only_drains {
            "`attempts`, `cooldown` and `timeout` need a command to run"
        } else if rule.action.attempts == 0 || rule.action.timeout.get().is_zero() {
            "the command would never run; raise `attempts` or `timeout` above 0"
        } else if rule.clear.as_ref() == Some(&rule.when) {
            "the alert would never end; `clear` is the condition for its end, and must differ from `when`"
        } else if rule.flap_limit == 1 {
            "`flap_limit` must be at least 2, or 0 to turn detection off"
        } else if !is_interval_valid {
            "`interval` must be from 1s to 1d"
        } else if rule
            .record
            .as_ref()
            .is_some_and(|name| !names::is_valid(name))
        {
            "`record` must be a metric name of 1 to 256 bytes"
        } else if rule.record.is_some() && (self.has_action() || rule.clear.is_some()) {
            "a recording rule has no `clear` or action; write a second rule for the alert"
        } else {
            return None;
        })
    }
}

/// Parses `text`, the query of a rule's field or template. Adds a matcher to each selector that excludes series pushed
/// by users and, if `ignores_daemons` is set, one that excludes the daemons' own series. A matcher is not added if the
/// selector already mentions the matcher's label.
pub(crate) fn parse(text: &str, ignores_daemons: bool) -> Result<Query, RuleMistake> {
    let written = Query::parse(text)?.for_instants()?;
    if !matches!(written.value_type(), ValueType::Vector | ValueType::Scalar) {
        return Err(RuleMistake::Invalid(
            "expected an instant vector, such as `rate(errors[5m]) > 0`",
        ));
    }

    let mut failure = None;
    let query = written.map_selectors(|selector| {
        let mut labels = [PUSHED_BY]
            .into_iter()
            .chain(ignores_daemons.then_some(DAEMON_LABEL));
        labels
            .try_fold(selector.clone(), without_label)
            .unwrap_or_else(|error| {
                failure = Some(error);
                selector.clone()
            })
    });
    if let Some(failure) = failure {
        return Err(failure.into());
    }
    // A query that spans instances is sent to other nodes as text. Check that the text still parses, because the
    // matchers that `without_label` has added may have made it too long.
    if !query.is_per_instance() && Query::parse(&query.to_string()).is_err() {
        return Err(RuleMistake::Invalid(
            "the query is too long; move a part of it to a recording rule",
        ));
    }

    Ok(query)
}

fn without_label(
    selector: Selector,
    label: &str,
) -> Result<Selector, <Selector as std::str::FromStr>::Err> {
    if selector.mentions(label) {
        return Ok(selector);
    }
    let text = selector.to_promql();
    match text.strip_suffix('}') {
        Some(start) => format!("{start},{label}=\"\"}}").parse(),
        None => format!("{text}{{{label}=\"\"}}").parse(),
    }
}

/// Checks the templates of `rule`, and returns the text of those that are deferred (that call `query` or `now`). `name`
/// is the rule's name, for error messages.
fn check_templates(name: &str, rule: &AlertRule) -> Result<Vec<Arc<str>>, RuleError> {
    let error = |field, cause| RuleError::new(name, Some(field), cause);
    if rule
        .message
        .as_ref()
        .is_some_and(|text| text.contains("{% "))
    {
        let cause = "this is a Go template; write {{ if ... }} and {{ end }}, not {% ... %}";
        return Err(error("message", RuleMistake::Invalid(cause)));
    }

    let fields = [("labels", &rule.labels), ("annotations", &rule.annotations)];
    let named = fields.into_iter().flat_map(|(field, templates)| {
        templates
            .iter()
            .map(move |(key, text)| (field, Some(key), text))
    });
    let message = rule.message.iter().map(|text| ("message", None, text));
    let mut deferred = Vec::new();
    for (field, key, text) in named.chain(message).filter(|_| rule.record.is_none()) {
        let describe = |cause| match key {
            Some(key) => error(field, RuleMistake::Template(key.clone(), cause)),
            None => error(field, RuleMistake::Message(cause)),
        };
        let checked = template::check(text).map_err(describe)?;
        // `checked.mistake` is an error that occurs only on expansion, such as an unknown field. Prometheus loads such
        // rules, so accept a rule from a Prometheus file (which has a `group`). `RuleFile::parse` warns instead.
        if let Some(mistake) = checked.mistake.filter(|_| rule.group.is_none()) {
            return Err(describe(mistake));
        }
        deferred.extend(checked.is_deferred.then(|| text.as_str().into()));
    }
    Ok(deferred)
}

/// A rule's `when` or `clear`.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The whole condition as a parsed query, such as `x > 5`.
    pub query: Query,
    /// The expression that the query tests, such as `x` in `x > 5`. If the query stops returning a series that `x`
    /// still returns, that is a recovery and not missing data. `None` if there is no such expression, or if the
    /// expression is itself a condition that filters series.
    pub operand: Option<Query>,
}

impl Condition {
    fn new(query: Query) -> Condition {
        let operand = Some(query.subject()).filter(|operand| {
            !operand.is_conditional() && operand.expansion() != query.expansion()
        });
        Condition { query, operand }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compile(toml: &str) -> Result<CompiledRule, RuleError> {
        CompiledRule::new("a", &toml::from_str(toml).expect("valid TOML"))
    }

    #[test]
    fn scope_follows_from_the_queries() -> Result<(), RuleError> {
        for (toml, scope) in [
            ("when = 'avg without (cpu) (rate(x[5m])) > 1'", Scope::Local),
            ("when = 'up == 0'", Scope::Local),
            ("when = 'x > 1'\nclear = 'sum(x) < 1'", Scope::Cluster),
            ("when = 'x > 1'\nlimit = 5", Scope::Cluster),
            ("when = 'absent(x)'", Scope::Cluster),
            ("when = 'sum(up) < 3'", Scope::Cluster),
            ("when = 'sum(up{job=\"node\"}) < 3'", Scope::Cluster),
            ("when = 'peermon_member_age_seconds > 1m'", Scope::Members),
            ("when = 'vector(1)'", Scope::Members),
        ] {
            assert_eq!(compile(toml)?.scope(), scope, "{toml}");
        }
        Ok(())
    }

    #[test]
    fn mistakes_are_named() {
        for (toml, expected) in [
            ("when = 'x[5m]'", "`when`, expected an instant vector"),
            ("when = 'x @ 100 > 1'", "fixed time"),
            ("when = 'x'\nclear = 'x >'", "`clear`, column"),
            ("when = 'peermon_member_state > x'", "can select only"),
            ("when = 'sum(x) > 1'\naction.drain = true", "actions need"),
            ("when = 'x'\nannotations.a = '{{ end'", "`annotations`, a:"),
            ("when = 'x'\nrecord = 'y'\nclear = 'z'", "recording rule"),
            ("when = 'x'\nclear = 'x'", "never end"),
            ("when = 'x'\naction.attempts = 2", "need a command"),
            ("when = 'x'\ninterval = 0", "from 1s"),
        ] {
            let error = compile(toml).expect_err(toml).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
