//! The series groups for which this node evaluates one rule.
//!
//! A node takes a series group over when the group is assigned to the node, or when the group's first series appears on
//! the node's bus. The procedure is the same after a start, a join or another node's failure. The node reads the
//! group's history, and evaluates the rule by queries until its own samples give the same result as the queries.
//!
//! This *takeover* asks the previous evaluator for no state, because that node may be dead. The state of
//! an alert follows from its rule and the samples, and history already replicates the samples.
//!
//! # Invariants
//!
//! - An alert's ID does not depend on its evaluator, so the next evaluator continues the same alert.
//! - A node that loses a series group forgets its alerts, and does not end them.
//! - A series group is evaluated by queries for as long as another node records series that the rule selects, or its
//!   windows do not fit in memory.
//! - A series group whose inputs were incomplete is replayed once they are complete again, by a new takeover.
//!
//! `dev/docs/alert-state.md` lists the steps.

use super::progress::{Completeness, Progress};
use super::sharing::{Overlap, Sharing};
use crate::definition::compiled::series_group::SeriesGroup;
use crate::definition::compiled::{CompiledRule, Scope};
use crate::evaluation::buffer::Buffered;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::HOLD_MAX;
use crate::query::{EvaluateRule, Steps};
use peermon_model::names::JOB;
use peermon_model::{Point, Principal, SeriesId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct SeriesGroups {
    all: BTreeMap<SeriesGroup, Progress>,
    /// The series groups whose target this node polls, but whose selected series are only on another node, such as the
    /// former poller. This node takes such a group over once the other node stops recording it.
    left_to_others: BTreeSet<SeriesGroup>,
    /// For each series group, the jobs that have moved to this node but have not been polled yet.
    awaited: BTreeMap<SeriesGroup, BTreeSet<String>>,
    /// The series on the bus that the rule selects, and the `source.up` series of the relevant targets.
    live: BTreeSet<SeriesId>,
    /// How often `live` has been cleared.
    generation: u32,
    /// The value of [`Sharing::version`] at the last [`SeriesGroups::review`], or `None` if the series groups have
    /// changed since that call.
    reviewed: Option<u64>,
    is_querying: bool,
    /// Whether any series group needs a query, now or later.
    has_work: bool,
    buffered: Buffered,
}

/// Which kinds of query (takeover or scheduled evaluation) a rule may start in the current step.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    /// The time of the last scheduled evaluation that is due.
    pub(crate) tick: Timestamp,
    pub(crate) takeover: TakeoverTurn,
    /// Whether the rule must skip scheduled queries in this step, because it has been slowed down for their cost.
    pub(crate) is_resting: bool,
}

/// When a takeover may begin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TakeoverTurn {
    Later,
    Now,
    /// The takeover may begin now. It evaluates the rule for the current tick, and so replaces that tick's query.
    AsScheduled,
}

/// The result of [`SeriesGroups::review`].
#[derive(Default)]
pub(crate) struct Review {
    /// The series groups that another node now evaluates.
    pub(crate) released: BTreeSet<SeriesGroup>,
    /// The series groups that this node still evaluates, but in which another node has begun to record series. The
    /// caller must drop those of their buffered series that have left this node's bus, because the buffer will get no
    /// new samples of them.
    pub(crate) outdated: BTreeSet<SeriesGroup>,
}

impl SeriesGroups {
    /// Updates the series count and jobs of a series group if `point`, a sample or an end marker, begins or ends its
    /// series. Returns whether it does. `is_selected` is true if `rule` selects the series, and false if the series is
    /// only the `source.up` of a relevant target. `can_move` returns whether another node can take the group over.
    pub(crate) fn push(
        &mut self,
        rule: &CompiledRule,
        point: &Point,
        is_selected: bool,
        can_move: impl FnOnce() -> bool,
    ) -> bool {
        let series = &point.series;
        if !point.is_end() && !self.live.insert(series.id) {
            return false;
        }
        let has_ended = point.is_end() && self.live.remove(&series.id);
        let job = series.key.label(JOB);
        let can_move = can_move();
        let group = rule.series_group(&series.key.target, job);
        self.left_to_others.remove(&group);
        let was_awaited = self.stop_awaiting(&group, job);
        let progress = self.all.entry(group).or_default();
        if was_awaited {
            progress.news.first_poll = Some(point.time);
        }
        progress.series = progress.series + usize::from(is_selected && !point.is_end())
            - usize::from(is_selected && has_ended);
        progress.has_other_producer |= is_selected && !series.is_built_in();

        // A "moved" end marker normally means that another node now polls the target. The exception is a series whose
        // producer supplies the timestamps (`has_own_time`): it gets that marker whatever ended it.
        if point.is_moved() && can_move && !series.has_own_time {
            progress.news.has_left = true;
            progress.news.is_new |= is_selected;
            progress.jobs.remove(job);
        } else if !has_ended {
            progress.news.has_left = false;
            progress.news.is_new |= progress.jobs.insert(job.into());
            progress.can_move |= can_move;
            progress.producer = series.producer.as_ref().map(Principal::owner);
        }
        self.reviewed = None;
        true
    }

    /// Starts or repeats the takeover of `group`, without waiting for a sample. If `can_move` is set, also marks the
    /// group as one that another node can take over.
    pub(crate) fn take(&mut self, group: SeriesGroup, can_move: bool) {
        let progress = self.all.entry(group).or_default();
        progress.news.is_new = true;
        progress.can_move |= can_move;
        self.reviewed = None;
    }

    /// Notes that the query in progress, `request`, lacks inputs of its series groups.
    pub(crate) fn note_incomplete(&mut self, request: &EvaluateRule) {
        for progress in self.all.values_mut().filter(|one| one.is_in_query) {
            progress.incomplete_since.get_or_insert(request.time);
        }
    }

    /// Notes that the query in progress, `request`, has all inputs of its series groups. Those that lacked inputs before
    /// are replayed, unless that query is their replay.
    pub(crate) fn note_complete(&mut self, request: &EvaluateRule) {
        if request.is_takeover {
            for progress in self.all.values_mut().filter(|one| one.is_in_query) {
                progress.incomplete_since = None;
            }
        }
        self.replay(&request.rule, |progress| {
            progress.is_in_query && progress.incomplete_since.is_some()
        });
    }

    /// Notes that this node has left a minority. The groups whose queries still lack inputs wait for a complete result,
    /// because an earlier replay could confirm a held alert without seeing that it had ended.
    pub(crate) fn note_reunion(&mut self, rule: &CompiledRule) {
        self.replay(rule, |progress| {
            !progress.by_query() || progress.incomplete_since.is_none()
        });
    }

    /// Replays the series groups that have their inputs again (`has_recovered`), by repeating their takeover.
    ///
    /// Alerts may have begun or ended without this node. For example, it evaluates a rule with `for: 1h`, and is unplugged
    /// for two hours. On its return, it must neither show as pending an alert that has long been firing, nor take a new
    /// match as the continuation of an alert that has ended.
    fn replay(&mut self, rule: &CompiledRule, has_recovered: impl Fn(&Progress) -> bool) {
        for (group, progress) in self.all.iter_mut().filter(|(_, one)| has_recovered(one)) {
            let incomplete_since = progress.incomplete_since.take();
            if progress.depends_on_past(rule) {
                tracing::debug!(
                    rule = rule.name(),
                    ?group,
                    ?incomplete_since,
                    "replaying a series group, because its inputs are complete again"
                );
                progress.news.is_new = true;
                self.reviewed = None;
            }
        }
    }

    /// Sets whether this node expects to begin polling `job` of `group`. If `is_awaited`, starts a takeover of the
    /// group. If not, and the job's first poll was still awaited, marks the group as having moved to another node.
    pub(crate) fn set_awaited(&mut self, group: SeriesGroup, job: &str, is_awaited: bool) {
        if is_awaited {
            let progress = self.all.entry(group.clone()).or_default();
            if progress.jobs.insert(job.into()) {
                progress.news.has_left = false;
                self.awaited
                    .entry(group.clone())
                    .or_default()
                    .insert(job.into());
                self.take(group, true);
            }
        } else if self.stop_awaiting(&group, job) {
            self.left_to_others.remove(&group);
            if let Some(progress) = self.all.get_mut(&group) {
                progress.jobs.remove(job);
            }
            self.leave(&group);
        }
    }

    /// Stops waiting for the first poll of `job`. Returns whether that poll was still awaited.
    fn stop_awaiting(&mut self, group: &SeriesGroup, job: &str) -> bool {
        let Some(jobs) = self.awaited.get_mut(group) else {
            return false;
        };
        let was_awaited = jobs.remove(job);
        if jobs.is_empty() {
            self.awaited.remove(group);
        }
        was_awaited
    }

    /// Sets which series the rule keeps in memory. Returns whether the setting has changed.
    pub(crate) fn set_buffered(&mut self, buffered: Buffered) -> bool {
        let has_changed = std::mem::replace(&mut self.buffered, buffered) != buffered;
        if has_changed {
            self.reviewed = None;
        }
        has_changed
    }

    /// Makes the next [`SeriesGroups::review`] treat every series group as new, and so restart the takeovers that read
    /// the groups' history.
    pub(crate) fn take_all(&mut self) {
        self.all
            .values_mut()
            .for_each(|progress| progress.news.is_new = true);
        self.reviewed = None;
    }

    pub(crate) fn leave(&mut self, group: &SeriesGroup) {
        if let Some(progress) = self.all.get_mut(group) {
            progress.news.has_left = true;
            self.reviewed = None;
        }
    }

    /// Forgets which series are on the bus, so that each counts as new at its next sample.
    pub(crate) fn forget_series(&mut self) {
        self.live.clear();
        self.generation = self.generation.wrapping_add(1);
        self.left_to_others.clear();
        self.all
            .values_mut()
            .for_each(|progress| progress.series = 0);
    }

    /// Returns a number that changes when all series are forgotten. Until then, [`SeriesGroups::push`] needs only the
    /// first sample of a series and its end marker.
    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    pub(crate) fn get(&self, group: &SeriesGroup) -> Option<&Progress> {
        self.all.get(group)
    }

    /// Returns whether the series groups or their series have changed since the last [`SeriesGroups::review`].
    pub(crate) fn has_changed(&self) -> bool {
        self.reviewed.is_none()
    }

    /// Returns whether a series group may need a query. If false, [`SeriesGroups::poll_query`] would return `None`.
    pub(crate) fn has_work(&self) -> bool {
        self.has_work
    }

    /// Counts the selected series on the bus whose instance is not `name`.
    pub(crate) fn series_besides(&self, name: &str) -> usize {
        let others = self.all.iter().filter(|(group, _)| group.instance != name);
        others.map(|(_, progress)| progress.series).sum()
    }

    pub(crate) fn is_live(&self, series: SeriesId) -> bool {
        self.live.contains(&series)
    }

    pub(crate) fn select(&self, is_wanted: impl Fn(&Progress) -> bool) -> BTreeSet<SeriesGroup> {
        let wanted = self.all.iter().filter(|(_, progress)| is_wanted(progress));
        wanted.map(|(group, _)| group.clone()).collect()
    }

    pub(crate) fn remove(&mut self, groups: &BTreeSet<SeriesGroup>) {
        self.all.retain(|group, _| !groups.contains(group));
    }

    /// Decides for each series group whether to use this node's samples, use queries, or release the group to another
    /// node. Does nothing unless series have changed here or on other nodes.
    pub(crate) fn review(&mut self, eval: &EvalContext<'_>, sharing: &mut Sharing) -> Review {
        let mut review = Review::default();
        if self.reviewed == Some(sharing.version()) {
            return review;
        }

        let is_free =
            |group: &SeriesGroup| sharing.overlap(eval, group, false) == Overlap::Exclusive;
        for group in Vec::from_iter(self.left_to_others.extract_if(.., is_free)) {
            self.take(group, true);
        }
        self.reviewed = Some(sharing.version());

        for (group, progress) in &mut self.all {
            let is_local = eval.rule.scope() == Scope::Local;
            let was_shared = progress.is_shared();
            let overlap = match is_local {
                true => sharing.overlap(eval, group, progress.can_move && progress.has_series()),
                false => Overlap::Shared,
            };
            let is_own = group.instance == eval.snapshot.name && !progress.can_move;
            let has_left = progress.news.has_left;
            progress.review(eval, overlap, self.buffered, is_own);

            let is_recorded_elsewhere = progress.is_shared() && is_local && !is_own;
            let has_nothing = !progress.has_series() && !self.awaited.contains_key(group);
            let has_lost_series = has_left || (progress.is_shared() && !was_shared);
            if has_nothing && (has_left || is_recorded_elsewhere) {
                tracing::debug!(
                    rule = eval.rule.name(),
                    ?group,
                    has_left,
                    ?overlap,
                    "releasing a series group to another evaluator"
                );
                review.released.insert(group.clone());
                let is_polled = !has_left && progress.can_move && !progress.jobs.is_empty();
                self.left_to_others.extend(is_polled.then(|| group.clone()));
            } else if has_lost_series && progress.by_query() && !is_own {
                review.outdated.insert(group.clone());
            }
        }
        self.remove(&review.released);
        self.has_work = true;
        review
    }

    /// Returns the rule's next query, if one is due and none is in progress. If both a takeover and a scheduled
    /// evaluation are due, the takeover has priority.
    pub(crate) fn poll_query(
        &mut self,
        eval: &EvalContext<'_>,
        rule: &Arc<CompiledRule>,
        turn: Turn,
    ) -> Option<EvaluateRule> {
        let tick = turn.tick;
        self.has_work = self.has_work
            && self
                .all
                .values()
                .any(|progress| progress.by_query() || progress.is_taking());
        if self.is_querying || !self.has_work {
            return None;
        }

        let now = eval.snapshot.wall.whole_millis();

        let is_takeover = self
            .all
            .values()
            .any(|progress| progress.is_takeover_due(now));
        let must_wait = if is_takeover {
            turn.takeover == TakeoverTurn::Later
        } else {
            turn.is_resting
        };
        if must_wait {
            return None;
        }
        let is_due = |progress: &Progress| match is_takeover {
            true => progress.is_takeover_due(now),
            false => progress.is_query_due(tick),
        };
        let mut due = Vec::from_iter(self.all.iter_mut().filter(|(_, progress)| is_due(progress)));
        if is_takeover {
            due.truncate(EvaluateRule::INSTANCES_NAMED_MAX);
        }
        let evaluated = due
            .iter()
            .map(|(_, progress)| {
                if progress.by_query() {
                    progress.evaluated
                } else {
                    now
                }
            })
            .min()?;
        let is_scheduled = if is_takeover {
            turn.takeover == TakeoverTurn::AsScheduled && evaluated < tick
        } else {
            due.iter()
                .all(|(_, progress)| progress.asked.is_some() && progress.evaluated < tick)
        };
        let time = if is_scheduled { tick } else { now };
        for (_, progress) in &mut due {
            progress.is_in_query = true;
            progress.asked = Some(tick);
        }
        self.is_querying = true;

        Some(request(
            eval,
            rule,
            &due,
            is_takeover,
            evaluated.max(now - HOLD_MAX)..time,
        ))
    }

    /// Updates the series groups that were part of the query `request`, which has ended. If it was a recent takeover
    /// and `completeness` shows that it lacked data, schedules a retry. `is_settled` returns whether a group can switch
    /// from queries to this node's own samples.
    pub(crate) fn finish_query(
        &mut self,
        request: &EvaluateRule,
        now: Timestamp,
        completeness: Completeness,
        is_settled: impl Fn(&SeriesGroup, &Progress) -> bool,
    ) {
        debug_assert!(self.is_querying, "a rule has one query at a time");
        self.is_querying = false;
        let queried = self.all.iter_mut().filter(|(_, one)| one.is_in_query);
        for (group, progress) in queried {
            progress.is_in_query = false;
            let is_settled = !self.awaited.contains_key(group) && is_settled(group, progress);
            progress.choose_source_after_query(&request.rule, now, is_settled);
            // The result was not applied to a group that is about to be replayed.
            if completeness != Completeness::Failed && !progress.news.is_new {
                progress.evaluated = request.time;
            }
            if request.is_takeover {
                progress.finish_takeover(&request.rule, group, now, completeness);
            }
        }
    }
}

/// Returns the request that evaluates the `due` series groups at the end of `period`, and at the ticks within `period`.
/// If `is_takeover` is set, the request can also cover ticks before `period`, to replay the state of the alerts.
fn request(
    eval: &EvalContext<'_>,
    rule: &Arc<CompiledRule>,
    due: &[(&SeriesGroup, &mut Progress)],
    is_takeover: bool,
    period: Range<Timestamp>,
) -> EvaluateRule {
    let all = || due.iter().map(|(_, progress)| progress);
    let instances = due.iter().map(|(group, _)| group.instance.clone());
    let mut request = EvaluateRule {
        is_takeover,
        is_from_store: all().any(|progress| progress.is_from_store()),
        past: Steps::between(rule, period.start, period.end).filter(|_| !rule.is_recording()),
        has_unpolled: !eval.placement.unpolled.is_empty(),
        ..EvaluateRule::present(rule, instances.collect(), period.end)
    };
    if !is_takeover {
        request.is_settling = !request.is_from_store
            && all().any(|progress| !progress.is_shared() && progress.can_move);
        return request;
    }

    // To restore a timer such as `for`, replay its duration plus two intervals, so that the replay includes the
    // evaluation that started the timer. The margin matters without timers too: if the previous poller's last sample
    // raised an alert, the replay finds that start, so the alert is not mistaken for a new episode.
    let start = period.start - 2 * rule.interval();
    let with_margin = |timer: Duration| match rule.is_recording() {
        true => (None, None),
        false => Steps::of_replay(rule, start - timer, start..period.end),
    };
    let keep = rule.rule().keep_firing_for.get();
    request.recent = if keep.is_zero() {
        request.past
    } else {
        with_margin(keep).1
    };
    if rule.memory().is_some() || all().any(|progress| progress.by_query() && progress.can_move) {
        (request.earlier, request.past) = with_margin(rule.memory().unwrap_or_default());
    }
    let waiting = all().filter(|progress| progress.is_waiting());
    request.taken = waiting
        .filter_map(|progress| progress.taken())
        .fold(period.end, Timestamp::min);
    tracing::debug!(rule = rule.name(), instances = ?request.instances, past = ?request.past, "taking over series groups, by reading their past");
    request
}

#[cfg(test)]
mod tests;
