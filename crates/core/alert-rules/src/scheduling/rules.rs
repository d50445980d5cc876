//! All rules of a node, and the routing of samples to them.

use super::active::{ActiveRule, Duty, Effects, Round, Site};
use super::sharing::Sharing;
use crate::cluster::clock::ClockStep;
use crate::cluster::snapshot::{FIRST_CONTACT_WAIT, NodeSnapshot, is_live};
use crate::cluster::summary::Summary;
use crate::definition::compiled::{CompiledRule, Scope};
use crate::definition::config::AlertRule;
use crate::definition::dependence::{self, Dependence};
use crate::evaluation::context::{MemberIndex, Placement};
use crate::query::{EvaluateRule, RuleResult};
use crate::tracking::describe::{Cause, Transition};
use peermon_alert_template as template;
use peermon_model::memory::Ledger;
use peermon_model::names::{NAME_LABEL, SOURCE_UP};
use peermon_model::{
    HostTargets, Instant, LabelSet, MemberState, Metric, NodeEntry, NodeId, Point, Selector,
    Series, SeriesId, SeriesKey, Timestamp, Unit,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Out-of-order samples are ignored if they are at most this much older than the latest sample. An even older sample
/// means that the clock was set back, and is used.
const REORDER_MAX: Duration = Duration::from_secs(5);
/// Time after a start by which the table has all members that the node remembers.
const STARTING: Duration = Duration::from_secs(90);
/// The time between samples of [`ISOLATED`] while it does not change.
const ISOLATED_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum time between takeovers. All rules take over the series groups that arrive during the pause in one batch.
const TAKEOVER_PAUSE: Duration = Duration::from_secs(1);
/// The series ID of [`ISOLATED`]. The bus never assigns this ID.
const ISOLATED_ID: SeriesId = SeriesId(u64::MAX);

/// The metric that says whether this node has lost all its peers. Only rules can read it.
pub static ISOLATED: Metric = Metric::gauge(
    "peermon_cluster_isolated",
    Unit::None,
    "1 if the node has lost all its peers at once, otherwise 0.",
);

/// All enabled rules, with their state on this node.
#[derive(Debug, Default)]
pub struct Rules {
    rules: Vec<ActiveRule>,
    ledger: Ledger,
    names: SelectedNames,
    /// Which series the other running nodes record.
    pub sharing: Sharing,
    /// Which polled targets can move, have moved to this node, or have no poller.
    pub placement: Arc<Placement>,
    /// The route of each series whose metric is in `names`. Most scraped series need no entry.
    routes: BTreeMap<SeriesId, Route>,
    /// The node's name and labels.
    node: (String, LabelSet),
    site: Arc<Site>,
    /// The members and their states. A change here triggers the rules over the cluster table at once.
    members: Vec<(NodeId, MemberState)>,
    /// Since when each live member has been alive or suspect.
    live_since: BTreeMap<NodeId, Instant>,
    /// Whether the rules may lack the latest sample of a series.
    needs_samples: bool,
    /// The owner and the standby of the rules that span nodes.
    evaluators: Vec<NodeId>,
    /// The sum of the other nodes' [`Summary::imports`].
    imports: u64,
    /// No rule is evaluated before this time.
    paused_until: Instant,
    /// Whether this node [is away](peermon_model::Snapshot::is_away), in which case no rule is evaluated.
    is_away: bool,
    /// The earliest time for the next takeover. See [`TAKEOVER_PAUSE`].
    next_takeover: Instant,
    /// Whether this node has lost all its peers at once since it started.
    was_isolated: bool,
    /// The last value of [`ISOLATED`], and when the next is due.
    isolation: Option<(bool, Instant)>,
    /// The outputs and alert changes that the next step will return.
    effects: Effects,
}

/// Where the samples of one series go.
#[derive(Debug)]
struct Route {
    series: Arc<Series>,
    latest: Timestamp,
    /// The indices of the rules that select the series, or `None` after the rules changed.
    readers: Option<Box<[usize]>>,
}

/// The metric names that rules can select.
#[derive(Debug, Default)]
struct SelectedNames {
    /// The names, indexed by length, so that most lookups need no string comparison.
    exact: BTreeMap<usize, BTreeSet<String>>,
    /// The selectors whose metric names cannot be listed, such as `{__name__=~"node_.*"}`.
    others: Vec<Selector>,
}

impl SelectedNames {
    fn add(&mut self, selector: Selector) {
        let Some(names) = selector.possible_values(NAME_LABEL) else {
            return self.others.push(selector);
        };
        for name in names {
            self.exact
                .entry(name.len())
                .or_default()
                .insert(name.clone());
        }
    }

    fn contains(&self, name: &str) -> bool {
        self.exact
            .get(&name.len())
            .is_some_and(|names| names.contains(name))
            || self.others.iter().any(|one| one.matches_name(name))
    }
}

impl Rules {
    /// Creates an empty set of rules, whose samples will draw on `ledger`.
    pub fn new(ledger: Ledger) -> Rules {
        Rules {
            ledger,
            ..Rules::default()
        }
    }

    /// Replaces the rules, and closes the alerts of those that were removed. Returns the errors of
    /// rules that do not compile, by name. Their previous versions stay active.
    pub fn configure(&mut self, rules: &BTreeMap<String, AlertRule>) -> BTreeMap<String, String> {
        let previous = self.rules.drain(..).map(|old| (old.key(), old));
        let mut previous: BTreeMap<_, _> = previous.collect();

        let mut errors = BTreeMap::new();
        for (name, rule) in rules.iter().filter(|(_, rule)| rule.enabled) {
            // This finds the rule itself, which sorts before its `table_part`. The table part has no action, so it
            // could compare as changed.
            let old = previous.values().find(|old| old.rule().name() == name);
            let is_unchanged = old.is_some_and(|old| old.rule().rule() == rule);
            let rule = match (!is_unchanged)
                .then(|| CompiledRule::new(name, rule))
                .transpose()
            {
                Ok(Some(rule)) => rule,
                unchanged_or_invalid => {
                    let kept = previous.extract_if(.., |_, old| old.rule().name() == name);
                    self.rules.extend(kept.map(|(_, old)| old));
                    errors.extend(
                        unchanged_or_invalid
                            .err()
                            .map(|error| (name.clone(), error.to_string())),
                    );
                    continue;
                }
            };
            let twin = rule.table_part();
            let twin = twin.map(|twin| ActiveRule::new(twin, true, &self.ledger));
            for mut new in std::iter::once(ActiveRule::new(rule, false, &self.ledger)).chain(twin) {
                if let Some(old) = previous.remove(&new.key()) {
                    let closed = new.inherit(old);
                    self.effects.add_changes(new.rule().scope(), closed);
                }
                self.rules.push(new);
            }
        }

        for old in previous.into_values() {
            let cause = match rules.get(old.rule().name()) {
                Some(rule) if rule.enabled => Cause::RuleChanged,
                _ => Cause::RuleRemoved,
            };
            self.effects
                .add_changes(old.rule().scope(), old.close(cause));
        }
        self.reroute();
        errors
    }

    /// Takes the cluster settings that evaluations need. `rule_times` says when each rule was last changed.
    pub fn set_site(
        &mut self,
        context: template::Context,
        host_targets: HostTargets,
        rule_times: BTreeMap<String, Timestamp>,
    ) {
        let has_new_targets = self.site.host_targets != host_targets;
        let rules = Vec::from_iter(self.rules.iter().map(|active| &**active.rule()));
        let mut dependences = dependence::of_rules(&rules);
        for rule in rules {
            if dependences.get(rule.name()) == Some(&Dependence::none(rule)) {
                dependences.remove(rule.name());
            }
        }
        self.site = Arc::new(Site {
            context,
            host_targets,
            rule_times,
            dependences,
        });
        if has_new_targets {
            self.reroute();
        }
    }

    /// Iterates over the active rules.
    pub fn iter(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter()
    }

    /// Iterates mutably over the active rules.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut ActiveRule> {
        self.rules.iter_mut()
    }

    /// Returns the active rule that a request is about, unless it has been replaced.
    pub fn find(&mut self, rule: &Arc<CompiledRule>) -> Option<&mut ActiveRule> {
        self.rules
            .iter_mut()
            .find(|active| Arc::ptr_eq(active.rule(), rule))
    }

    /// Returns the rules whose alerts have this name.
    pub fn named(&self, alert_name: &str) -> impl Iterator<Item = &ActiveRule> {
        self.rules
            .iter()
            .filter(move |active| active.rule().alert_name() == alert_name)
    }

    /// Returns the node that owns the rules that span nodes, if there are any.
    pub fn owner(&self) -> Option<NodeId> {
        let has_owner = |rule: &CompiledRule| {
            rule.scope() == Scope::Cluster
                || (rule.scope() == Scope::Members && rule.is_recording())
        };
        self.evaluators
            .first()
            .copied()
            .filter(|_| self.rules.iter().any(|active| has_owner(active.rule())))
    }

    /// Returns how long `node` has been alive or suspect. Unlike `in_state`, this time does not restart when a busy
    /// member switches between those two states.
    pub fn time_live(&self, now: Instant, node: &NodeEntry) -> Duration {
        let since = self.live_since.get(&node.record.id);
        since.map_or(node.in_state, |since| node.in_state.max(now - *since))
    }

    /// Keeps the timers of all alerts running across a jump of the wall clock.
    pub fn handle_clock_step(&mut self, step: ClockStep) {
        for (_, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            tracker.handle_clock_step(step);
        }
    }

    /// Moves the alerts about this node from the name `old` to its present one.
    pub fn handle_rename(&mut self, snapshot: &NodeSnapshot<'_>, old: &str) {
        let mut closed = Vec::new();
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            if rule.scope() == Scope::Local {
                closed.extend(tracker.rename(snapshot, rule, old));
            }
        }
        self.effects.add_changes(Scope::Local, closed);
    }

    /// Closes the cluster-table alerts about departed members. `cause` gets a member's ID and name, and returns why the
    /// member has departed, or `None` to keep its alerts.
    pub fn close_departed(&mut self, cause: &dyn Fn(NodeId, &str) -> Option<Cause>) {
        let mut closed = Vec::new();
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            if rule.scope() == Scope::Members {
                closed.extend(tracker.close_departed(cause));
            }
        }
        self.effects.add_changes(Scope::Members, closed);
    }

    /// Returns whether the caller must push the latest sample of each series again, and resets that flag.
    pub fn take_needs_samples(&mut self) -> bool {
        std::mem::take(&mut self.needs_samples)
    }

    /// Passes a sample or an end marker to the rules that read its series. Returns whether any of these rules should
    /// run before the next regular step.
    pub fn push(&mut self, point: &Point) -> bool {
        if !self.names.contains(&point.series.key.metric) {
            return false;
        }
        let route = self.routes.entry(point.series.id).or_insert_with(|| Route {
            series: Arc::clone(&point.series),
            latest: point.time,
            readers: None,
        });
        // After the caller has pushed the latest samples, older samples can still arrive from its queue.
        if !point.is_end() && (route.latest - REORDER_MAX..route.latest).contains(&point.time) {
            return false;
        }
        route.latest = point.time;

        if let Some(readers) = &route.readers {
            for index in readers {
                self.rules[*index].push(point, &self.placement);
            }
        } else {
            let indices = 0..self.rules.len();
            route.readers = Some(
                indices
                    .filter(|i| self.rules[*i].push(point, &self.placement))
                    .collect(),
            );
        }
        let has_news = route
            .readers
            .iter()
            .flatten()
            .any(|index| self.rules[*index].has_news());
        if point.is_end() {
            self.routes.remove(&point.series.id);
        }
        has_news
    }

    /// Ends the series whose end markers were lost.
    pub fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        let routes = self.routes.iter();
        let ended = routes.filter(|(id, _)| **id != ISOLATED_ID && !exists(**id));
        let ended: Vec<_> = ended.map(|(_, route)| Arc::clone(&route.series)).collect();
        for series in ended {
            // The end marker also ends any newer series with the same key, so the rules need the latest samples again.
            self.needs_samples |= self.routes[&series.id].readers.as_deref() != Some(&[]);
            self.push(&Point::end(series, now));
        }
    }

    /// Updates the owner, the standby, the members and this node's labels from a changed cluster table.
    pub fn handle_table_change(&mut self, snapshot: &NodeSnapshot<'_>) {
        self.sharing.handle_table_change(snapshot);
        self.evaluators = evaluators(snapshot);
        let members = snapshot.members().map(|node| (node.record.id, node.state));
        if !members.clone().eq(self.members.iter().copied()) {
            self.members = members.collect();
            let live = snapshot.members().filter(|node| is_live(node));
            let since = live.map(|node| {
                let known = self.live_since.get(&node.record.id).copied();
                (node.record.id, known.unwrap_or(snapshot.now))
            });
            self.live_since = since.collect();

            self.sharing.handle_member_change();
            for rule in &mut self.rules {
                rule.handle_table_change();
            }
        }

        let others = snapshot
            .members()
            .filter(|node| node.record.id != snapshot.table.me);
        let imports = others
            .filter_map(Summary::of)
            .map(|summary| u64::from(summary.imports))
            .sum();
        if std::mem::replace(&mut self.imports, imports) < imports {
            self.rules.iter_mut().for_each(ActiveRule::refill_windows);
        }

        let me = snapshot.table.node(&snapshot.table.me);
        let labels = me.map(|me| me.record.target_labels()).unwrap_or_default();
        if self.node.0 != snapshot.name || self.node.1 != labels {
            self.node = (snapshot.name.into(), labels);
            self.reroute();
        }
    }

    /// Pauses the rules until `time`, after this node has not run for a while.
    pub fn handle_resume(&mut self, snapshot: &NodeSnapshot<'_>, time: Instant) {
        self.paused_until = time;
        if snapshot.members().nth(1).is_some() {
            for rule in &mut self.rules {
                rule.take_again(snapshot.wall, &mut self.effects);
            }
        }
    }

    /// Takes the result of a query for this node's series groups.
    pub fn handle_evaluation(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        result: Result<RuleResult, peermon_api::Error>,
    ) {
        let Some(rule) = self
            .rules
            .iter_mut()
            .find(|active| Arc::ptr_eq(active.rule(), &request.rule))
        else {
            return;
        };
        match result {
            Ok(result) => rule.handle_result(round, request, result, &mut self.effects),
            Err(error) => rule.handle_failure(round, request, &error),
        }
    }

    /// Collects what all rules need to know in one step.
    pub fn round<'a>(&self, snapshot: &'a NodeSnapshot<'a>, uptime: Duration) -> Round<'a> {
        let isolated_from = snapshot.isolated_from();
        let duty = match self
            .evaluators
            .iter()
            .position(|id| *id == snapshot.table.me)
        {
            Some(0) => Duty::Owner,
            Some(_) => Duty::Standby,
            None => Duty::None,
        };
        Round {
            snapshot,
            members: MemberIndex::default(),
            site: Arc::clone(&self.site),
            placement: Arc::clone(&self.placement),
            uptime,
            duty,
            may_take_over: snapshot.now >= self.next_takeover,
            trusts_past: uptime < STARTING && !self.was_isolated && isolated_from.is_empty(),
            isolated_from,
            incomplete_records: self
                .rules
                .iter()
                .filter_map(ActiveRule::incomplete_record)
                .collect(),
        }
    }

    /// Returns whether the node has only just resumed.
    pub fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// Evaluates the rules that are due.
    pub fn step(&mut self, snapshot: &NodeSnapshot<'_>, uptime: Duration) -> Effects {
        if std::mem::replace(&mut self.is_away, snapshot.table.is_away()) && !self.is_away {
            self.handle_resume(snapshot, snapshot.now + FIRST_CONTACT_WAIT);
        }
        let round = self.round(snapshot, uptime);
        self.was_isolated |= !round.isolated_from.is_empty();
        self.push_isolation(snapshot, !round.isolated_from.is_empty());
        if !self.is_paused(snapshot.now) && !self.is_away {
            for rule in &mut self.rules {
                rule.step(&round, &mut self.sharing, &mut self.effects);
            }
        }
        if self.effects.has_begun_takeover {
            self.next_takeover = snapshot.now + TAKEOVER_PAUSE;
        }
        self.needs_samples |= self.effects.needs_samples;
        self.sharing.poll(snapshot.now, &mut self.effects.outputs);
        std::mem::take(&mut self.effects)
    }

    /// Keeps the alert changes that this node should write to history.
    ///
    /// Every node sees the changes of rules over the cluster table, unless it has just started. Such a change is
    /// therefore written by all nodes that store the alert log, except the node that the alert is about. Queries merge
    /// the copies.
    pub fn keep_own_changes(
        snapshot: &NodeSnapshot<'_>,
        stores_alert_log: bool,
        changes: &mut Vec<(Scope, Transition)>,
    ) {
        if changes.iter().all(|(scope, _)| *scope == Scope::Local) {
            return;
        }
        let me = snapshot.table.me;
        let ranked = evaluators(snapshot);
        changes.retain(|(scope, Transition { alert, .. })| match scope {
            Scope::Local => true,
            Scope::Members if alert.node == snapshot.name => ranked.iter().all(|id| *id == me),
            Scope::Members => stores_alert_log,
            Scope::Cluster => ranked.first().is_none_or(|id| *id == me),
        });
    }

    /// Makes the rules choose their series again.
    fn reroute(&mut self) {
        for rule in &mut self.rules {
            rule.set_node(&self.node.0, &self.node.1, &self.site.host_targets);
        }
        self.names = SelectedNames::default();
        self.names.add(Selector::named(SOURCE_UP));
        for selector in self.rules.iter().flat_map(ActiveRule::selectors) {
            self.names.add(selector);
        }
        self.routes.retain(|_, route| {
            route.readers = None;
            self.names.contains(&route.series.key.metric)
        });
        self.isolation = None;
        self.needs_samples = true;
    }

    fn push_isolation(&mut self, snapshot: &NodeSnapshot<'_>, is_isolated: bool) {
        let is_current = |(was_isolated, due)| was_isolated == is_isolated && snapshot.now < due;
        if self.isolation.is_some_and(is_current) {
            return;
        }
        // A node that knows no peers yet cannot tell whether it is isolated.
        if snapshot.members().nth(1).is_none() && !self.routes.contains_key(&ISOLATED_ID) {
            return;
        }
        self.isolation = Some((is_isolated, snapshot.now + ISOLATED_INTERVAL));
        let series = Arc::new(Series {
            id: ISOLATED_ID,
            key: SeriesKey::new(snapshot.name, &*ISOLATED.name),
            unit: ISOLATED.unit,
            kind: ISOLATED.kind,
            has_own_time: false,
            producer: None,
        });
        self.push(&Point {
            series,
            time: snapshot.wall,
            value: f64::from(is_isolated),
        });
    }
}

/// Returns the owner and the standby of the rules that span nodes.
fn evaluators(snapshot: &NodeSnapshot<'_>) -> Vec<NodeId> {
    snapshot.assign(2, snapshot.members())
}
