//! One rule on one node: its samples, its alerts, and when it is evaluated.

use crate::describe::{self, Cause};
use crate::live::{LiveSeries, Window};
use crate::members::{MemberSeries, is_absent, is_lost};
use crate::moment::Moment;
use crate::observation::{Element, Observation};
use crate::protocol::{EvaluateRule, FillWindows, Output, Recording};
use crate::rule::{CompiledRule, Scope};
use crate::setting::{Doubt, Setting, Unpolled};
use crate::shared::{Coverage, Shared};
use crate::sharing::Sharing;
use crate::tracker::Tracker;
use peermon_api::query::WindowSeries;
use peermon_api::{Alert, AlertState};
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use peermon_model::names::INSTANCE;
use peermon_model::{HostTargets, Labels};
use peermon_model::{Instant, LabelSet, MemberState, NodeEntry, Point, Selector, Unit};
use peermon_promql::{Error, FixedBudget};
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The metric that has a series for each pending or firing alert, as in Prometheus.
pub const ALERTS: &str = "ALERTS";

/// A refused series is refused again with its next sample, which normally comes within this time.
const OVERFLOW_LINGER: Duration = Duration::from_mins(2);
const INCOMPLETE: &str = "it selects more series than fit in its memory, so its result is \
                          incomplete and resolves no alerts; select fewer series or use a shorter \
                          window";
/// The time between updates of the alerts' timers.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);
/// The time between evaluations without new data, which only windows and `time()` need. A longer
/// window changes more slowly.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(3);
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// A rule with a window this long is not evaluated for every sample.
const LONG_WINDOW: Duration = Duration::from_mins(10);
/// The evaluations of such a rule per length of its window.
const EVALUATIONS_PER_WINDOW: u32 = 600;
/// The default `interval` of a rule that spans nodes, and that of a recording rule.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(5);
const RECORD_INTERVAL: Duration = Duration::from_secs(15);
/// Time for a starting node to learn the table, before which counts would be too low.
const WARM_UP: Duration = Duration::from_secs(10);

impl CompiledRule {
    /// See [`ActiveRule::interval`].
    pub(crate) fn interval(&self) -> Duration {
        let default = match self.rule().record {
            Some(_) => RECORD_INTERVAL,
            None => CLUSTER_INTERVAL.max(self.data_pause()),
        };
        self.rule().interval.map_or(default, crate::Seconds::get)
    }

    /// Returns the least time between evaluations that new samples cause.
    pub(crate) fn data_pause(&self) -> Duration {
        match self.window() {
            window if window < LONG_WINDOW => Duration::ZERO,
            window => (window / EVALUATIONS_PER_WINDOW).min(IDLE_INTERVAL_MAX),
        }
    }
}
/// The memory and the samples of one evaluation, which runs on the caller's thread.
const EVALUATION_BYTES_MAX: usize = 32 << 20;
const EVALUATION_SAMPLES_MAX: usize = 20_000_000;
/// A rule pauses for this long per [`SAMPLES_PER_PAUSE`] that it read, which bounds its CPU use.
const PAUSE: Duration = Duration::from_millis(100);
const SAMPLES_PER_PAUSE: usize = 200_000;

/// The labels from the [`Policy`](crate::Policy) that evaluations need.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ClusterLabels {
    pub(crate) external: Labels,
    pub(crate) host_targets: HostTargets,
}

/// What all rules need to know in one step.
pub(crate) struct Round<'a> {
    pub(crate) moment: &'a Moment<'a>,
    pub(crate) labels: Arc<ClusterLabels>,
    pub(crate) unpolled: Unpolled,
    pub(crate) uptime: Duration,
    pub(crate) isolated_from: &'a BTreeSet<&'a str>,
    pub(crate) duty: Duty,
    /// Whether this node writes the [`ALERTS`] of the rules that are not local.
    pub(crate) is_first: bool,
    /// Whether the table's times show what happened to members before this node started.
    pub(crate) trusts_past: bool,
}

/// A node's part in the rules that span nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    Owner,
    Standby,
    None,
}

/// A rule and its state on this node.
#[derive(Debug)]
pub struct ActiveRule {
    rule: Arc<CompiledRule>,
    /// Whether this is the part of a local rule that is about members that are down.
    is_for_lost_members: bool,
    tracker: Tracker,
    /// The samples of a local rule.
    live: Option<LiveSeries>,
    /// The instances for which those are not enough.
    shared: Shared,
    output: Written,
    /// When this node first had the rule's query.
    added: Option<Instant>,
    /// Whether the last evaluation lacked series that did not fit in memory.
    was_incomplete: bool,
    /// [`LiveSeries::dropped`] when it last grew, and the time.
    overflow: Option<(u64, Instant)>,
    /// The nodes that have been missing since before the rule's alerts began.
    long_missing: Option<BTreeSet<String>>,
    schedule: Schedule,
    error: Option<String>,
    /// The alerts that the last evaluation left out, because the rule has too many.
    excess: u64,
}

/// What the rule has written to the bus.
#[derive(Debug, Default)]
struct Written {
    /// Whether this node is the one that writes the series of a rule that is not local.
    is_owner: bool,
    /// The instances whose source has moved to another node since the last time.
    moved: BTreeSet<String>,
    /// The IDs of the alerts in [`ALERTS`] and whether each is firing, and when to repeat them.
    alerts: Vec<(String, bool)>,
    alerts_due: Instant,
    /// What the previous evaluator left in [`ALERTS`].
    inherited: Vec<Element>,
}

#[derive(Debug)]
struct Schedule {
    phase: Phase,
    due: Instant,
    /// The earliest evaluation that new data can cause.
    earliest: Instant,
    has_new_data: bool,
    timers_due: Instant,
    has_run: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The windows are still to be requested.
    New,
    /// The caller is reading the windows or evaluating the rule.
    Waiting,
    Ready,
}

impl ActiveRule {
    pub(crate) fn new(
        rule: CompiledRule,
        is_for_lost_members: bool,
        ledger: &Ledger,
    ) -> ActiveRule {
        let live = (rule.scope() == Scope::Local).then(|| LiveSeries::new(&rule, ledger));
        let has_windows = live.is_some() && !rule.window().is_zero();
        ActiveRule {
            rule: Arc::new(rule),
            is_for_lost_members,
            tracker: Tracker::default(),
            live,
            shared: Shared::default(),
            output: Written::default(),
            added: None,
            was_incomplete: false,
            overflow: None,
            long_missing: None,
            schedule: Schedule {
                phase: if has_windows {
                    Phase::New
                } else {
                    Phase::Ready
                },
                due: Instant::ZERO,
                earliest: Instant::ZERO,
                has_new_data: false,
                timers_due: Instant::ZERO,
                has_run: false,
            },
            error: None,
            excess: 0,
        }
    }

    /// Returns the rule.
    pub fn rule(&self) -> &CompiledRule {
        &self.rule
    }

    /// Returns the pending, firing and flapping alerts.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.tracker.alerts()
    }

    /// Returns selectors for the samples that the rule needs from this node's bus.
    pub fn selectors(&self) -> Vec<Selector> {
        (self.live.as_ref()).map_or_else(Vec::new, LiveSeries::selectors)
    }

    /// Returns why this node's last evaluation failed or was incomplete.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref().or(self.shared.error.as_deref())
    }

    /// Returns how many alerts the last evaluation left out, because the rule has too many.
    pub fn excess(&self) -> u64 {
        self.excess
    }

    /// Counts the samples and alerts that were left out because the rule matches too many series.
    pub fn dropped(&self) -> u64 {
        self.live.as_ref().map_or(0, LiveSeries::dropped) + self.tracker.dropped()
    }

    /// Returns the time between evaluations of a recording rule or a rule that spans nodes.
    pub fn interval(&self) -> Duration {
        self.rule.interval()
    }

    /// Returns the name under which the alerts are saved. No rule has a `/` in its name.
    pub(crate) fn key(&self) -> String {
        match self.rule.scope() {
            Scope::Local => self.rule.name().into(),
            Scope::Members => format!("{}/members", self.rule.name()),
            Scope::Cluster => format!("{}/cluster", self.rule.name()),
        }
    }

    pub(crate) fn is(&self, rule: &Arc<CompiledRule>) -> bool {
        Arc::ptr_eq(&self.rule, rule)
    }

    pub(crate) fn has_run(&self) -> bool {
        self.schedule.has_run
    }

    /// Returns whether the queries for shared instances fail.
    pub(crate) fn lacks_results(&self) -> bool {
        self.shared.error.is_some()
    }

    pub(crate) fn tracker(&self) -> &Tracker {
        &self.tracker
    }

    pub(crate) fn parts(&mut self) -> (&CompiledRule, &mut Tracker) {
        (&self.rule, &mut self.tracker)
    }

    /// Takes over the alerts of the rule's previous version, and its windows if they still apply.
    /// Returns the alerts that end.
    pub(crate) fn inherit(&mut self, previous: ActiveRule) -> Vec<Arc<Alert>> {
        let old = previous.rule.rule();
        let new = self.rule.rule();
        if old == new {
            *self = previous;
            return Vec::new();
        }
        if new.record.is_some() {
            return previous.close(Cause::RuleChanged);
        }

        self.output = previous.output;
        self.added = previous.added.filter(|_| old.when == new.when);
        self.tracker = previous.tracker;
        self.tracker.handle_rule_change(old.when != new.when);
        if old.when == new.when && old.clear == new.clear && previous.schedule.phase == Phase::Ready
        {
            self.live = previous.live;
            self.was_incomplete = previous.was_incomplete;
            self.overflow = previous.overflow;
            self.long_missing = previous.long_missing;
            self.schedule.phase = Phase::Ready;
        }
        Vec::new()
    }

    pub(crate) fn close(&self, cause: Cause) -> Vec<Arc<Alert>> {
        let closed = self.alerts().filter_map(|a| describe::close(a, cause));
        closed.collect()
    }

    pub(crate) fn set_node(&mut self, name: &str, labels: &LabelSet, targets: &HostTargets) {
        if let Some(live) = &mut self.live {
            live.set_node(name, labels, targets);
        }
    }

    /// Returns whether the rule selects the series.
    pub(crate) fn push(&mut self, point: &Point) -> bool {
        let is_selected = self.live.as_mut().is_some_and(|live| live.push(point));
        self.schedule.has_new_data |= is_selected;
        let target = &point.series.key.target;
        if is_selected && point.is_moved() && !self.output.moved.contains(target) {
            self.output.moved.insert(target.clone());
        }
        is_selected
    }

    /// Leaves out the evaluations before `time`.
    pub(crate) fn postpone(&mut self, time: Instant) {
        self.schedule.due = self.schedule.due.max(time);
        self.schedule.earliest = self.schedule.earliest.max(time);
        self.shared.due = self.shared.due.max(time);
    }

    pub(crate) fn handle_table_change(&mut self) {
        self.schedule.has_new_data |= self.rule.scope() == Scope::Members;
    }

    pub(crate) fn handle_window(&mut self, window: &Window, series: &[WindowSeries]) {
        if let Some(live) = &mut self.live {
            live.restore(window, series);
        }
    }

    pub(crate) fn handle_windows_filled(&mut self) {
        if self.schedule.phase == Phase::Waiting {
            self.schedule.phase = Phase::Ready;
        }
    }

    pub(crate) fn refill_windows(&mut self) {
        if self.live.is_some() && !self.rule.window().is_zero() {
            self.schedule.phase = Phase::New;
            self.schedule.due = Instant::ZERO;
        }
    }

    /// Does what is due, and returns the alerts that fired, began to flap or were resolved.
    pub(crate) fn step(
        &mut self,
        round: &Round<'_>,
        sharing: &mut Sharing,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        self.added.get_or_insert(round.moment.now);
        let changes = self.evaluate_if_due(round, sharing, outputs);
        self.query_shared(round.moment.now, outputs);
        self.write_alerts(round, sharing, outputs);
        changes
    }

    fn evaluate_if_due(
        &mut self,
        round: &Round<'_>,
        sharing: &mut Sharing,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        let now = round.moment.now;
        match (self.schedule.phase, &self.live) {
            (Phase::New, Some(live)) => {
                self.schedule.phase = Phase::Waiting;
                outputs.push(Output::FillWindows(FillWindows {
                    rule: Arc::clone(&self.rule),
                    windows: live.missing(round.moment.wall),
                }));
                return Vec::new();
            }
            (Phase::Ready, _) => {}
            _ => return Vec::new(),
        }
        let is_local = self.rule.scope() == Scope::Local;
        if !is_local && round.uptime < WARM_UP && self.needs_whole_table() {
            return Vec::new();
        }

        let is_recording = self.rule.rule().record.is_some();
        let has_news = self.schedule.has_new_data && now >= self.schedule.earliest && !is_recording;
        if now < self.schedule.due && !has_news {
            return self.advance_timers(round);
        }

        // A node that is no longer the owner or standby follows its alerts to their end.
        let has_duty = match (self.rule.scope(), round.duty) {
            (Scope::Local, _) | (_, Duty::Owner) => true,
            _ if is_recording => false,
            (Scope::Members, _) | (_, Duty::Standby) => true,
            _ => self.tracker.is_active(),
        };
        if !has_duty {
            self.error = None;
            self.excess = 0;
            self.long_missing = None;
            if is_recording && std::mem::take(&mut self.output.is_owner) {
                outputs.push(Output::Publish(self.handover(round)));
            }
            return Vec::new();
        }
        if self.rule.scope() == Scope::Cluster {
            self.schedule.phase = Phase::Waiting;
            self.schedule.due = now + self.interval();
            outputs.push(Output::Evaluate(EvaluateRule {
                rule: Arc::clone(&self.rule),
                is_active: self.tracker.is_active(),
                instances: None,
                // The standby has followed the alerts, so it needs none of their past.
                takeover: (round.is_first && !self.output.is_owner).then_some(Duration::ZERO),
            }));
            return Vec::new();
        }
        self.evaluate(round, sharing, outputs)
    }

    /// Makes a local recording rule query an instance that this node has begun to poll.
    pub(crate) fn inherit_instance(&mut self, instance: &str, has_samples: bool) {
        if self.rule.scope() == Scope::Local && self.rule.rule().record.is_some() {
            self.shared.inherit(instance, has_samples);
        }
    }

    /// Starts the query for the shared instances of a local rule, if it is due.
    fn query_shared(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        if self.shared.instances.is_empty() || self.shared.is_waiting || now < self.shared.due {
            return;
        }
        let rule = self.rule.rule();
        let interval = match rule.record {
            Some(_) => self.interval(),
            None => self
                .interval()
                .min(CLUSTER_INTERVAL.max(self.rule.data_pause())),
        };
        self.shared.is_waiting = true;
        self.shared.due = now + interval;
        // A new rule waits for its whole `for`, whatever happened before.
        let known_for = now - self.added.unwrap_or(now);
        outputs.push(Output::Evaluate(EvaluateRule {
            rule: Arc::clone(&self.rule),
            is_active: self.tracker.is_active(),
            instances: Some(self.shared.instances.clone()),
            takeover: (self.shared.is_takeover()).then(|| rule.hold.get().min(known_for)),
        }));
    }

    /// Takes the result of that query.
    fn handle_shared(
        &mut self,
        round: &Round<'_>,
        asked: &BTreeSet<String>,
        result: Result<Observation, peermon_api::Error>,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        self.shared.is_waiting = false;
        let moment = round.moment;
        let mut observation = match result {
            Ok(observation) => observation,
            Err(error) => {
                self.shared.fail(asked, error.to_string());
                return Vec::new();
            }
        };
        // Replicas answer for a node that is down, but a minority may have lost those as well.
        let is_cut_off = moment.is_minority() && observation.unanswered.len() > 1;
        let needs_others = self.rule.reads_beyond_one_sample();
        let is_missing = |node: &NodeEntry| {
            is_cut_off
                || node.state == MemberState::Alive
                || (node.awaited && round.uptime < WARM_UP)
        };
        if let Some(error) =
            describe_lack(moment, &observation, is_missing).filter(|_| needs_others)
        {
            self.shared.fail(asked, error);
            return Vec::new();
        }

        let coverage = (self.shared).adopt(self.rule.name(), asked, &mut observation);
        self.apply(round, observation, coverage, BTreeSet::new(), outputs)
    }

    /// Writes [`ALERTS`] when the alerts have changed, and regularly while there are any.
    fn write_alerts(&mut self, round: &Round<'_>, sharing: &Sharing, outputs: &mut Vec<Output>) {
        if self.rule.rule().record.is_some() {
            return;
        }
        if self.rule.scope() != Scope::Local && !round.is_first {
            self.output.is_owner = false;
            if !std::mem::take(&mut self.output.alerts).is_empty() {
                outputs.push(Output::Publish(self.handover(round)));
            }
            return;
        }

        let now = round.moment.now;
        let states = || self.tracker.alerts().map(|a| (&a.id, a.state.is_firing()));
        let written = &mut self.output;
        let is_same = states().eq(written
            .alerts
            .iter()
            .map(|(id, is_firing)| (id, *is_firing)));
        let is_due = now >= written.alerts_due && !written.alerts.is_empty();
        if is_same && !is_due && written.inherited.is_empty() {
            return;
        }
        written.alerts = states()
            .map(|(id, is_firing)| (id.clone(), is_firing))
            .collect();
        written.alerts_due = now + RECORD_INTERVAL;
        let previous = std::mem::take(&mut written.inherited);
        written
            .moved
            .retain(|name| sharing.is_recorded_elsewhere(name));
        let continued = Coverage::Only(written.moved.clone());
        let elements = self.tracker.alerts().map(|alert| alert_series(alert));
        outputs.push(Output::Publish(Recording {
            interval: RECORD_INTERVAL,
            elements: elements.collect(),
            continued,
            previous,
            ..self.handover(round)
        }));
    }

    /// Returns a recording that leaves all series of the rule to another node.
    fn handover(&self, round: &Round<'_>) -> Recording {
        Recording {
            rule: Arc::clone(&self.rule),
            time: round.moment.wall,
            interval: self.interval(),
            elements: Vec::new(),
            coverage: Coverage::ALL,
            continued: Coverage::ALL,
            previous: Vec::new(),
            missing: Some(BTreeSet::new()),
        }
    }

    /// Takes the result of [`Output::Evaluate`], and returns the same as [`ActiveRule::step`].
    pub(crate) fn handle_evaluation(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        result: Result<Observation, peermon_api::Error>,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        if let Some(asked) = &request.instances {
            return self.handle_shared(round, asked, result, outputs);
        }
        self.schedule.phase = Phase::Ready;
        let mut observation = match result {
            Ok(observation) => observation,
            Err(error) => return self.fail(&error),
        };
        // Each rule gets a share of the limits, so none can crowd out the host's alerts.
        let producer = Principal::Rule(self.rule.name().into());
        for element in &mut observation.when.holds {
            element.producer = Some(producer.clone());
        }
        self.output.is_owner |= request.takeover.is_some();
        self.error = describe_lack(round.moment, &observation, |node| {
            node.state == MemberState::Alive
        });
        self.apply(round, observation, Coverage::ALL, BTreeSet::new(), outputs)
    }

    fn needs_whole_table(&self) -> bool {
        self.rule.scope() == Scope::Cluster || !self.rule.is_per_instance()
    }

    /// Evaluates the rule over its own samples or the table.
    fn evaluate(
        &mut self,
        round: &Round<'_>,
        sharing: &mut Sharing,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        let Moment { now, wall, .. } = *round.moment;
        let budget = FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX);
        let is_active = self.tracker.is_active();
        let is_recording = self.rule.rule().record.is_some();
        let result = match &mut self.live {
            Some(live) => {
                let needs_trend = !is_recording && self.tracker.is_trend_due(wall);
                live.observe(&self.rule, wall, &budget, is_active, needs_trend)
            }
            None => self.observe_members(round, &budget),
        };

        let pauses = (EVALUATION_SAMPLES_MAX - budget.samples_left()) / SAMPLES_PER_PAUSE;
        let pause = PAUSE * pauses as u32;
        let idle = if is_recording {
            self.interval()
        } else {
            (self.rule.window() / 60).clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX)
        };
        self.schedule.has_new_data = false;
        self.schedule.earliest = now + pause.max(self.rule.data_pause());
        self.schedule.due = now + pause.max(idle);
        let is_incomplete = self.has_overflowed(now);
        match result {
            Ok(_) if is_incomplete && is_recording => self.fail(&INCOMPLETE),
            // The series that fit must still alert, so that a flood cannot hide a fault.
            Ok(mut observation) => {
                self.error = is_incomplete.then(|| INCOMPLETE.into());
                self.output.is_owner = is_recording;
                let continued = self.find_shared(round, sharing);
                let coverage = self.shared.divide(round.moment.name, &mut observation);
                self.apply(round, observation, coverage, continued, outputs)
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Updates the shared instances, and returns those that this node has just left to another.
    fn find_shared(&mut self, round: &Round<'_>, sharing: &mut Sharing) -> BTreeSet<String> {
        let Some(live) = &self.live else {
            return BTreeSet::new();
        };
        let jobs = live.jobs();
        let is_gone = |name: &String| !jobs.contains_key(name.as_str());
        let formerly_shared = self.shared.instances.iter().filter(|name| is_gone(name));
        let continued = formerly_shared.filter(|name| sharing.is_recorded_elsewhere(name));
        let moved = &mut self.output.moved;
        moved.extend(continued.cloned());
        moved.retain(is_gone);

        let found = sharing.find(round.moment, &self.rule, &jobs, round.uptime < WARM_UP);
        if self.rule.rule().record.is_some() {
            self.shared.confirm_departures(&found);
        }
        self.shared.set_instances(found);
        // Alerts outlast their data, and so must the knowledge that it has moved.
        let mut continued = match self.tracker.is_active() {
            true => moved.clone(),
            false => std::mem::take(moved),
        };
        continued.extend(self.shared.take_continued());
        continued
    }

    /// Returns whether series have recently been left out for lack of memory.
    fn has_overflowed(&mut self, now: Instant) -> bool {
        let dropped = self.live.as_ref().map_or(0, LiveSeries::dropped);
        if dropped > self.overflow.map_or(0, |(known, _)| known) {
            self.overflow = Some((dropped, now));
        }
        (self.overflow).is_some_and(|(_, time)| now - time < OVERFLOW_LINGER)
    }

    fn observe_members(
        &self,
        round: &Round<'_>,
        budget: &FixedBudget,
    ) -> Result<Observation, Error> {
        let moment = round.moment;
        let is_active = self.tracker.is_active();
        let by_name = moment.members_by_name();
        let is_lost = |name: &str| by_name.get(name).is_some_and(|node| is_absent(node));
        let mut nodes: Vec<_> = by_name.values().copied().collect();
        if self.is_for_lost_members && !is_active {
            nodes.retain(|node| is_lost(node.record.name.as_str()));
        }
        let storage = MemberSeries {
            nodes,
            host_targets: round.labels.host_targets.clone(),
            elapsed: moment.now - moment.table.taken,
        };

        let mut observation = Observation {
            when: (self.rule.when()).evaluate(moment.wall, &storage, budget, is_active)?,
            ..Observation::default()
        };
        if let Some(clear) = self.rule.clear().filter(|_| is_active) {
            observation.clear = clear.evaluate(moment.wall, &storage, budget, true)?;
        }
        if self.is_for_lost_members {
            (observation.when.holds).retain(|e| e.labels.get(INSTANCE).is_some_and(is_lost));
        }
        Ok(observation)
    }

    /// Leaves the alerts as they are, because an error is neither a fault nor a recovery.
    fn fail(&mut self, error: &dyn std::fmt::Display) -> Vec<Arc<Alert>> {
        self.error = Some(error.to_string());
        Vec::new()
    }

    fn apply(
        &mut self,
        round: &Round<'_>,
        mut observation: Observation,
        coverage: Coverage,
        continued: BTreeSet<String>,
        outputs: &mut Vec<Output>,
    ) -> Vec<Arc<Alert>> {
        self.schedule.has_run = true;
        self.schedule.timers_due = round.moment.now + TIMER_INTERVAL;
        if self.rule.rule().record.is_some() {
            outputs.push(Output::Publish(Recording {
                time: observation.time.unwrap_or(round.moment.wall),
                elements: observation.when.holds,
                coverage,
                continued: Coverage::Only(continued),
                previous: observation.previous,
                missing: (observation.time)
                    .map(|_| &observation.unanswered | &observation.missing_in_records),
                ..self.handover(round)
            }));
            return Vec::new();
        }
        self.output.inherited.append(&mut observation.previous);

        let is_incomplete = self.has_overflowed(round.moment.now);
        let was_incomplete = std::mem::replace(&mut self.was_incomplete, is_incomplete);
        let (missing, has_lost_node) = self.missing_nodes(round, &observation);
        let is_isolated = !round.isolated_from.is_empty() && self.needs_whole_table();
        let scope = self.rule.scope();
        let doubt = |instance: &str| match scope {
            Scope::Local => is_incomplete.then_some(Doubt::Incomplete),
            _ if is_isolated || round.isolated_from.contains(instance) => Some(Doubt::Isolated),
            _ if missing.contains(instance) => Some(Doubt::MissingNode),
            _ => (has_lost_node && instance.is_empty()).then_some(Doubt::MissingNode),
        };
        // The error of a rule that spans nodes says that its result lacks a running node.
        let is_unproven =
            self.error.is_some() && self.rule.when().query.can_follow_from_missing_data();
        let may_add = scope != Scope::Cluster || (round.duty != Duty::None && !is_unproven);
        let dropped = self.tracker.dropped();
        let changes = with_setting(
            round,
            &self.rule,
            &doubt,
            &coverage,
            was_incomplete,
            |setting| self.tracker.apply(setting, &observation, may_add),
        );
        self.excess = self.tracker.dropped() - dropped;
        changes
    }

    /// Returns the nodes that a result lacks, and whether any was lost while the rule had alerts.
    fn missing_nodes(&mut self, round: &Round<'_>, seen: &Observation) -> (BTreeSet<String>, bool) {
        if self.rule.scope() != Scope::Cluster {
            return (BTreeSet::new(), false);
        }
        // A replica answers for a node that is down, but its series end.
        let members = round.moment.members_by_name().into_iter();
        let is_selected = |name: &str| {
            let mut selectors = self.rule.selectors();
            selectors.any(|selector| selector.matches_label(INSTANCE, name))
        };
        let lost = members.filter(|(name, node)| is_lost(node) && is_selected(name));
        let lost: BTreeSet<String> = lost.map(|(name, _)| name.into()).collect();
        let missing = &lost | &seen.unanswered;

        let known = self.long_missing.get_or_insert(lost);
        if self.tracker.is_active() {
            known.retain(|name| missing.contains(name));
        } else {
            known.clone_from(&missing);
        }
        let has_lost_node = missing.len() > known.len();
        (missing, has_lost_node)
    }

    fn advance_timers(&mut self, round: &Round<'_>) -> Vec<Arc<Alert>> {
        // Nothing is known about a rule that spans nodes until its next evaluation.
        let is_current = self.rule.scope() != Scope::Cluster && self.error().is_none();
        if !is_current || round.moment.now < self.schedule.timers_due {
            return Vec::new();
        }
        self.schedule.timers_due = round.moment.now + TIMER_INTERVAL;
        with_setting(
            round,
            &self.rule,
            &|_| None,
            &Coverage::ALL,
            false,
            |setting| self.tracker.advance(setting),
        )
    }
}

/// Names the members that did not answer, as far as `counts` accepts them.
fn describe_lack(
    moment: &Moment<'_>,
    observation: &Observation,
    counts: impl Fn(&NodeEntry) -> bool,
) -> Option<String> {
    let members = moment.table.nodes.iter().filter(|node| counts(node));
    let names = members.map(|node| node.record.name.as_str());
    let silent = Vec::from_iter(names.filter(|name| observation.unanswered.contains(*name)));
    let names = (!silent.is_empty()).then(|| peermon_expr::nodeset::fold(silent).text)?;
    Some(format!("the result lacks {names}, which did not answer"))
}

/// Returns an alert's series in [`ALERTS`].
fn alert_series(alert: &Alert) -> Element {
    let state = match alert.state {
        AlertState::Pending => "pending",
        _ => "firing",
    };
    let labels = alert
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let labels = labels.chain([("alertname", alert.name.as_str()), ("alertstate", state)]);
    Element {
        // An alert can have any cause, so it must not start the action of another rule.
        is_from_listener: true,
        ..Element::new(labels.collect(), Unit::None, 1.0)
    }
}

fn with_setting<T>(
    round: &Round<'_>,
    rule: &CompiledRule,
    doubt: &dyn Fn(&str) -> Option<Doubt>,
    coverage: &Coverage,
    was_incomplete: bool,
    function: impl FnOnce(&Setting<'_>) -> T,
) -> T {
    let moment = round.moment;
    let by_name = LazyCell::new(|| moment.members_by_name());
    let me = LazyCell::new(|| moment.table.node(&moment.table.me));
    let member = |name: &str| match rule.scope() {
        Scope::Local => me.filter(|_| name == moment.name),
        Scope::Members | Scope::Cluster => by_name.get(name).copied(),
    };
    function(&Setting {
        moment,
        rule,
        external_labels: &round.labels.external,
        member: &member,
        doubt,
        unpolled: &round.unpolled,
        coverage,
        was_incomplete,
        uptime: (round.trusts_past && rule.follows_member_state()).then_some(round.uptime),
    })
}
