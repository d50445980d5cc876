//! One rule on one node: its samples, its alerts, and when it is evaluated.

mod budget;
mod own;
mod pace;
mod queried;

use super::groups::SeriesGroups;
use super::output::{FillWindows, RuleOutput, WindowsRead};
use super::progress::Progress;
use super::sharing::Sharing;
use crate::cluster::snapshot::{FIRST_CONTACT_WAIT, FULL_TABLE_WAIT, NodeSnapshot, is_live};
use crate::definition::compiled::series_group::{GroupFilter, SeriesGroup};
use crate::definition::compiled::{CompiledRule, Scope};
use crate::definition::dependence::Dependence;
use crate::evaluation::buffer::{Buffered, LiveSeries, Window};
use crate::evaluation::context::{EvalContext, MemberIndex, Placement};
use crate::evaluation::gap::Gap;
use crate::evaluation::observation::Observation;
use crate::query::round_down;
use crate::tracking::describe::{self, Cause, Transition};
use crate::tracking::expansion::Expanded;
use crate::tracking::recording::{ALERTS, Recording, WrittenAlerts};
use crate::tracking::tracker::Tracker;
use pace::{BufferRetry, Pace};
use peermon_alert_template as template;
use peermon_api::Alert;
use peermon_api::history::HistoryGap;
use peermon_api::query::WindowSeries;
use peermon_expr::nodeset::fold;
use peermon_model::memory::{Ledger, Pool};
use peermon_model::names::{IMPORT_SOURCE, JOB, SOURCE_UP};
use peermon_model::{
    HostTargets, InstanceAndJob, Instant, LabelSet, NodeEntry, Point, Principal, Selector, Series,
    Timestamp,
};
use peermon_promql::Matching;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The memory limit of one evaluation.
const EVALUATION_BYTES_MAX: usize = 32 << 20;
/// The maximum number of samples that one evaluation reads, which bounds how long it blocks the caller's thread.
const EVALUATION_SAMPLES_MAX: usize = 20_000_000;
/// The cluster settings that evaluations need.
#[derive(Debug, Default)]
pub(crate) struct Site {
    pub(crate) context: template::Context,
    pub(crate) host_targets: HostTargets,
    pub(crate) rule_times: BTreeMap<String, Timestamp>,
    /// How each rule depends on recording rules, by rule name. A rule that reads no recording rule has no entry.
    pub(crate) dependences: BTreeMap<String, Dependence>,
}

/// What all rules need to know in one step.
pub struct Round<'a> {
    /// This node's clock readings and cluster table at this step.
    pub snapshot: &'a NodeSnapshot<'a>,
    pub(crate) members: MemberIndex,
    pub(crate) site: Arc<Site>,
    /// Which polled targets can move, have moved to this node, or have no poller.
    pub placement: Arc<Placement>,
    pub(crate) uptime: Duration,
    pub(crate) isolated_from: BTreeSet<&'a str>,
    pub(crate) duty: Duty,
    /// Whether the rules may begin to take over series groups in this step.
    pub(crate) may_take_over: bool,
    /// Whether this node trusts what the cluster table says about the time before this node started. If so, an alert
    /// about a member that had already stopped then counts its `for` from when the member stopped.
    pub(crate) trusts_past: bool,
    /// The metric name and the gaps of each recording rule whose last result on this node was incomplete.
    pub(crate) incomplete_records: Vec<(String, Arc<[Gap]>)>,
}

impl Round<'_> {
    /// Returns the context for evaluating all series groups of `rule` in this step.
    pub fn eval_context<'a>(&'a self, rule: &'a CompiledRule) -> EvalContext<'a> {
        EvalContext {
            placement: &self.placement,
            isolated_from: &self.isolated_from,
            started: self.snapshot.wall - self.uptime,
            uptime: (self.trusts_past && rule.follows_member_state()).then_some(self.uptime),
            ..EvalContext::new(self.snapshot, rule, &self.members, &self.site.context)
        }
    }

    /// Returns the gaps that `rule` inherits from the recording rules on this node whose output it selects.
    fn gaps_in_records(&self, rule: &CompiledRule) -> Vec<Gap> {
        let is_input = |metric: &String| {
            rule.rule().record.as_ref() != Some(metric)
                && rule
                    .selectors()
                    .any(|selector| selector.name() == Some(metric))
        };
        let inputs = self
            .incomplete_records
            .iter()
            .filter(|(metric, _)| is_input(metric));
        let gaps = BTreeSet::from_iter(inputs.flat_map(|(_, gaps)| gaps.iter()));
        let in_results = gaps.into_iter().map(|gap| gap.clone().in_results_of(rule));
        in_results.collect()
    }

    /// Returns how `rule` depends on recording rules.
    pub fn dependence(&self, rule: &CompiledRule) -> Dependence {
        self.site
            .dependences
            .get(rule.name())
            .copied()
            .unwrap_or_else(|| Dependence::none(rule))
    }

    /// Returns the latest tick (multiple of the rule's interval) that is due, which is the same on every node. If
    /// `rule` reads recording rules, a tick becomes due only after a delay that lets those rules write their results.
    pub fn tick(&self, rule: &CompiledRule) -> Timestamp {
        let delay = self.dependence(rule).delay(rule.interval());
        round_down(self.snapshot.wall - delay, rule.interval())
    }

    /// Returns whether this node has started too recently to evaluate rules that span instances. The wait normally
    /// lasts [`FULL_TABLE_WAIT`]. It can end after [`FIRST_CONTACT_WAIT`] if this node rejoins a running cluster,
    /// because the other nodes stop evaluating this node's rules as soon as they see it return.
    fn is_warming_up(&self) -> bool {
        let long_ago = (self.snapshot.wall - self.uptime - FULL_TABLE_WAIT).as_seconds();
        let is_older = |node: &NodeEntry| {
            node.record.id != self.snapshot.table.me
                && is_live(node)
                && f64::from(node.record.incarnation.0) < long_ago
        };
        self.uptime < FULL_TABLE_WAIT
            && (self.uptime < FIRST_CONTACT_WAIT
                || self.is_joining()
                || !self.snapshot.members().any(is_older))
    }

    /// Returns whether this node is still joining the cluster: it started less than [`FULL_TABLE_WAIT`] ago, and has
    /// yet to hear from some members that may be running.
    fn is_joining(&self) -> bool {
        self.uptime < FULL_TABLE_WAIT && self.snapshot.table.nodes.iter().any(|node| node.awaited)
    }
}

/// A node's role in evaluating the rules that span nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    Owner,
    Standby,
    None,
}

/// The results of running the rules that the caller of `Rules::step` must handle, such as queries to run and changes of
/// alerts.
#[derive(Debug, Default)]
pub struct Effects {
    /// The work for the caller to do.
    pub outputs: Vec<RuleOutput>,
    /// The alerts that fired, began to flap or were resolved.
    pub changes: Vec<(Scope, Transition)>,
    /// The episodes that both began and ended in the past. `ActiveRule::catch_up` finds them when it evaluates a rule
    /// for ticks that were missed.
    pub missed: Vec<MissedEpisode>,
    pub(crate) has_begun_takeover: bool,
    /// Whether the caller must push the latest sample of each series on the bus, because a rule's buffer lacks them.
    pub(crate) needs_samples: bool,
}

/// An episode that began and ended while no node could evaluate its rule.
#[derive(Debug)]
pub struct MissedEpisode {
    /// The rule that raised the alert.
    pub rule: Arc<CompiledRule>,
    /// The alert as it was when it fired.
    pub alert: Arc<Alert>,
    /// When the alert fired.
    pub fired: Timestamp,
    /// When the alert ended.
    pub ended: Timestamp,
}

impl Effects {
    pub(crate) fn add_changes(&mut self, scope: Scope, changes: Vec<Transition>) {
        self.changes
            .extend(changes.into_iter().map(|change| (scope, change)));
    }
}

/// A rule and its state on this node.
#[derive(Debug)]
pub struct ActiveRule {
    ledger: Ledger,
    rule: Arc<CompiledRule>,
    /// Whether this is the [`CompiledRule::table_part`] of a local rule.
    is_table_part: bool,
    tracker: Tracker,
    /// The buffer of recent samples from this node's bus. `None` unless the rule's scope is local.
    live: Option<LiveSeries>,
    groups: SeriesGroups,
    /// This node's role at the last step. Only an owner writes series, and every node owns its local rules.
    duty: Duty,
    written: WrittenAlerts,
    /// Whether the last evaluation lacked series that did not fit in memory.
    was_incomplete: bool,
    /// How often the buffer has overflowed and dropped a series ([`LiveSeries::dropped`]), and when that count last
    /// grew.
    overflow: Option<(u64, Instant)>,
    /// Until when the rule's windows lack samples that could not be read or kept. For example, a `[5m]` window is
    /// complete again five minutes after a failed read.
    unread_until: Option<Instant>,
    /// The period that the buffer's windows lack because this node's store does, and until when they include it.
    buffer_gap: Option<(HistoryGap, Instant)>,
    /// The gap in the history that made the last result from the buffer unreliable.
    buffer_doubt: Option<HistoryGap>,
    /// The gap in the history that made the last result of a query unreliable.
    query_doubt: Option<HistoryGap>,
    /// The names of the stopped nodes for which a query has shown that the rule lacks none of their data. The following
    /// queries skip these nodes when they search for gaps.
    nodes_without_gaps: BTreeSet<String>,
    /// The time of the last query that lacked no running node's data, or of the last takeover if that is later.
    last_complete: Option<Timestamp>,
    /// For a recording rule: the time of its last query result that used no stale samples. If there has been no such
    /// result yet, the time at which the rule began to wait for one.
    last_current: Option<Timestamp>,
    /// The gaps in a recording rule's last result, which the rules that read its output inherit.
    recorded_gaps: Arc<[Gap]>,
    schedule: Schedule,
    pace: Pace,
    buffer_retry: BufferRetry,
    /// For a rule that spans instances: the tick during which this node defers its takeover of the rule. The takeover
    /// can begin once [`Round::tick`] returns another value.
    deferred: Option<Timestamp>,
    /// Why the last evaluation over this node's own data failed or was incomplete.
    error: Option<String>,
    /// Why the last query failed or was incomplete.
    query_error: Option<QueryError>,
    /// The number of alerts that the last evaluation left out, because they exceeded the rule's limit on the number or
    /// memory of alerts.
    excess: u64,
}

/// What [`ActiveRule::push`] has learnt about one series, so that its next sample needs no matching or lookup. It is
/// valid until [`ActiveRule::set_node`].
#[derive(Debug, Default)]
pub(crate) struct Interest {
    matching: Option<[Matching; 2]>,
    /// The [`SeriesGroups::generation`] in which the series was added to its group.
    generation: Option<u32>,
}

/// What was wrong with the last query of a rule.
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("{0}")]
    Failed(String),
    /// The names of the running nodes whose series are missing.
    #[error("the result lacks {}, which did not answer or has no history", fold(.0.iter().map(String::as_str)).text)]
    Incomplete(BTreeSet<String>),
}

#[derive(Debug, Default)]
struct Schedule {
    phase: Phase,
    due: Instant,
    /// The earliest time at which new samples may trigger an evaluation.
    earliest: Instant,
    has_new_data: bool,
    /// The number of samples that have arrived since the last evaluation.
    samples: usize,
    /// The value that `samples` must reach to trigger an evaluation: the number of selected series about instances
    /// other than this node. An evaluation reads all targets, so evaluating after every scrape would make the cost
    /// quadratic in the number of targets.
    samples_awaited: usize,
    timers_due: Instant,
    /// The timestamp for which the rule was last evaluated over the buffer or the cluster table.
    last: Option<Timestamp>,
    /// The value of [`Round::tick`] at the last evaluation.
    tick: Option<Timestamp>,
    /// For a rule over the cluster table that matches nothing: the [`NodeSnapshot::members_digest`] with which that
    /// remains so, however much time passes.
    quiet_while: Option<u64>,
    /// Whether an evaluation is waiting for the result of [`RuleOutput::Expand`].
    is_expanding: bool,
    /// The result of [`RuleOutput::Expand`], which the next evaluation uses.
    expanded: Option<Expanded>,
}

/// The progress of filling the rule's windows from this node's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    New,
    Reading,
    #[default]
    Ready,
}

impl ActiveRule {
    pub(crate) fn new(rule: CompiledRule, is_table_part: bool, ledger: &Ledger) -> ActiveRule {
        let live = (rule.scope() == Scope::Local).then(|| LiveSeries::new(&rule, ledger));
        let memory = ledger.reservation(Pool::Alerts, Principal::Daemon);
        let mut active = ActiveRule {
            rule: Arc::new(rule),
            is_table_part,
            tracker: Tracker::new(memory),
            ledger: ledger.clone(),
            live,
            groups: SeriesGroups::default(),
            duty: Duty::None,
            written: WrittenAlerts::default(),
            was_incomplete: false,
            overflow: None,
            unread_until: None,
            buffer_gap: None,
            buffer_doubt: None,
            query_doubt: None,
            nodes_without_gaps: BTreeSet::new(),
            last_complete: None,
            last_current: None,
            recorded_gaps: Arc::default(),
            schedule: Schedule::default(),
            pace: Pace::default(),
            buffer_retry: BufferRetry::default(),
            deferred: None,
            error: None,
            query_error: None,
            excess: 0,
        };
        active.refill_windows();
        active
    }

    /// Returns the compiled rule that this `ActiveRule` evaluates.
    pub fn rule(&self) -> &Arc<CompiledRule> {
        &self.rule
    }

    /// Returns the pending, firing and flapping alerts.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.tracker.alerts()
    }

    /// Returns selectors for the samples that the rule needs from this node's bus.
    pub fn selectors(&self) -> Vec<Selector> {
        self.live
            .as_ref()
            .map_or_else(Vec::new, LiveSeries::selectors)
    }

    /// Returns why this node's last evaluation of the rule failed or was incomplete, or `None` if it fully succeeded.
    pub fn error(&self) -> Option<String> {
        let of_query = || self.query_error.as_ref().map(ToString::to_string);
        self.error.clone().or_else(of_query)
    }

    /// Returns the gap in the history that could explain the rule's last result. An alerting rule then starts no alert.
    pub fn history_gap(&self) -> Option<HistoryGap> {
        HistoryGap::either(self.buffer_doubt, self.query_doubt)
    }

    /// Returns the names of the running nodes whose series were missing from the rule's last query result. Returns
    /// `None` if there are no such nodes, or if the rule has any other error.
    pub fn silent_nodes(&self) -> Option<&BTreeSet<String>> {
        match (&self.error, &self.query_error) {
            (None, Some(QueryError::Incomplete(nodes))) => Some(nodes),
            _ => None,
        }
    }

    /// Returns the lengthened time between the rule's queries, if they are so costly that the rule has been slowed
    /// down. Returns `None` if the rule runs at its configured interval.
    pub fn slowed_interval(&self) -> Option<Duration> {
        self.pace.slowed()
    }

    /// Returns whether the rule's windows do not fit in memory, so that it is evaluated by queries.
    pub fn is_from_store(&self) -> bool {
        self.live
            .as_ref()
            .is_some_and(|live| live.buffered() != Buffered::All)
    }

    /// Returns how many alerts the last evaluation left out, because they exceeded the rule's limit on the number or
    /// memory of alerts.
    pub fn excess(&self) -> u64 {
        self.excess
    }

    /// Counts the samples and alerts that were left out because the rule matches too many series.
    pub fn dropped(&self) -> u64 {
        self.live.as_ref().map_or(0, LiveSeries::dropped) + self.tracker.dropped()
    }

    /// Returns the key of the rule's alerts in the saved state: the rule's name, with a suffix unless the scope is
    /// local. Rule names cannot contain `/`, so a key with a suffix never equals the name of another rule.
    pub fn key(&self) -> String {
        match self.rule.scope() {
            Scope::Local => self.rule.name().into(),
            Scope::Members => format!("{}/members", self.rule.name()),
            Scope::Cluster => format!("{}/cluster", self.rule.name()),
        }
    }

    /// Returns the metric name and the gaps of a recording rule, if its last result on this node was incomplete.
    pub(crate) fn incomplete_record(&self) -> Option<(String, Arc<[Gap]>)> {
        if self.recorded_gaps.is_empty() || self.duty != Duty::Owner {
            return None;
        }
        Some((
            self.rule.rule().record.clone()?,
            Arc::clone(&self.recorded_gaps),
        ))
    }

    /// Returns the state of the rule's alerts.
    pub fn tracker(&self) -> &Tracker {
        &self.tracker
    }

    /// Returns the rule together with its mutable tracker, so that the caller can pass the rule to a method of the
    /// tracker without a conflict of borrows.
    pub fn parts(&mut self) -> (&CompiledRule, &mut Tracker) {
        (&self.rule, &mut self.tracker)
    }

    pub(crate) fn close(&self, cause: Cause) -> Vec<Transition> {
        let closed = self.alerts().filter_map(|a| describe::close(a, cause));
        closed.collect()
    }

    pub(crate) fn set_node(&mut self, name: &str, labels: &LabelSet, targets: &HostTargets) {
        self.schedule.quiet_while = None;
        if let Some(live) = &mut self.live {
            let none = LabelSet::new();
            let labels = if self.rule.ignores_daemons() {
                &none
            } else {
                labels
            };
            live.set_node(name, labels, targets);
        }
    }

    pub(crate) fn handle_table_change(&mut self) {
        self.schedule.has_new_data |= self.rule.scope() == Scope::Members;
    }

    /// Returns whether the rule has been evaluated over this node's samples or cluster table.
    pub fn has_run(&self) -> bool {
        self.schedule.last.is_some()
    }

    /// Moves the alerts of `previous`, the version of the rule that `self` replaces, into `self`. The buffer is moved
    /// too if it is filled and the conditions are unchanged. If the rule has become a recording rule, closes the alerts
    /// instead and returns those transitions.
    pub(crate) fn inherit(&mut self, previous: ActiveRule) -> Vec<Transition> {
        let old = previous.rule.rule();
        let new = self.rule.rule();
        if old == new {
            *self = previous;
            return Vec::new();
        }
        if new.record.is_some() {
            return previous.close(Cause::RuleChanged);
        }

        self.written = previous.written;
        self.tracker = previous.tracker;
        self.tracker.handle_rule_change(old.when != new.when);
        for (labels, _) in self.tracker.labels().filter(|(_, can_move)| *can_move) {
            self.groups.take(self.rule.series_group_of(labels), true);
        }
        if old.when == new.when
            && old.clear == new.clear
            && previous.schedule.phase == Phase::Ready
            && previous.unread_until.is_none()
            && previous.buffer_gap.is_none()
        {
            self.live = previous.live;
            self.was_incomplete = previous.was_incomplete;
            self.overflow = previous.overflow;
            self.schedule.phase = Phase::Ready;
        }
        Vec::new()
    }

    /// Passes a sample to the rule. Returns whether the rule needs the sample's series. It needs the series that it
    /// selects, and `source.up` (the result of each poll) of every target whose instance and job match a selector.
    pub(crate) fn push(
        &mut self,
        point: &Point,
        interest: &mut Interest,
        placement: &Placement,
    ) -> bool {
        let Some(live) = &mut self.live else {
            return false;
        };
        let Series { key, producer, .. } = &*point.series;
        let matching = interest
            .matching
            .get_or_insert_with(|| live.matching(&point.series));
        let is_selected = live.push(point, *matching);
        let is_known = interest.generation == Some(self.groups.generation());
        let is_poll = key.metric == SOURCE_UP
            && (is_known
                || self.groups.is_live(point.series.id)
                || self
                    .rule
                    .selectors_for(&key.target)
                    .any(|selector| selector.matches_label(JOB, key.label(JOB))));
        if !is_selected && !is_poll {
            return false;
        }

        let is_own = key.target == live.node_name();
        let can_move = || placement.can_move(&self.rule, is_own, producer.as_ref());
        interest.generation = Some(self.groups.generation());
        if (!is_known || point.is_end())
            && self.groups.push(&self.rule, point, is_selected, can_move)
            && is_poll
            && !can_move()
        {
            self.tracker.handle_poll(point);
        }
        // If the rule has an explicit `interval`, samples of polled targets and of recording rules trigger no
        // evaluation. As in Prometheus, they are evaluated at the next tick.
        let waits = self.rule.rule().interval.is_some()
            && match producer {
                Some(Principal::Source(_)) => !is_own,
                Some(Principal::Rule(_) | Principal::UntrustedRule(_)) => key.metric != ALERTS,
                _ => false,
            };
        if is_selected && !waits {
            self.schedule.samples += 1;
            self.schedule.has_new_data |= self.schedule.samples >= self.schedule.samples_awaited;
        }
        true
    }

    /// Returns whether the rule should run now instead of at the next periodic step, because it is an alerting rule
    /// with new data, or because its series groups have changed.
    pub(crate) fn has_news(&self) -> bool {
        (self.schedule.has_new_data && !self.rule.is_recording()) || self.groups.has_changed()
    }

    /// Starts takeovers for the targets that have moved to this node between the placements `old` and `new`, without
    /// waiting for their first samples. Cancels the takeover if a target has moved away before its first poll. `name`
    /// is this node's name.
    pub fn handle_placement(&mut self, name: &str, old: &Placement, new: &Placement) {
        for target @ InstanceAndJob { instance, job } in new.taken.symmetric_difference(&old.taken)
        {
            let may_select = self
                .rule
                .selectors_for(instance)
                .any(|selector| selector.matches_label(JOB, job));
            if self.live.is_some() && instance != name && may_select {
                self.groups.set_awaited(
                    self.rule.series_group(instance, job),
                    job,
                    new.taken.contains(target),
                );
            }
        }
    }

    /// Starts a takeover of each of `groups` that this node does not evaluate yet. The caller passes series groups that
    /// have alerts but no evaluator. A node that later polls a group's target replaces this node as the evaluator.
    pub fn take_unclaimed(&mut self, groups: BTreeSet<SeriesGroup>) {
        for group in groups {
            if self.groups.get(&group).is_none() {
                self.groups.take(group, true);
            }
        }
    }

    /// Replays the series groups, because this node has left a minority. It could not read what the other side recorded.
    pub(crate) fn handle_reunion(&mut self) {
        self.groups.note_reunion(&self.rule);
    }

    /// Gives up the movable series groups and takes them over anew, as a node that has restarted would.
    pub(crate) fn take_again(&mut self, now: Timestamp, effects: &mut Effects) {
        let groups = self.groups.select(|progress| progress.can_move);
        self.release(now, &groups, effects);
        self.groups.forget_series();
        self.groups.remove(&groups);
        for group in groups {
            self.groups.take(group, true);
        }
    }

    /// Adds the samples in `series`, which the caller has read from history for `window`, to the rule's buffer. Skips
    /// the series whose series group does not need them.
    pub fn handle_window(&mut self, window: &Window, series: &[&WindowSeries]) {
        let Some(live) = &mut self.live else { return };
        let mut wanted = Vec::new();
        for &stored in series {
            let key = &stored.series.key;
            let group = self.rule.series_group(&key.target, key.label(JOB));
            let progress = self.groups.get(&group);
            if window.is_from_all_nodes {
                wanted.extend(
                    progress
                        .is_some_and(Progress::needs_windows)
                        .then_some(stored),
                );
            } else if key.target == live.node_name() {
                wanted.extend(
                    progress
                        .is_none_or(|progress| !progress.can_move)
                        .then_some(stored),
                );
            } else if progress.is_none() && !is_announced(stored.producer.as_ref()) {
                self.groups.take(group, false);
            }
        }
        live.restore(&self.rule, window, &wanted, |series| {
            self.groups
                .get(&series_group_of(&self.rule, series))?
                .taken()
        });
    }

    /// Stores `expanded`, the template texts that the rule requested with [`RuleOutput::Expand`], so that the
    /// evaluation that waits for them can continue.
    pub fn handle_expanded(&mut self, expanded: Expanded) {
        self.schedule.is_expanding = false;
        self.schedule.expanded = Some(expanded);
    }

    /// Records the `outcome` of a [`RuleOutput::FillWindows`] request. Returns whether the rule's windows still lack
    /// stored samples because the read failed.
    pub fn handle_windows_filled(&mut self, now: Instant, outcome: WindowsRead) -> bool {
        if let Some(live) = self
            .live
            .as_mut()
            .filter(|_| outcome == WindowsRead::NoStore)
        {
            live.handle_no_store();
        }
        if self.schedule.phase == Phase::Reading {
            self.schedule.phase = Phase::Ready;
            self.unread_until = Some(now + self.rule.window());
        }
        if outcome != WindowsRead::Failed {
            self.unread_until = None;
            self.buffer_gap = match outcome {
                WindowsRead::Partial(gap, remaining) => Some((gap, now + remaining)),
                _ => None,
            };
            self.schedule.has_new_data = true;
        }
        self.lacks_past(now)
    }

    /// Returns `gap`, which the history has within the windows of `observation`, if it makes a result unreliable.
    fn doubt(&self, gap: Option<HistoryGap>, observation: &Observation) -> Option<HistoryGap> {
        let is_affected = self.rule.is_recording() || Gap::in_history().can_explain(&self.rule);
        gap.filter(|_| is_affected && !observation.when.matches.is_empty())
    }

    fn lacks_past(&self, now: Instant) -> bool {
        self.unread_until.is_some_and(|until| now < until)
    }

    /// Schedules a read of a local rule's windows from history, even if the buffer is already filled. This is needed
    /// for a new rule, and when history has gained samples, for example by an import.
    pub fn refill_windows(&mut self) {
        if self.live.is_some() && !self.rule.window().is_zero() {
            self.schedule.phase = Phase::New;
            self.schedule.due = Instant::ZERO;
            self.groups.take_all();
        }
    }

    /// Runs the rule's evaluations, queries and writes of `ALERTS` that are due.
    pub(crate) fn step(&mut self, round: &Round<'_>, sharing: &mut Sharing, effects: &mut Effects) {
        let rule = Arc::clone(&self.rule);
        let now = round.snapshot.wall;
        if round.is_warming_up() && !rule.is_per_instance() {
            return;
        }
        let eval = round.eval_context(&rule);
        self.follow_duty(round, effects);
        self.follow_buffer(round, effects);
        self.review(&eval, sharing, effects);

        match (self.schedule.phase, &self.live) {
            (Phase::New, Some(live)) => {
                self.schedule.phase = Phase::Reading;
                effects.outputs.push(RuleOutput::FillWindows(FillWindows {
                    rule: Arc::clone(&rule),
                    windows: live.missing(now, false),
                }));
            }
            (Phase::Ready, _)
                if rule.scope() != Scope::Cluster
                    && (!rule.is_recording() || self.duty == Duty::Owner) =>
            {
                self.evaluate_if_due(round, &eval, effects);
            }
            _ => {}
        }

        if self.groups.has_work() && !round.is_joining() {
            self.query_if_due(round, &eval, effects);
        }

        if self.duty == Duty::Owner && !rule.is_recording() {
            let group_filter = || GroupFilter::Except(self.groups.select(Progress::is_waiting));
            effects.outputs.extend(
                self.written
                    .poll(&rule, now, &self.tracker, group_filter)
                    .map(RuleOutput::Publish),
            );
        }
        if cfg!(debug_assertions) {
            self.assert_has_groups_of_alerts(round.snapshot.name);
        }
    }

    /// Checks that no movable alert has outlived its series group, which another node would then evaluate too.
    /// The windows of this node, `own_name`, are restored from its store before they have a group.
    fn assert_has_groups_of_alerts(&self, own_name: &str) {
        for (labels, _) in self.tracker.labels().filter(|(_, can_move)| *can_move) {
            let group = self.rule.series_group_of(labels);
            assert!(
                group.instance == own_name || self.groups.get(&group).is_some(),
                "rule {} has an alert without its series group: {labels:?}",
                self.rule.name()
            );
        }
    }

    /// Tells `self.groups` which series the buffer keeps, so that series groups whose windows do not fit in memory are
    /// evaluated by queries. If the rule has spilled, tries to buffer all series whenever `buffer_retry` is due.
    fn follow_buffer(&mut self, round: &Round<'_>, effects: &mut Effects) {
        let Some(live) = &mut self.live else { return };
        if live.buffered() != Buffered::All && self.buffer_retry.poll(round.snapshot.now) {
            live.buffer_all();
        }
        let buffered = live.buffered();
        if !self.groups.set_buffered(buffered) {
            return;
        }
        let rule = self.rule.name();
        if buffered == Buffered::All {
            tracing::debug!(rule, "trying again to keep the windows of a rule in memory");
            effects.needs_samples = true;
            self.refill_windows();
        } else {
            tracing::info!(
                rule,
                ?buffered,
                "the windows of a rule do not fit in memory, so it reads them from history"
            );
        }
    }

    fn follow_duty(&mut self, round: &Round<'_>, effects: &mut Effects) {
        let duty = match (self.rule.scope(), round.duty) {
            (Scope::Local, _) => Duty::Owner,
            _ if round.is_joining() => Duty::None,
            (_, Duty::Standby) if self.rule.is_recording() => Duty::None,
            (_, duty) => duty,
        };
        let before = std::mem::replace(&mut self.duty, duty);
        if before == Duty::Owner && duty != before {
            self.written = WrittenAlerts::default();
            effects
                .outputs
                .push(RuleOutput::Publish(Recording::handover(
                    &self.rule,
                    round.snapshot.wall,
                    GroupFilter::ALL,
                )));
        }
        match (self.rule.scope(), duty) {
            (Scope::Cluster, Duty::None) => self.groups.leave(&SeriesGroup::default()),
            (Scope::Cluster, _) if duty != before && before != Duty::Owner => {
                // This node has become the standby or the owner, so it must take the rule over. That can wait for the
                // next tick if there are no series to write. A standby writes none, and a new owner has none to write
                // if it has already evaluated the current tick and has no alerts.
                let tick = round.tick(&self.rule);
                let progress = self.groups.get(&SeriesGroup::default());
                let is_current = progress
                    .is_some_and(|progress| progress.evaluated >= tick && !progress.is_taking());
                let can_wait = duty == Duty::Standby || (is_current && !self.tracker.is_active());
                self.deferred = can_wait.then_some(tick);
                self.groups.take(SeriesGroup::default(), true);
            }
            _ => {}
        }
    }

    fn review(&mut self, eval: &EvalContext<'_>, sharing: &mut Sharing, effects: &mut Effects) {
        let review = self.groups.review(eval, sharing);
        self.release(eval.snapshot.wall, &review.released, effects);
        if let Some(live) = self.live.as_mut().filter(|_| !review.outdated.is_empty()) {
            live.retain(|series| {
                self.groups.is_live(series.id)
                    || !review
                        .outdated
                        .contains(&series_group_of(&self.rule, series))
            });
        }
        let has_remark = self.query_error.is_some()
            || self.query_doubt.is_some()
            || self.pace.slowed().is_some();
        if has_remark && self.groups.select(Progress::by_query).is_empty() {
            self.query_error = None;
            self.query_doubt = None;
            self.pace = Pace::default();
        }
    }

    /// Drops the buffered samples and the alerts of `groups`. Neither the alerts nor the series that the rule writes
    /// are ended, so that the next evaluator can continue them.
    fn release(&mut self, now: Timestamp, groups: &BTreeSet<SeriesGroup>, effects: &mut Effects) {
        if groups.is_empty() {
            return;
        }
        if let Some(live) = &mut self.live {
            live.retain(|series| !groups.contains(&series_group_of(&self.rule, series)));
        }
        let group_filter = GroupFilter::Only(groups.clone());
        self.tracker.release(&self.rule, &group_filter);
        self.written.take_previous(&self.rule, &group_filter);
        self.excess = 0;
        effects
            .outputs
            .push(RuleOutput::Publish(Recording::handover(
                &self.rule,
                now,
                group_filter,
            )));
    }

    fn apply(&mut self, eval: &EvalContext<'_>, observation: &Observation) -> Vec<Transition> {
        let dropped = self.tracker.dropped();
        let changes = self.tracker.apply(eval, observation);
        self.excess = self.tracker.dropped() - dropped;
        changes
    }

    fn recording(&mut self, eval: &EvalContext<'_>, observation: Observation) -> Recording {
        self.recorded_gaps = observation
            .gaps
            .iter()
            .filter_map(Gap::for_readers)
            .collect();
        let mut elements = observation.when.matches;
        elements.retain(|element| eval.group_filter.includes(&self.rule, &element.labels));
        Recording {
            elements,
            previous: self.written.take_previous(&self.rule, eval.group_filter),
            ..Recording::new(&self.rule, observation.time, eval.group_filter.clone())
        }
    }
}

/// Returns whether `producer` announces its series by publishing samples on the bus regularly, as rules and sources
/// (except imports) do. If such a series is still recorded on this node, its next sample starts a takeover, so
/// `handle_window` need not start one when it finds the series in the store.
fn is_announced(producer: Option<&Principal>) -> bool {
    match producer {
        Some(Principal::Source(name)) => **name != *IMPORT_SOURCE,
        Some(Principal::Rule(_) | Principal::UntrustedRule(_)) => true,
        _ => false,
    }
}

fn series_group_of(rule: &CompiledRule, series: &Series) -> SeriesGroup {
    rule.series_group(&series.key.target, series.key.label(JOB))
}
