//! All rules of a node, and the routing of samples to them.

use super::active::{ActiveRule, Duty, Effects, Interest, Round, Site};
use super::selected::SelectedNames;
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
use peermon_model::names::SOURCE_UP;
use peermon_model::{
    HostTargets, IdMap, Instant, LabelSet, MemberState, Metric, NodeEntry, NodeId, Point, Selector,
    Series, SeriesId, SeriesKey, Timestamp, Unit,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A sample is ignored as out of order if it precedes the latest sample of its series by at most this much. If it
/// precedes that sample by more, the wall clock is assumed to have been set back, and the sample is used.
const REORDER_MAX: Duration = Duration::from_secs(5);
/// How long a node counts as starting. By this uptime, its cluster table has all the members that it knew before the
/// restart.
const STARTING: Duration = Duration::from_secs(90);
/// The time between samples of [`ISOLATED`] while it does not change.
const ISOLATED_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum time between two steps in which local rules begin takeovers. Series groups that arrive during the pause
/// are collected, and are taken over together when it ends.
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
    /// Which rules get the samples of each series. Only series whose metric name is in `names` have an entry, which
    /// excludes most scraped series.
    routes: IdMap<Route>,
    /// This node's name and labels.
    node: (String, LabelSet),
    site: Arc<Site>,
    /// The members and their states in the last cluster table. If `handle_table_change` finds a difference, it makes
    /// the alerting rules over the cluster table due for evaluation.
    members: Vec<(NodeId, MemberState)>,
    /// Since when each live member has been alive or suspect.
    live_since: BTreeMap<NodeId, Instant>,
    /// Whether the rules may lack the latest sample of a series, for example because their selectors have changed. See
    /// [`Rules::take_needs_samples`].
    needs_samples: bool,
    /// The owner and the standby of the rules that span nodes.
    evaluators: Vec<NodeId>,
    /// The sum of the other nodes' [`Summary::imports`]. An increase shows that one of them has imported history.
    imports: u64,
    /// The end of the pause that [`Rules::handle_resume`] starts, in which this node waits for current data. No rule is
    /// evaluated before this time.
    paused_until: Instant,
    /// Whether this node [is away](peermon_model::Snapshot::is_away): it is ephemeral, and seems to be on a different
    /// network from the cluster. No rule is evaluated while it is away.
    is_away: bool,
    /// The earliest time for the next takeover. See [`TAKEOVER_PAUSE`].
    next_takeover: Instant,
    /// Whether this node has lost all its peers at once since it started.
    was_isolated: bool,
    /// The value of the last sample of [`ISOLATED`] that the rules were given, and when the next sample is due.
    isolation: Option<(bool, Instant)>,
    /// The outputs and alert changes that the next step will return.
    effects: Effects,
}

/// Where the samples of one series go.
#[derive(Debug)]
struct Route {
    series: Arc<Series>,
    latest: Timestamp,
    /// The indices in `Rules::rules` of the rules that read the series. `None` if they must be determined at the next
    /// sample, because the series is new or the rules have changed.
    readers: Option<Box<[(usize, Interest)]>>,
}

impl Rules {
    /// Creates an empty set of rules. The memory of the rules' buffers and alerts will be charged to `ledger`.
    pub fn new(ledger: Ledger) -> Rules {
        Rules {
            ledger,
            ..Rules::default()
        }
    }

    /// Replaces the rules, and closes the alerts of the rules that were removed. Returns the error of each rule that
    /// does not compile, by rule name. If such a rule has a previous version, that version stays active.
    pub fn configure(&mut self, rules: &BTreeMap<String, AlertRule>) -> BTreeMap<String, String> {
        let previous = self.rules.drain(..).map(|old| (old.key(), old));
        let mut previous: BTreeMap<_, _> = previous.collect();

        let mut errors = BTreeMap::new();
        for (name, rule) in rules.iter().filter(|(_, rule)| rule.enabled) {
            // `previous` can have two entries with this name: the rule and its table part. `find` returns the rule,
            // whose key sorts first. The table part would not do for the comparison below: it lacks the rule's action,
            // so an unchanged rule could look changed.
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

    /// Stores the cluster settings that evaluations need in `self.site`, and recomputes how the rules depend on
    /// recording rules. `context` has the settings that templates read. `host_targets` lists the scrape targets that
    /// duplicate a member's host metrics. `rule_times` says when each rule was last changed.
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

    /// Returns the active rule that holds this very `Arc`. Returns `None` if the rule has been edited or removed since
    /// the caller obtained `rule`.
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

    /// Returns the owner of the rules that span nodes. Returns `None` if no rule needs an owner, or no node is chosen.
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

    /// Shifts the timestamps in all alerts' timers by `step`, a jump of the wall clock, so that the jump does not
    /// change how long a timer such as `for` has run.
    pub fn handle_clock_step(&mut self, step: ClockStep) {
        for (_, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            tracker.handle_clock_step(step);
        }
    }

    /// Handles the renaming of this node from `old` to `snapshot.name`. Each local rule closes its alerts about the old
    /// name, and continues them under the new name if it selects that name too.
    pub fn handle_rename(&mut self, snapshot: &NodeSnapshot<'_>, old: &str) {
        let mut closed = Vec::new();
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            if rule.scope() == Scope::Local {
                closed.extend(tracker.rename(snapshot, rule, old));
            }
        }
        self.effects.add_changes(Scope::Local, closed);
    }

    /// Closes the alerts that rules over the cluster table have raised about members that no longer belong to the
    /// cluster. `cause` gets a member's ID and name, and returns the reason to close its alerts, or `None` to keep
    /// them.
    pub fn close_departed(&mut self, cause: &dyn Fn(NodeId, &str) -> Option<Cause>) {
        let mut closed = Vec::new();
        for (rule, tracker) in self.rules.iter_mut().map(ActiveRule::parts) {
            if rule.scope() == Scope::Members {
                closed.extend(tracker.close_departed(cause));
            }
        }
        self.effects.add_changes(Scope::Members, closed);
    }

    /// Returns whether the rules may lack samples, and resets that flag. If true, the caller must pass the latest
    /// sample of each selected series to [`Rules::push`], even if it has passed that sample before.
    pub fn take_needs_samples(&mut self) -> bool {
        std::mem::take(&mut self.needs_samples)
    }

    /// Passes a sample or an end marker to the rules that read its series. Returns whether any of these rules should
    /// run before the next regular step.
    pub fn push(&mut self, point: &Point) -> bool {
        if self.names.is_known_to_lack(point) {
            return false;
        }
        let route = match self.routes.get_mut(&point.series.id) {
            Some(route) => route,
            None if !self.names.check(point) => return false,
            None => self.routes.entry(point.series.id).or_insert(Route {
                series: Arc::clone(&point.series),
                latest: point.time,
                readers: None,
            }),
        };
        // Ignore a sample that is slightly older than the latest of its series. This happens when the caller has pushed
        // the bus's latest samples for `take_needs_samples` while their predecessors were still queued.
        if !point.is_end() && (route.latest - REORDER_MAX..route.latest).contains(&point.time) {
            return false;
        }
        route.latest = point.time;

        if let Some(readers) = &mut route.readers {
            for (index, interest) in readers {
                self.rules[*index].push(point, interest, &self.placement);
            }
        } else {
            let rules = self.rules.iter_mut().enumerate();
            let readers = rules.filter_map(|(index, rule)| {
                let mut interest = Interest::default();
                let is_reader = rule.push(point, &mut interest, &self.placement);
                is_reader.then_some((index, interest))
            });
            route.readers = Some(readers.collect());
        }
        let mut readers = route.readers.iter().flatten();
        let has_news = readers.any(|(index, _)| self.rules[*index].has_news());
        if point.is_end() {
            self.routes.remove(&point.series.id);
        }
        has_news
    }

    /// Keeps the series for which `exists` is true, and passes the rules an end marker for every other series. This
    /// makes up for end markers that were lost on their way from the bus.
    pub fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        let routes = self.routes.iter();
        let ended = routes.filter(|(id, _)| **id != ISOLATED_ID && !exists(**id));
        let mut ended: Vec<_> = ended.map(|(_, route)| Arc::clone(&route.series)).collect();
        ended.sort_unstable_by_key(|series| series.id);
        for series in ended {
            // The bus may have recreated this series with the same key and a new ID, and the end marker below would end
            // that one too. So if any rule may read the series, ask the caller for the bus's latest samples.
            self.needs_samples |= self.routes[&series.id]
                .readers
                .as_ref()
                .is_none_or(|all| !all.is_empty());
            self.push(&Point::end(series, now));
        }
        self.routes.shrink_to(2 * self.routes.len());
    }

    /// Updates what the rules derive from the cluster table, after the table has changed: the owner and standby of the
    /// rules that span nodes, the members' states, and this node's name and labels.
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

    /// Handles this node's return after it was suspended or on another network. Its data is out of date, so no rule is
    /// evaluated until `time`. If there are other members, they may have evaluated this node's movable series groups in
    /// the meantime, so the takeover of those groups is repeated.
    pub fn handle_resume(&mut self, snapshot: &NodeSnapshot<'_>, time: Instant) {
        self.paused_until = time;
        if snapshot.members().nth(1).is_some() {
            for rule in &mut self.rules {
                rule.take_again(snapshot.wall, &mut self.effects);
            }
        }
    }

    /// Handles the end of a period in which this node was in a minority, and so may have lacked the inputs of any rule.
    pub fn handle_reunion(&mut self) {
        self.rules.iter_mut().for_each(ActiveRule::handle_reunion);
    }

    /// Passes the result or error of the query `request` to the rule that made it. Does nothing if that rule has since
    /// been edited or removed.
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

    /// Collects what all rules need to know in one step, such as this node's duty and whether it is isolated. `uptime`
    /// is how long this node's daemon has been running.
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

    /// Returns whether the evaluation of rules is paused. [`Rules::handle_resume`] starts such a pause, to give this
    /// node time to receive current data.
    pub fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// Evaluates the rules that are due. Returns the work for the caller and the changes of alerts that have
    /// accumulated since the previous step. `uptime` is how long this node's daemon has been running.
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

    /// Removes from `changes` those that this node is not responsible for writing to history. `stores_alert_log` says
    /// whether this node is a sender or keeper.
    ///
    /// A change from a rule over the cluster table is computed by every node, but a node that has just started can miss
    /// it. So several nodes write it: all that store the alert log, except the node that the alert is about. Queries of
    /// the history merge the duplicates.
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

    /// Rebuilds the set of selected metric names, and forgets which rules read each series, so that [`Rules::push`]
    /// determines that anew. Call this after a change of the rules, or of the names and labels that they match.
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
        // If this node knows no peers and has never produced a sample of `ISOLATED`, produce none: the node cannot tell
        // yet whether it is isolated.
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
