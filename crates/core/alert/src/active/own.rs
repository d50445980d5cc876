//! Evaluates a rule over the node's own samples, or over the cluster table.

use super::budget::RuleBudget;
use super::{ActiveRule, EVALUATION_SAMPLES_MAX, Effects, Round, target_of};
use crate::circumstances::Circumstances;
use crate::expansion::Expansion;
use crate::gaps::Gap;
use crate::live::LiveSeries;
use crate::members::MemberSeries;
use crate::moment::Moment;
use crate::observation::Observation;
use crate::probes::{PROBE_LABEL, SharedFailures};
use crate::protocol::Output;
use crate::rule::{IDLE_INTERVAL_MAX, Scope};
use crate::targets::{Coverage, Progress};
use peermon_model::names::{INSTANCE, NO_INSTANCE};
use peermon_model::{Instant, Timestamp};
use peermon_promql::Error;
use std::time::Duration;

/// A refused series is refused again with its next sample, which normally comes within this time.
const OVERFLOW_LINGER: Duration = Duration::from_mins(2);

const INCOMPLETE: &str = "it selects more series than fit in its memory, so its result is \
                          incomplete and resolves no alerts; select fewer series";

/// The time between updates of the alerts' timers, which bounds their cost while samples arrive fast.
const TIMER_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between evaluations without new data, which only windows and `time()` need. A longer
/// window changes more slowly.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// A rule pauses for this long per [`SAMPLES_PER_PAUSE`] that it read, which bounds its CPU use.
const PAUSE: Duration = Duration::from_millis(100);
const SAMPLES_PER_PAUSE: usize = 200_000;
/// The same for results that had no room as alerts, which are sorted again each time.
const EXCESS_PER_PAUSE: usize = 250;

impl ActiveRule {
    /// Evaluates the rule over the node's own samples or the table, or else advances its timers.
    pub(super) fn evaluate_if_due(
        &mut self,
        round: &Round<'_>,
        circumstances: &Circumstances<'_>,
        effects: &mut Effects,
    ) {
        let Moment { now, wall, .. } = *round.moment;
        let rule = circumstances.rule;
        let schedule = &mut self.schedule;
        let has_ticks =
            rule.is_recording() || (rule.scope() == Scope::Local && rule.rule().interval.is_some());
        let tick = round.tick(rule);
        let is_new_tick = schedule.tick != Some(tick);
        let is_due = now >= schedule.due && (is_new_tick || !has_ticks);
        let has_news = schedule.has_new_data && now >= schedule.earliest && !rule.is_recording();
        let is_between_ticks = has_ticks && schedule.last == Some(tick);
        // A sample that has not been evaluated may be a recovery.
        let is_collecting = (1..schedule.samples_awaited).contains(&schedule.samples);
        let are_timers_due = now >= schedule.timers_due
            && !is_between_ticks
            && !is_collecting
            && self.error.is_none()
            && !self.tracker.is_empty();
        if schedule.is_expanding || (!is_due && !has_news && !are_timers_due) {
            return;
        }
        schedule.timers_due = now + TIMER_INTERVAL;
        let time = if has_ticks && !has_news && schedule.last.is_some_and(|last| last < tick) {
            tick
        } else {
            wall
        };

        // While queries fail, the node's own instance stays, because its alerts must not depend on a disk.
        let mut queried = self.targets.select(|progress| progress.by_query);
        queried.retain(|target| self.query_error.is_none() || target.instance != round.moment.name);
        let circumstances = Circumstances {
            coverage: &Coverage::Except(queried),
            ..*circumstances
        };
        if !is_due && !has_news {
            return effects.add_changes(rule.scope(), self.tracker.advance(&circumstances));
        }

        // The queries of templates run once in an interval, however often samples arrive.
        let query_pause = rule.interval() * u32::from(self.schedule.expanded.is_some());
        let pause = self.evaluate(round, &circumstances, time, effects);
        if self.schedule.is_expanding {
            return;
        }
        self.schedule.samples = 0;
        self.schedule.samples_awaited = self.targets.series_besides(round.moment.name);
        let mut idle = (rule.window() / 60).clamp(IDLE_INTERVAL_MIN, IDLE_INTERVAL_MAX);
        if self.schedule.samples_awaited > 0 {
            idle = idle.min(rule.interval());
        }
        self.schedule.last = Some(time);
        self.schedule.tick = Some(tick);
        self.schedule.has_new_data = false;
        self.schedule.earliest = now + pause.max(rule.data_pause()).max(query_pause);
        self.schedule.due = now
            + if has_ticks {
                pause
            } else {
                pause.max(idle).max(query_pause)
            };
        self.forget_idle_targets();
    }

    /// Returns the pause that the work has earned. An error is neither a fault nor a recovery, so it
    /// leaves the alerts as they are.
    fn evaluate(
        &mut self,
        round: &Round<'_>,
        circumstances: &Circumstances<'_>,
        time: Timestamp,
        effects: &mut Effects,
    ) -> Duration {
        let rule = circumstances.rule;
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
        // The ledger has just taken memory away. Queries take over in the next step.
        if self.live.as_ref().map(LiveSeries::buffered) != buffered {
            return Duration::ZERO;
        }
        let has_overflowed = self.has_overflowed(round.moment.now);
        self.error = has_overflowed.then(|| INCOMPLETE.into());
        let is_incomplete = has_overflowed || self.stands_in_for_store(round);

        let lacks_past = self.lacks_past(round.moment.now);
        if let Ok(observation) = &mut result {
            observation.gaps = round.gaps_in_records(rule);
            observation
                .gaps
                .extend(lacks_past.then(|| Gap::in_windows(round.moment.name, NO_INSTANCE)));
            observation.gaps.extend(self.gaps_of_unread_targets());
        }
        let expanded = self.schedule.expanded.take();
        match result {
            Err(error) => self.error = Some(error.to_string()),
            Ok(_) if is_incomplete && rule.is_recording() => {}
            Ok(observation) if rule.is_recording() => {
                let mut recording = self.recording(circumstances, observation);
                if lacks_past {
                    recording.missing = Some([round.moment.name.into()].into());
                }
                effects.outputs.push(Output::Publish(recording));
            }
            // The series that fit must still alert, so that a flood cannot hide a fault.
            Ok(mut observation) => {
                let holds = &mut observation.when.holds;
                if let Some(expanded) = expanded {
                    observation.postponed = holds
                        .extract_if(.., |element| expanded.is_older_than(element))
                        .collect();
                    expanded.attach(&mut observation);
                } else if let Some(expansion) = Expansion::new(
                    circumstances,
                    &self.rule,
                    &self.tracker,
                    time,
                    &mut holds.iter().cloned(),
                ) {
                    self.schedule.is_expanding = true;
                    effects.outputs.push(Output::Expand(Box::new(expansion)));
                    return Duration::ZERO;
                }

                let was_incomplete = std::mem::replace(&mut self.was_incomplete, is_incomplete);
                let changes = self.apply(
                    &Circumstances {
                        is_incomplete,
                        was_incomplete,
                        ..*circumstances
                    },
                    &observation,
                );
                effects.add_changes(rule.scope(), changes);
            }
        }
        let samples = EVALUATION_SAMPLES_MAX - budget.samples_left();
        PAUSE * (samples / SAMPLES_PER_PAUSE + self.excess as usize / EXCESS_PER_PAUSE) as u32
    }

    /// Returns whether queries fail, so that the buffer must do for series of this node that it does not have.
    fn stands_in_for_store(&self, round: &Round<'_>) -> bool {
        self.query_error.is_some() && {
            let targets = self.targets.select(|progress| progress.is_from_store);
            targets
                .iter()
                .any(|target| target.instance == round.moment.name)
        }
    }

    /// Returns a gap for each target that is evaluated from this node's samples, although its past could not be read.
    fn gaps_of_unread_targets(&self) -> Vec<Gap> {
        if !self
            .live
            .as_ref()
            .is_some_and(LiveSeries::has_stored_windows)
        {
            return Vec::new();
        }
        let unread = self
            .targets
            .select(|progress| progress.is_taking() && !progress.by_query);
        unread
            .iter()
            .map(|target| Gap::in_windows(&target.instance, &target.instance))
            .collect()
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
            self.unread_until = Some(now + self.rule.window()).filter(|until| *until > now);
        }
        self.overflow
            .is_some_and(|(_, time)| now - time < OVERFLOW_LINGER)
    }

    fn observe_members(
        &self,
        round: &Round<'_>,
        time: Timestamp,
        budget: &RuleBudget,
    ) -> Result<Observation, Error> {
        let moment = round.moment;
        let is_active = self.tracker.is_active();
        if self.rule.is_about_probes() {
            let alerting = self
                .tracker
                .labels()
                .filter_map(|(labels, _)| labels.get(PROBE_LABEL))
                .collect();
            let storage = SharedFailures { moment, alerting };
            return Observation::of(&self.rule, time, [&storage; 2], budget, is_active);
        }

        let by_name = moment.members_by_name();
        let is_lost = |name: &str| by_name.get(name).is_some_and(|node| !node.state.is_live());
        let mut nodes: Vec<_> = by_name.values().copied().collect();
        if self.is_table_part && !is_active {
            nodes.retain(|node| is_lost(node.record.name.as_str()));
        }
        let storage = MemberSeries {
            nodes,
            host_targets: round.site.host_targets.clone(),
            elapsed: moment.now - moment.table.taken,
        };

        let mut observation = Observation::of(&self.rule, time, [&storage; 2], budget, is_active)?;
        if self.is_table_part {
            observation
                .when
                .holds
                .retain(|element| element.labels.get(INSTANCE).is_some_and(is_lost));
        }
        Ok(observation)
    }
}
