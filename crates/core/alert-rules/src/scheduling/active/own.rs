//! Evaluates a rule over this node's own samples, or over the cluster table.

use super::budget::RuleBudget;
use super::{ActiveRule, EVALUATION_SAMPLES_MAX, Effects, Round, series_group_of};
use crate::cluster::members::MemberSeries;
use crate::cluster::probes::{PROBE_LABEL, SharedFailures};
use crate::cluster::snapshot::NodeSnapshot;
use crate::definition::compiled::series_group::{GroupFilter, SeriesGroup};
use crate::definition::compiled::{IDLE_INTERVAL_MAX, Scope};
use crate::evaluation::buffer::LiveSeries;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::Gap;
use crate::evaluation::observation::Observation;
use crate::scheduling::output::RuleOutput;
use crate::scheduling::progress::Progress;
use crate::tracking::expansion::Expansion;
use peermon_model::names::{INSTANCE, NO_INSTANCE, STORED_HISTORY};
use peermon_model::{Instant, Timestamp};
use peermon_promql::Error;
use std::cell::Cell;
use std::time::Duration;

/// How long a rule's results count as incomplete after its buffer has dropped a series for lack of memory. If the
/// buffer stays full, it normally drops another sample of that series within this period, which restarts the period.
const OVERFLOW_LINGER: Duration = Duration::from_mins(2);

const INCOMPLETE: &str = "it selects more series than fit in its memory, so its result is \
                          incomplete and resolves no alerts; select fewer series";

/// The time between checks of the alerts' `for` and `keep_firing_for` timers. Without this limit, the timers would be
/// checked at every step, and steps are frequent while samples arrive fast.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between evaluations while no samples arrive. Such evaluations are needed because a result can
/// change without new samples: old samples leave the rule's windows, and `time()` advances.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// After an evaluation, a rule pauses for this long for every [`SAMPLES_PER_PAUSE`] samples that it has read. This
/// bounds the rule's CPU use.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of samples read that adds one [`PAUSE`].
const SAMPLES_PER_PAUSE: usize = 200_000;
/// A rule pauses for one [`PAUSE`] for every this many results that exceed its limit on alerts. Such results raise no
/// alert, but cost CPU time because every evaluation sorts them.
const EXCESS_PER_PAUSE: usize = 250;

/// The work that a rule has in one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Due {
    /// Evaluate the rule for this time.
    Evaluation(Timestamp),
    /// Only advance `for` and `keep_firing_for`, with the last results.
    Timers,
}

impl ActiveRule {
    /// Evaluates the rule over this node's own samples or the cluster table, if an evaluation is due. If only the
    /// alerts' timers (`for` and `keep_firing_for`) are due, advances those.
    pub(super) fn evaluate_if_due(
        &mut self,
        round: &Round<'_>,
        eval: &EvalContext<'_>,
        effects: &mut Effects,
    ) {
        let Some(due) = self.due(round) else {
            return;
        };
        if self.is_still_quiet(round) {
            self.schedule.has_new_data = false;
            self.schedule.due = round.snapshot.now + IDLE_INTERVAL_MIN;
            return;
        }
        self.schedule.quiet_while = None;
        let rule = eval.rule;
        self.schedule.timers_due = round.snapshot.now + TIMER_INTERVAL;

        // Skip the series groups that are evaluated by queries. If the last query failed or was incomplete, do not skip
        // the groups about this node itself: evaluating them from the buffer keeps their alerts working after a disk
        // failure.
        let mut queried = self.groups.select(Progress::by_query);
        if self.query_error.is_some() {
            queried.retain(|group| group.instance != round.snapshot.name);
        }
        let eval = EvalContext {
            group_filter: &GroupFilter::Except(queried),
            ..*eval
        };
        let Due::Evaluation(time) = due else {
            return effects.add_changes(rule.scope(), self.tracker.advance(&eval));
        };

        // If templates have run queries for this evaluation (`expanded` is set), the next evaluation must wait for a
        // whole interval. Otherwise every new sample could make the templates repeat their queries.
        let query_pause = if self.schedule.expanded.is_some() {
            rule.interval()
        } else {
            Duration::ZERO
        };
        let pause = self.evaluate(round, &eval, time, effects);
        if !self.schedule.is_expanding {
            self.schedule_next(round, time, pause, query_pause);
            self.forget_idle_groups();
        }
    }

    fn due(&self, round: &Round<'_>) -> Option<Due> {
        let NodeSnapshot { now, wall, .. } = *round.snapshot;
        let schedule = &self.schedule;
        let tick = round.tick(&self.rule);
        if schedule.is_expanding {
            return None;
        }
        let has_news = schedule.has_new_data && !self.rule.is_recording();
        if has_news && now >= schedule.earliest {
            return Some(Due::Evaluation(wall));
        }
        if now >= schedule.due && !self.has_ticks() {
            return Some(Due::Evaluation(wall));
        }
        if now >= schedule.due && schedule.tick != Some(tick) {
            // Evaluation times must not go backwards, so evaluate for `tick` only if it is after the previous
            // evaluation's time. If it is not, or if this is the first evaluation, use the current wall-clock time.
            let is_in_order = schedule.last.is_some_and(|last| last < tick);
            return Some(Due::Evaluation(if is_in_order { tick } else { wall }));
        }
        if now >= schedule.timers_due && self.may_advance_timers(tick) {
            return Some(Due::Timers);
        }
        None
    }

    /// Returns whether an evaluation over the cluster table would again match nothing, because no member has changed.
    fn is_still_quiet(&self, round: &Round<'_>) -> bool {
        self.schedule.quiet_while.is_some()
            && self.tracker.is_empty()
            && self.schedule.quiet_while == round.snapshot.members_digest()
    }

    /// Returns whether the rule is evaluated at multiples of its interval, as in Prometheus.
    fn has_ticks(&self) -> bool {
        let has_interval = self.rule.scope() == Scope::Local && self.rule.rule().interval.is_some();
        has_interval || self.rule.is_recording()
    }

    /// Returns whether the `for` and `keep_firing_for` timers may advance without a new evaluation. That can fire or
    /// end an alert, so it is allowed only while the last evaluation's results can be assumed to hold.
    fn may_advance_timers(&self, tick: Timestamp) -> bool {
        if self.tracker.is_empty() || self.error.is_some() {
            return false;
        }
        // If the last evaluation was the scheduled one for the current tick, alerts keep their state until the next
        // evaluation, as in Prometheus.
        if self.has_ticks() && self.schedule.last == Some(tick) {
            return false;
        }
        // If some samples have arrived, but too few to trigger an evaluation, the timers must wait. One of those
        // samples may show a recovery, in which case a pending alert must not fire.
        !(1..self.schedule.samples_awaited).contains(&self.schedule.samples)
    }

    /// Schedules the next evaluation, after an evaluation for `time`. `pause` is the delay that bounds the rule's CPU
    /// use. `query_pause` is the delay that limits how often its templates run queries.
    fn schedule_next(
        &mut self,
        round: &Round<'_>,
        time: Timestamp,
        pause: Duration,
        query_pause: Duration,
    ) {
        let rule = &self.rule;
        let now = round.snapshot.now;
        self.schedule.samples = 0;
        self.schedule.samples_awaited = self.groups.series_besides(round.snapshot.name);
        let mut idle = (rule.window() / 60).clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX);
        if self.schedule.samples_awaited > 0 {
            idle = idle.min(rule.interval());
        }
        self.schedule.last = Some(time);
        self.schedule.tick = Some(round.tick(rule));
        self.schedule.has_new_data = false;
        self.schedule.earliest = now + pause.max(rule.data_pause()).max(query_pause);
        self.schedule.due = now
            + if self.has_ticks() {
                pause
            } else {
                pause.max(idle).max(query_pause)
            };
    }

    /// Evaluates the rule for `time`, and returns how long the rule must pause to bound its CPU use. A failed
    /// evaluation leaves the alerts unchanged.
    fn evaluate(
        &mut self,
        round: &Round<'_>,
        eval: &EvalContext<'_>,
        time: Timestamp,
        effects: &mut Effects,
    ) -> Duration {
        let rule = eval.rule;
        let budget = RuleBudget::new(&self.ledger);
        let buffered = self.live.as_ref().map(LiveSeries::buffered);
        let mut result = match &mut self.live {
            Some(live) => live.observe(
                rule,
                time,
                &budget,
                self.tracker.is_active(),
                !rule.is_recording() && self.tracker.is_trend_due(time),
            ),
            None => self.observe_members(round, time, &budget),
        };
        // If `buffered()` has changed, `observe` ran out of memory and made the buffer spill. Discard the result in
        // that case: from the next step on, the spilled series are evaluated by queries.
        if self.live.as_ref().map(LiveSeries::buffered) != buffered {
            return Duration::ZERO;
        }
        let has_overflowed = self.has_overflowed(round.snapshot.now);
        self.error = has_overflowed.then(|| INCOMPLETE.into());
        let is_incomplete = has_overflowed || self.stands_in_for_store(round);

        let lacks_past = self.lacks_past(round.snapshot.now);
        self.buffer_gap
            .take_if(|(_, until)| round.snapshot.now >= *until);
        let history_gap = self.buffer_gap.map(|(gap, _)| gap);
        if let Ok(observation) = &mut result {
            self.buffer_doubt = self.doubt(history_gap, observation);
            observation.gaps = round.gaps_in_records(rule);
            observation
                .gaps
                .extend(history_gap.map(|_| Gap::in_history()));
            observation
                .gaps
                .extend(lacks_past.then(|| Gap::in_windows(round.snapshot.name, NO_INSTANCE, "")));
            observation.gaps.extend(self.gaps_of_unread_groups(time));
        }
        let expanded = self.schedule.expanded.take();
        match result {
            Err(error) => self.error = Some(error.to_string()),
            Ok(_) if is_incomplete && rule.is_recording() => {}
            Ok(observation) if rule.is_recording() => {
                let mut recording = self.recording(eval, observation);
                if lacks_past {
                    recording.missing = Some([round.snapshot.name.into()].into());
                } else if history_gap.is_some() {
                    recording.missing = Some([STORED_HISTORY.into()].into());
                }
                effects.outputs.push(RuleOutput::Publish(recording));
            }
            // An alerting rule uses its result even if `is_incomplete`. Otherwise a producer that overfills the buffer
            // with series would also prevent the alerts about the series that do fit.
            Ok(mut observation) => {
                let matches = &mut observation.when.matches;
                if let Some(expanded) = expanded {
                    observation.postponed = matches
                        .extract_if(.., |element| expanded.is_older_than(element))
                        .collect();
                    expanded.attach(&mut observation);
                } else if let Some(expansion) = Expansion::new(
                    eval,
                    &self.rule,
                    &self.tracker,
                    time,
                    &mut matches.iter().cloned(),
                ) {
                    self.schedule.is_expanding = true;
                    effects
                        .outputs
                        .push(RuleOutput::Expand(Box::new(expansion)));
                    return Duration::ZERO;
                }

                let was_incomplete = std::mem::replace(&mut self.was_incomplete, is_incomplete);
                let changes = self.apply(
                    &EvalContext {
                        is_incomplete,
                        was_incomplete,
                        ..*eval
                    },
                    &observation,
                );
                effects.add_changes(rule.scope(), changes);
            }
        }
        let samples = EVALUATION_SAMPLES_MAX - budget.samples_left();
        PAUSE * (samples / SAMPLES_PER_PAUSE + self.excess as usize / EXCESS_PER_PAUSE) as u32
    }

    /// Returns whether the buffer has to be used in place of the store. That is so if series about this node should be
    /// read from the store, because they do not fit in the buffer, but the last query failed or was incomplete.
    fn stands_in_for_store(&self, round: &Round<'_>) -> bool {
        self.query_error.is_some() && {
            let groups = self.groups.select(Progress::is_from_store);
            groups
                .iter()
                .any(|group| group.instance == round.snapshot.name)
        }
    }

    /// Returns a gap for each series group that is already evaluated from the buffer, although its takeover has not yet
    /// read all of the group's history. The rule's windows at `time` may lack samples of such a group, unless they begin
    /// after this node's first poll of it.
    fn gaps_of_unread_groups(&self, time: Timestamp) -> Vec<Gap> {
        if !self
            .live
            .as_ref()
            .is_some_and(LiveSeries::has_stored_windows)
        {
            return Vec::new();
        }
        let filled_after = self.rule.window().saturating_add(self.rule.interval());
        let is_filling = |since: Timestamp| time.since(since) < filled_after;
        let unread = self.groups.select(|progress| {
            !progress.by_query() && progress.taking_since().is_some_and(is_filling)
        });
        let gap = |group: &SeriesGroup| {
            let job = group.job.as_deref().unwrap_or_default();
            Gap::in_windows(&group.instance, &group.instance, job)
        };
        unread.iter().map(gap).collect()
    }

    fn forget_idle_groups(&mut self) {
        let mut idle = self.groups.select(Progress::is_idle);
        if idle.is_empty() {
            return;
        }
        let with_samples = self
            .live
            .iter()
            .flat_map(LiveSeries::series)
            .map(|series| series_group_of(&self.rule, series));
        for group in with_samples.chain(
            self.tracker
                .labels()
                .map(|(labels, _)| self.rule.series_group_of(labels)),
        ) {
            idle.remove(&group);
        }
        self.groups.remove(&idle);
    }

    /// Returns whether the buffer has dropped series for lack of memory within the last [`OVERFLOW_LINGER`]. After a
    /// new drop, also marks the rule's windows as incomplete for one window length.
    fn has_overflowed(&mut self, now: Instant) -> bool {
        let dropped = self.live.as_ref().map_or(0, LiveSeries::dropped);
        if dropped > self.overflow.map_or(0, |(known, _)| known) {
            self.overflow = Some((dropped, now));
            self.unread_until = Some(now + self.rule.window()).filter(|until| *until > now);
        }
        self.overflow
            .is_some_and(|(_, time)| now - time < OVERFLOW_LINGER)
    }

    /// Evaluates the rule over the cluster table, and notes if it need not be evaluated again until a member changes.
    fn observe_members(
        &mut self,
        round: &Round<'_>,
        time: Timestamp,
        budget: &RuleBudget,
    ) -> Result<Observation, Error> {
        let (observation, has_read_time) = self.read_table(round, time, budget)?;
        let rule = &self.rule;
        let follows_time =
            has_read_time || !rule.window().is_zero() || rule.when().query.reads_clock();
        if observation.when.matches.is_empty() && !follows_time && !rule.is_recording() {
            self.schedule.quiet_while = round.snapshot.members_digest();
        }
        Ok(observation)
    }

    /// Returns the rule's results, and whether it has read a series that can change with time alone.
    fn read_table(
        &self,
        round: &Round<'_>,
        time: Timestamp,
        budget: &RuleBudget,
    ) -> Result<(Observation, bool), Error> {
        let snapshot = round.snapshot;
        let is_active = self.tracker.is_active();
        if self.rule.is_about_probes() {
            let alerting = self
                .tracker
                .labels()
                .filter_map(|(labels, _)| labels.get(PROBE_LABEL))
                .collect();
            let storage = SharedFailures { snapshot, alerting };
            let observation = Observation::of(&self.rule, time, [&storage; 2], budget, is_active)?;
            return Ok((observation, !storage.is_empty()));
        }

        let by_name = snapshot.members_by_name();
        let is_lost = |name: &str| by_name.get(name).is_some_and(|node| !node.state.is_live());
        let mut nodes: Vec<_> = by_name.values().copied().collect();
        if self.is_table_part && !is_active {
            nodes.retain(|node| is_lost(node.record.name.as_str()));
        }
        let storage = MemberSeries {
            nodes,
            host_targets: round.site.host_targets.clone(),
            elapsed: snapshot.now - snapshot.table.taken,
            has_read_time: Cell::new(false),
        };

        let mut observation = Observation::of(&self.rule, time, [&storage; 2], budget, is_active)?;
        if self.is_table_part {
            observation
                .when
                .matches
                .retain(|element| element.labels.get(INSTANCE).is_some_and(is_lost));
        }
        Ok((observation, storage.has_read_time.get()))
    }
}

#[cfg(test)]
mod tests;
