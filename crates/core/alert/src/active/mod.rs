//! One rule on one node: its samples, its alerts, and when it is evaluated.

use crate::checkpoint::Checkpoint;
use crate::describe::{self, Cause};
use crate::gaps::{GapCause, LOOKBACK};
use crate::live::{LiveSeries, Window};
use crate::members::{MemberSeries, is_absent};
use crate::moment::{Moment, is_live};
use crate::observation::{Element, Observation};
use crate::output::WrittenAlerts;
use crate::protocol::{FillWindows, Output, Recording};
use crate::query::{EvaluateRule, RuleResult, Steps};
use crate::rule::{CompiledRule, IDLE_INTERVAL_MAX, Scope};
use crate::setting::{MemberIndex, Placement, Setting};
use crate::sharing::Sharing;
use crate::targets::{Completeness, Coverage, Progress, Target, Targets};
use crate::tracker::Tracker;
use crate::{replay, template};
use peermon_api::Alert;
use peermon_api::query::WindowSeries;
use peermon_model::memory::Ledger;
use peermon_model::names::{IMPORT_SOURCE, INSTANCE, JOB, SOURCE_UP};
use peermon_model::{
    HostTargets, Instant, LabelSet, MemberState, NodeEntry, Point, Principal, Selector, Series,
    Timestamp,
};
use peermon_promql::{Error, FixedBudget};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A refused series is refused again with its next sample, which normally comes within this time.
const OVERFLOW_LINGER: Duration = Duration::from_mins(2);

const INCOMPLETE: &str = "it selects more series than fit in its memory, so its result is \
                          incomplete and resolves no alerts; select fewer series or use a shorter \
                          window";

/// The time between updates of the alerts' timers, which bounds their cost while samples arrive fast.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between evaluations without new data, which only windows and `time()` need. A longer
/// window changes more slowly.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// Time for a starting node to learn the table, before which counts would be too low.
pub(crate) const WARM_UP: Duration = Duration::from_secs(10);

/// The memory and the samples of one evaluation, which runs on the caller's thread.
const EVALUATION_BYTES_MAX: usize = 32 << 20;
const EVALUATION_SAMPLES_MAX: usize = 20_000_000;
/// A rule pauses for this long per [`SAMPLES_PER_PAUSE`] that it read, which bounds its CPU use.
const PAUSE: Duration = Duration::from_millis(100);
const SAMPLES_PER_PAUSE: usize = 200_000;

/// What evaluations need of the [`Policy`](crate::Policy).
#[derive(Debug, Default)]
pub(crate) struct Site {
    pub(crate) context: template::Context,
    pub(crate) host_targets: HostTargets,
    pub(crate) rule_times: BTreeMap<String, Timestamp>,
    /// See [`EvaluateRule::reach`], by the name of the rule.
    pub(crate) reaches: BTreeMap<String, Duration>,
}

/// What all rules need to know in one step.
pub(crate) struct Round<'a> {
    pub(crate) moment: &'a Moment<'a>,
    pub(crate) members: MemberIndex,
    pub(crate) site: Arc<Site>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) uptime: Duration,
    pub(crate) isolated_from: BTreeSet<&'a str>,
    pub(crate) duty: Duty,
    /// Whether the table's times show what happened to members before this node started.
    pub(crate) trusts_past: bool,
}

impl Round<'_> {
    pub(crate) fn setting<'a>(&'a self, rule: &'a CompiledRule) -> Setting<'a> {
        Setting {
            placement: &self.placement,
            isolated_from: &self.isolated_from,
            uptime: (self.trusts_past && rule.follows_member_state()).then_some(self.uptime),
            ..Setting::new(self.moment, rule, &self.members, &self.site.context)
        }
    }

    pub(crate) fn reach(&self, rule: &CompiledRule) -> Duration {
        self.site
            .reaches
            .get(rule.name())
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether it is too early for rules about all nodes. A node that rejoins a running cluster
    /// need not wait, because the others hand it their duties at once.
    fn is_warming_up(&self) -> bool {
        let long_ago = (self.moment.wall - self.uptime - WARM_UP).as_seconds();
        let is_older = |node: &NodeEntry| {
            node.record.id != self.moment.table.me
                && is_live(node)
                && f64::from(node.record.incarnation.0) < long_ago
        };
        self.uptime < WARM_UP
            && (self.uptime < crate::alerter::WARM_UP
                || self.is_joining()
                || !self.moment.members().any(is_older))
    }

    /// Returns whether this node has yet to hear from members that may be running.
    fn is_joining(&self) -> bool {
        self.uptime < WARM_UP && self.moment.table.nodes.iter().any(|node| node.awaited)
    }
}

/// A node's part in the rules that span nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    Owner,
    Standby,
    None,
}

/// What the rules have produced.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) outputs: Vec<Output>,
    /// The alerts that fired, began to flap or were resolved.
    pub(crate) changes: Vec<(Scope, Arc<Alert>)>,
    pub(crate) missed: Vec<MissedEpisode>,
}

/// An episode that began and ended while no node could evaluate its rule.
#[derive(Debug)]
pub(crate) struct MissedEpisode {
    pub(crate) rule: Arc<CompiledRule>,
    pub(crate) alert: Arc<Alert>,
    pub(crate) fired: Timestamp,
    pub(crate) ended: Timestamp,
}

impl Effects {
    pub(crate) fn add_changes(&mut self, scope: Scope, alerts: Vec<Arc<Alert>>) {
        self.changes
            .extend(alerts.into_iter().map(|alert| (scope, alert)));
    }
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
    targets: Targets,
    /// The node's part at the last step. Only an owner writes series, and every node owns its local rules.
    duty: Duty,
    written: WrittenAlerts,
    /// Whether the last evaluation lacked series that did not fit in memory.
    was_incomplete: bool,
    /// [`LiveSeries::dropped`] when it last grew, and the time.
    overflow: Option<(u64, Instant)>,
    /// See [`EvaluateRule::irrelevant`].
    irrelevant: BTreeSet<String>,
    /// The last time for which a recording rule had no old values among its inputs.
    last_current: Option<Timestamp>,
    schedule: Schedule,
    /// What was wrong with the last evaluation over the node's own data, and with the last query.
    error: Option<String>,
    query_error: Option<String>,
    /// The alerts that the last evaluation left out, because the rule has too many.
    excess: u64,
}

#[derive(Debug, Default)]
struct Schedule {
    phase: Phase,
    due: Instant,
    /// The earliest evaluation that new data can cause.
    earliest: Instant,
    has_new_data: bool,
    timers_due: Instant,
    /// The time of the last evaluation.
    last: Option<Timestamp>,
}

/// The state of the windows over the node's own series.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    New,
    Reading,
    #[default]
    Ready,
}

impl ActiveRule {
    pub(crate) fn new(
        rule: CompiledRule,
        is_for_lost_members: bool,
        ledger: &Ledger,
    ) -> ActiveRule {
        let live = (rule.scope() == Scope::Local).then(|| LiveSeries::new(&rule, ledger));
        let mut active = ActiveRule {
            rule: Arc::new(rule),
            is_for_lost_members,
            tracker: Tracker::default(),
            live,
            targets: Targets::default(),
            duty: Duty::None,
            written: WrittenAlerts::default(),
            was_incomplete: false,
            overflow: None,
            irrelevant: BTreeSet::new(),
            last_current: None,
            schedule: Schedule::default(),
            error: None,
            query_error: None,
            excess: 0,
        };
        active.refill_windows();
        active
    }

    /// Returns the rule.
    pub fn rule(&self) -> &Arc<CompiledRule> {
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
        self.error.as_deref().or(self.query_error.as_deref())
    }

    /// Returns how many alerts the last evaluation left out, because the rule has too many.
    pub fn excess(&self) -> u64 {
        self.excess
    }

    /// Counts the samples and alerts that were left out because the rule matches too many series.
    pub fn dropped(&self) -> u64 {
        self.live.as_ref().map_or(0, LiveSeries::dropped) + self.tracker.dropped()
    }

    /// Returns the name under which the alerts are saved. No rule has a `/` in its name.
    pub(crate) fn key(&self) -> String {
        match self.rule.scope() {
            Scope::Local => self.rule.name().into(),
            Scope::Members => format!("{}/members", self.rule.name()),
            Scope::Cluster => format!("{}/cluster", self.rule.name()),
        }
    }

    pub(crate) fn tracker(&self) -> &Tracker {
        &self.tracker
    }

    pub(crate) fn parts(&mut self) -> (&CompiledRule, &mut Tracker) {
        (&self.rule, &mut self.tracker)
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

    pub(crate) fn handle_table_change(&mut self) {
        self.schedule.has_new_data |= self.rule.scope() == Scope::Members;
    }

    pub(crate) fn has_run(&self) -> bool {
        self.schedule.last.is_some()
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

        self.written = previous.written;
        self.tracker = previous.tracker;
        self.tracker.handle_rule_change(old.when != new.when);
        for (labels, _) in self.tracker.labels().filter(|(_, can_move)| *can_move) {
            self.targets.take(self.rule.target_of(labels), true);
        }
        if old.when == new.when && old.clear == new.clear && previous.schedule.phase == Phase::Ready
        {
            self.live = previous.live;
            self.was_incomplete = previous.was_incomplete;
            self.overflow = previous.overflow;
            self.schedule.phase = Phase::Ready;
        }
        Vec::new()
    }

    /// Returns whether the rule selects the series, or follows a target by it.
    pub(crate) fn push(&mut self, point: &Point, placement: &Placement) -> bool {
        let Some(live) = &mut self.live else {
            return false;
        };
        let Series { key, producer, .. } = &*point.series;
        let is_selected = live.push(point);
        let is_poll = key.metric == SOURCE_UP
            && (self.targets.is_live(point.series.id)
                || self
                    .rule
                    .selectors_for(&key.target)
                    .any(|selector| selector.matches_label(JOB, key.label(JOB))));
        if !is_selected && !is_poll {
            return false;
        }

        let is_own = key.target == live.node_name();
        let can_move = || placement.can_move(&self.rule, is_own, producer.as_ref());
        if self.targets.push(&self.rule, point, is_selected, can_move) && is_poll && !can_move() {
            self.tracker.handle_poll(point);
        }
        // As in Prometheus, polled samples wait for the rule's interval, and the results of rules do not.
        let waits = self.rule.rule().interval.is_some()
            && !is_own
            && matches!(producer, Some(Principal::Source(_)));
        self.schedule.has_new_data |= is_selected && !waits;
        true
    }

    /// Computes afresh the state of the targets that can move, after a time in which this node could not follow them.
    pub(crate) fn take_again(&mut self, now: Timestamp, effects: &mut Effects) {
        let targets = self.targets.select(|progress| progress.can_move);
        self.release(now, &targets, effects);
        self.targets.forget_series();
        self.targets.remove(&targets);
        for target in targets {
            self.targets.take(target, true);
        }
    }

    pub(crate) fn handle_window(&mut self, window: &Window, series: &[WindowSeries]) {
        let Some(live) = &mut self.live else { return };
        let mut wanted = Vec::new();
        for stored in series {
            let key = &stored.series.key;
            let target = self.rule.target(&key.target, key.label(JOB));
            let progress = self.targets.get(&target);
            if window.request.from_all_nodes {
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
                self.targets.take(target, false);
            }
        }
        live.restore(&self.rule, window, &wanted, |series| {
            self.targets.get(&target_of(&self.rule, series))?.taken()
        });
    }

    pub(crate) fn handle_windows_filled(&mut self) {
        if self.schedule.phase == Phase::Reading {
            self.schedule.phase = Phase::Ready;
        }
    }

    pub(crate) fn refill_windows(&mut self) {
        if self.live.is_some() && !self.rule.window().is_zero() {
            self.schedule.phase = Phase::New;
            self.schedule.due = Instant::ZERO;
            self.targets.take_all();
        }
    }

    /// Does what is due.
    pub(crate) fn step(&mut self, round: &Round<'_>, sharing: &mut Sharing, effects: &mut Effects) {
        let rule = Arc::clone(&self.rule);
        let now = round.moment.wall;
        if round.is_warming_up() && !rule.is_per_instance() {
            return;
        }
        let setting = round.setting(&rule);
        self.follow_duty(round, effects);
        self.review(&setting, sharing, effects);

        match (self.schedule.phase, &self.live) {
            (Phase::New, Some(live)) => {
                self.schedule.phase = Phase::Reading;
                effects.outputs.push(Output::FillWindows(FillWindows {
                    rule: Arc::clone(&rule),
                    windows: live.missing(now, false),
                }));
            }
            (Phase::Ready, _)
                if rule.scope() != Scope::Cluster
                    && (!rule.is_recording() || self.duty == Duty::Owner) =>
            {
                self.evaluate_if_due(round, &setting, effects);
            }
            _ => {}
        }

        if !round.is_joining()
            && let Some(mut request) = self.targets.poll_query(&setting, &rule)
        {
            request.is_active = self.tracker.is_active() || request.past.is_some();
            request.reach = round.reach(&rule);
            if request.is_takeover {
                request.reach = request
                    .reach
                    .saturating_add(rule.memory().unwrap_or_default());
            } else {
                request.irrelevant.clone_from(&self.irrelevant);
            }
            if let Some(live) = self.live.as_ref().filter(|_| {
                request.is_takeover && !self.targets.select(Progress::needs_windows).is_empty()
            }) {
                request.windows = live.missing(now, true);
            }
            effects.outputs.push(Output::Evaluate(Box::new(request)));
        }

        if self.duty == Duty::Owner && !rule.is_recording() {
            let coverage = || Coverage::Except(self.targets.select(Progress::is_waiting));
            effects.outputs.extend(
                self.written
                    .poll(&rule, now, self.tracker.alerts(), coverage)
                    .map(Output::Publish),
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
            effects.outputs.push(Output::Publish(Recording::handover(
                &self.rule,
                round.moment.wall,
                Coverage::ALL,
            )));
        }
        match (self.rule.scope(), duty) {
            (Scope::Cluster, Duty::None) => self.targets.leave(&Target::default()),
            (Scope::Cluster, _) if duty != before && before != Duty::Owner => {
                self.targets.take(Target::default(), true);
            }
            _ => {}
        }
    }

    fn review(&mut self, setting: &Setting<'_>, sharing: &mut Sharing, effects: &mut Effects) {
        let review = self.targets.review(setting, sharing);
        self.release(setting.moment.wall, &review.released, effects);
        if let Some(live) = self.live.as_mut().filter(|_| !review.outdated.is_empty()) {
            live.retain(|series| {
                self.targets.is_live(series.id)
                    || !review.outdated.contains(&target_of(&self.rule, series))
            });
        }
        self.query_error
            .take_if(|_| self.targets.select(|progress| progress.by_query).is_empty());
    }

    /// Forgets targets without ending their alerts or series.
    fn release(&mut self, now: Timestamp, targets: &BTreeSet<Target>, effects: &mut Effects) {
        if targets.is_empty() {
            return;
        }
        if let Some(live) = &mut self.live {
            live.retain(|series| !targets.contains(&target_of(&self.rule, series)));
        }
        let coverage = Coverage::Only(targets.clone());
        self.tracker.release(&self.rule, &coverage);
        self.written.take_previous(&self.rule, &coverage);
        self.excess = 0;
        effects.outputs.push(Output::Publish(Recording::handover(
            &self.rule, now, coverage,
        )));
    }

    /// Evaluates the rule over the node's own samples or the table, or else advances its timers.
    fn evaluate_if_due(&mut self, round: &Round<'_>, setting: &Setting<'_>, effects: &mut Effects) {
        let Moment { now, wall, .. } = *round.moment;
        let rule = setting.rule;
        let schedule = &mut self.schedule;
        let has_ticks =
            rule.is_recording() || (rule.scope() == Scope::Local && rule.rule().interval.is_some());
        let is_new_tick = schedule
            .last
            .is_none_or(|last| rule.tick(last) != rule.tick(wall));
        let is_due = now >= schedule.due && (is_new_tick || !has_ticks);
        let has_news = schedule.has_new_data && now >= schedule.earliest && !rule.is_recording();
        let is_between_ticks = has_ticks && schedule.last == Some(rule.tick(wall));
        let are_timers_due = now >= schedule.timers_due
            && !is_between_ticks
            && self.error.is_none()
            && !self.tracker.is_empty();
        if !is_due && !has_news && !are_timers_due {
            return;
        }
        schedule.timers_due = now + TIMER_INTERVAL;
        let time = if has_ticks && !has_news && schedule.last.is_some() {
            rule.tick(wall)
        } else {
            wall
        };

        // While queries fail, the node's own instance stays, because its alerts must not depend on a disk.
        let mut queried = self.targets.select(|progress| progress.by_query);
        queried.retain(|target| self.query_error.is_none() || target.instance != round.moment.name);
        let setting = Setting {
            coverage: &Coverage::Except(queried),
            ..*setting
        };
        if !is_due && !has_news {
            return effects.add_changes(rule.scope(), self.tracker.advance(&setting));
        }

        let pause = self.evaluate(round, &setting, time, effects);
        let idle = (rule.window() / 60).clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX);
        self.schedule.last = Some(time);
        self.schedule.has_new_data = false;
        self.schedule.earliest = now + pause.max(rule.data_pause());
        self.schedule.due = now + if has_ticks { pause } else { pause.max(idle) };
        self.forget_idle_targets();
    }

    /// Returns the pause that the work has earned. An error is neither a fault nor a recovery, so it
    /// leaves the alerts as they are.
    fn evaluate(
        &mut self,
        round: &Round<'_>,
        setting: &Setting<'_>,
        time: Timestamp,
        effects: &mut Effects,
    ) -> Duration {
        let rule = setting.rule;
        let budget = FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX);
        let result = match &mut self.live {
            Some(live) => live.observe(
                rule,
                time,
                &budget,
                self.tracker.is_active(),
                !rule.is_recording() && self.tracker.is_trend_due(time),
            ),
            None => self.observe_members(round, time, &budget),
        };
        let is_incomplete = self.has_overflowed(round.moment.now);
        self.error = is_incomplete.then(|| INCOMPLETE.into());

        match result {
            Err(error) => self.error = Some(error.to_string()),
            Ok(_) if is_incomplete && rule.is_recording() => {}
            Ok(observation) if rule.is_recording() => effects
                .outputs
                .push(Output::Publish(self.recording(setting, observation))),
            // The series that fit must still alert, so that a flood cannot hide a fault.
            Ok(observation) => {
                let was_incomplete = std::mem::replace(&mut self.was_incomplete, is_incomplete);
                let changes = self.apply(
                    &Setting {
                        is_incomplete,
                        was_incomplete,
                        ..*setting
                    },
                    &observation,
                );
                effects.add_changes(rule.scope(), changes);
            }
        }
        PAUSE * ((EVALUATION_SAMPLES_MAX - budget.samples_left()) / SAMPLES_PER_PAUSE) as u32
    }

    fn apply(&mut self, setting: &Setting<'_>, observation: &Observation) -> Vec<Arc<Alert>> {
        let dropped = self.tracker.dropped();
        let changes = self.tracker.apply(setting, observation);
        self.excess = self.tracker.dropped() - dropped;
        changes
    }

    fn recording(&mut self, setting: &Setting<'_>, observation: Observation) -> Recording {
        let mut elements = observation.when.holds;
        elements.retain(|element| setting.coverage.includes(&self.rule, &element.labels));
        Recording {
            elements,
            previous: self.written.take_previous(&self.rule, setting.coverage),
            ..Recording::new(&self.rule, observation.time, setting.coverage.clone())
        }
    }

    fn forget_idle_targets(&mut self) {
        let mut idle = self.targets.select(Progress::is_idle);
        if idle.is_empty() {
            return;
        }
        let with_samples = self
            .live
            .iter()
            .flat_map(LiveSeries::series)
            .map(|series| target_of(&self.rule, series));
        for target in with_samples.chain(
            self.tracker
                .labels()
                .map(|(labels, _)| self.rule.target_of(labels)),
        ) {
            idle.remove(&target);
        }
        self.targets.remove(&idle);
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
        time: Timestamp,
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
            host_targets: round.site.host_targets.clone(),
            elapsed: moment.now - moment.table.taken,
        };

        let mut observation = Observation::of(&self.rule, time, [&storage; 2], budget, is_active)?;
        if self.is_for_lost_members {
            observation
                .when
                .holds
                .retain(|element| element.labels.get(INSTANCE).is_some_and(is_lost));
        }
        Ok(observation)
    }

    /// Takes the failure of [`Output::Evaluate`]. A rule with a window waits for one more attempt, and
    /// then makes do with the node's own samples.
    pub(crate) fn handle_failure(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        error: &peermon_api::Error,
    ) {
        let can_wait = !self.rule.window().is_zero();
        self.targets.finish_query(
            request,
            round.moment.wall,
            Completeness::Failed,
            |_, progress| !(can_wait && progress.is_waiting()),
        );
        let coverage = &Coverage::Only(self.targets.select(|progress| progress.by_query));
        self.tracker.handle_failure(&Setting {
            coverage,
            ..round.setting(&request.rule)
        });
        self.query_error = Some(error.to_string());
        self.written.previous.get_or_insert_default();
        self.schedule.has_new_data = true;
    }

    /// Takes the result of [`Output::Evaluate`].
    pub(crate) fn handle_result(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        mut result: RuleResult,
        effects: &mut Effects,
    ) {
        let rule = &*request.rule;
        let asked = Coverage::Only(self.targets.select(Progress::is_in_query));
        let coverage = &Coverage::Only(
            self.targets
                .select(|progress| progress.is_in_query() && progress.by_query),
        );
        let setting = Setting {
            coverage,
            ..round.setting(rule)
        };
        let was_hindered = self.query_error.is_some() && result.unanswered.is_empty();
        result.find_gaps(&setting, request);
        self.note_gaps(&setting, &result);
        // A takeover is about only some of the targets.
        self.irrelevant.retain(|_| !request.is_takeover);
        result
            .previous
            .retain(|element| asked.includes(rule, &element.labels));
        let differing = self.compare(&setting, &mut result.present);
        let lacks_own_store = result.unanswered.contains(round.moment.name);
        let lacks_present = result
            .unanswered
            .iter()
            .any(|name| setting.member(name).is_some_and(is_live));
        let is_partial = lacks_present || result.lacks_past;
        // The node's own samples would have the same gaps, and not show them.
        let lasting = Vec::from_iter(
            result
                .present
                .gaps
                .iter()
                .filter(|gap| gap.cause == GapCause::Unpolled || gap.is_in_window)
                .cloned(),
        );
        if rule.is_recording() {
            effects
                .outputs
                .extend(self.record(&setting, result).map(Output::Publish));
        } else {
            if request.is_takeover {
                for by_query in [false, true] {
                    self.replay(round, request, &result, by_query, effects);
                }
                self.written.previous =
                    (self.duty == Duty::Owner).then(|| std::mem::take(&mut result.previous));
                self.schedule.has_new_data = true;
            }
            self.catch_up(
                &setting,
                request.past.filter(|_| !result.lacks_past),
                &result,
                effects,
            );
        }

        let completeness = if is_partial {
            Completeness::Partial
        } else {
            Completeness::Complete
        };
        self.targets.finish_query(
            request,
            round.moment.wall,
            completeness,
            |target, progress| {
                let is_filling = !rule.window().is_zero()
                    && if request.is_takeover {
                        is_partial
                    } else {
                        progress.is_taking()
                    };
                let is_as_good = match (differing.contains(target), lacks_present) {
                    (false, _) => lacks_present || !is_filling,
                    // A partial result is better only if it has more of the window.
                    (true, true) => progress.has_series() && (lacks_own_store || !is_filling),
                    (true, false) => false,
                };
                is_as_good && !lasting.iter().any(|gap| gap.is_about(&target.instance))
            },
        );

        // The results that were incomplete may have hidden a recovery, after which `for` starts again.
        if was_hindered
            && !request.is_takeover
            && rule.scope() == Scope::Cluster
            && !rule.rule().hold.get().is_zero()
            && self.tracker.is_active()
        {
            self.take_again(round.moment.wall, effects);
        }
    }

    fn note_gaps(&mut self, setting: &Setting<'_>, result: &RuleResult) {
        let names = BTreeSet::from_iter(result.present.gaps.iter().map(|gap| gap.name.as_str()));
        let is_running = |name: &str| setting.member(name).is_some_and(is_live);
        let silent = Vec::from_iter(names.iter().copied().filter(|name| is_running(name)));
        self.query_error = (!silent.is_empty()).then(|| {
            format!(
                "the result lacks {}, which did not answer",
                peermon_expr::nodeset::fold(silent).text
            )
        });

        if result.inputs.is_some() {
            self.irrelevant.clone_from(&result.unanswered);
        }
        self.irrelevant.retain(|name| {
            result.unanswered.contains(name) && !is_running(name) && !names.contains(name.as_str())
        });
    }

    /// Gives the results of a query the producers that the node's own samples show. Returns the targets for
    /// which those give other results.
    fn compare(&mut self, setting: &Setting<'_>, queried: &mut Observation) -> BTreeSet<Target> {
        let budget = FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX);
        let own = self.live.as_mut().and_then(|live| {
            live.observe(setting.rule, queried.time, &budget, false, false)
                .ok()
        });
        let identify = |element: &Element| describe::series_identity(setting, &element.labels);
        let mut own = BTreeMap::from_iter(
            own.iter()
                .flat_map(|own| &own.when.holds)
                .map(|element| (identify(element), element)),
        );

        self.mark_foreign(queried);
        let mut differing = BTreeSet::new();
        for element in &mut queried.when.holds {
            if let Some(own) = own.remove(&identify(element)) {
                element.is_from_listener = own.is_from_listener;
                element.producer.clone_from(&own.producer);
            } else {
                differing.insert(self.rule.target_of(&element.labels));
            }
        }
        differing.extend(own.keys().map(|labels| self.rule.target_of(labels)));
        differing
    }

    /// The producers of other nodes' series are not known, so these start no action, and cannot crowd out
    /// the host's alerts.
    fn mark_foreign(&self, observation: &mut Observation) {
        for element in observation.elements_mut() {
            let known = self
                .targets
                .get(&self.rule.target_of(&element.labels))
                .and_then(|progress| progress.producer.clone());
            element.producer = Some(
                known
                    .filter(|producer| !producer.is_built_in())
                    .unwrap_or_else(|| Principal::Rule(self.rule.name().into())),
            );
            element.is_from_listener = true;
        }
    }

    /// Returns what to record of a query. That is nothing while it has old values in place of missing ones.
    fn record(&mut self, setting: &Setting<'_>, result: RuleResult) -> Option<Recording> {
        let RuleResult {
            present,
            previous,
            missing_in_records: mut missing,
            ..
        } = result;
        let has_old_values = present.gaps.iter().any(|gap| gap.cause != GapCause::Down);
        // A member can be alive and never answer, as without history. A new rule does not wait for that.
        let is_alive = |name: &str| {
            setting
                .member(name)
                .is_some_and(|node| node.state == MemberState::Alive)
        };
        let can_wait = !previous.is_empty() || !present.gaps.iter().all(|gap| is_alive(&gap.name));
        if !has_old_values || (self.last_current.is_none() && can_wait) {
            self.last_current = Some(present.time);
        }
        self.written
            .previous
            .get_or_insert_default()
            .extend(previous);
        if has_old_values
            && self
                .last_current
                .is_some_and(|time| present.time.since(time) < LOOKBACK)
        {
            return None;
        }

        missing.extend(present.gaps.iter().map(|gap| gap.name.clone()));
        Some(Recording {
            missing: Some(missing),
            ..self.recording(setting, present)
        })
    }

    /// Returns the time up to which the targets that wait for the query have been evaluated.
    fn evaluated(&self) -> Option<Timestamp> {
        let targets = self
            .targets
            .select(|progress| progress.is_in_query() && progress.by_query);
        targets
            .iter()
            .filter_map(|target| Some(self.targets.get(target)?.evaluated))
            .max()
    }

    /// Computes the state that the alerts of new targets had when this node began to evaluate them.
    fn replay(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        result: &RuleResult,
        by_query: bool,
        effects: &mut Effects,
    ) {
        let targets = self
            .targets
            .select(|progress| progress.is_in_query() && progress.by_query == by_query);
        let Some(steps) = request
            .past
            .filter(|_| !targets.is_empty() && self.rule.memory().is_some())
        else {
            return;
        };
        let end = self
            .evaluated()
            .filter(|_| by_query)
            .unwrap_or(request.time);
        let setting = Setting {
            coverage: &Coverage::Only(targets),
            is_past: true,
            ..round.setting(&request.rule)
        };
        let changed = round
            .site
            .rule_times
            .get(self.rule.name())
            .copied()
            .unwrap_or_default();
        let mut checkpoint = Checkpoint::new(&setting, result, steps.step, changed);

        let mut tracker = Tracker::default();
        for mut observation in
            replay::observations(&result.past, steps.times().take_while(|time| *time <= end))
        {
            checkpoint.apply(&setting, &mut observation);
            self.mark_foreign(&mut observation);
            tracker.apply(&setting, &observation);
            tracker.retain(|labels| checkpoint.allows(labels, observation.time));
        }
        effects.add_changes(self.rule.scope(), self.tracker.merge(tracker));
    }

    /// Applies the evaluations that were missed since the last result, and then the present one.
    fn catch_up(
        &mut self,
        setting: &Setting<'_>,
        past: Option<Steps>,
        result: &RuleResult,
        effects: &mut Effects,
    ) {
        let Some(evaluated) = self.evaluated() else {
            return;
        };
        let times = past
            .into_iter()
            .flat_map(Steps::times)
            .filter(|time| *time > evaluated);
        let mut fired = BTreeMap::new();
        for mut observation in
            replay::observations(&result.past, times).chain([result.present.clone()])
        {
            let is_past = observation.time < result.present.time;
            if is_past {
                observation.gaps.clone_from(&result.present.gaps);
                self.mark_foreign(&mut observation);
            }
            let changes = self.apply(
                &Setting {
                    is_past,
                    ..*setting
                },
                &observation,
            );
            for alert in &changes {
                if alert.state.is_firing() {
                    fired
                        .entry(alert.id.clone())
                        .or_insert((Arc::clone(alert), observation.time));
                } else if let Some((alert, fired)) = fired.remove(&alert.id) {
                    effects.missed.push(MissedEpisode {
                        rule: Arc::clone(&self.rule),
                        alert,
                        fired,
                        ended: observation.time,
                    });
                }
            }
            effects.add_changes(self.rule.scope(), changes);
        }
    }
}

/// Returns whether the producer will publish again if its target is still this node's.
fn is_announced(producer: Option<&Principal>) -> bool {
    match producer {
        Some(Principal::Source(name)) => **name != *IMPORT_SOURCE,
        Some(Principal::Rule(_) | Principal::UntrustedRule(_)) => true,
        _ => false,
    }
}

fn target_of(rule: &CompiledRule, series: &Series) -> Target {
    rule.target(&series.key.target, series.key.label(JOB))
}
