//! The evaluation of a rule by queries over the cluster's history.

pub(crate) mod checkpoint;
pub mod earlier;
pub mod episode_id;
pub mod gap_search;

use crate::cluster::snapshot::is_live;
use crate::definition::compiled::{CompiledRule, SHORT_READ_MAX, Scope};
use crate::evaluation::buffer::Window;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::{Gap, HOLD_MAX};
use crate::evaluation::observation::{Element, Observation};
use crate::evaluation::ranges::{PastResults, RangeSeries, observations};
use crate::tracking::expansion::Expanded;
use crate::tracking::tracker::Tracker;
use earlier::{EarlierResults, Evidence};
use episode_id::EpisodeId;
use gap_search::Inputs;
use peermon_api::history::HistoryGap;
use peermon_model::{Snapshot, Timestamp};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The number of past evaluations that a tracker is given one at a time. A replay has the others in
/// [`EvaluateRule::earlier`].
const STEPS_MAX: u32 = 240;
/// The most earlier steps, which is 34 days at an interval of 15 s. Beyond that, their step is a multiple of the interval.
const EARLIER_STEPS_MAX: u32 = 200_000;

/// A request to evaluate a rule by queries, because the rule needs other nodes' series or past samples.
#[derive(Clone, Debug)]
pub struct EvaluateRule {
    /// The rule to evaluate.
    pub rule: Arc<CompiledRule>,
    /// The instances for which to evaluate the rule, or `None` for all.
    pub instances: Option<BTreeSet<String>>,
    /// The timestamp for which to evaluate the rule.
    pub time: Timestamp,
    /// The times before `time` for which to evaluate the rule as well, for a replay or to make up for missed ticks.
    pub past: Option<Steps>,
    /// The steps before `past`, if the rule's timers span too many for that. The caller reads them a part at a time.
    pub earlier: Option<Steps>,
    /// In a takeover, the final part of `past`, in which a match could have left an alert that is still open. If the
    /// rule matches nothing of an instance at these steps or at `time`, the caller need not read all of `past` for it.
    pub recent: Option<Steps>,
    /// Whether the rule has alerts or a query error. If false, the caller can skip the query for `clear`, and also the
    /// query for the operand if `when` returns nothing.
    pub is_active: bool,
    /// Whether another node may have evaluated these instances until now. The result must then include the series that
    /// the rule wrote on that node.
    pub is_takeover: bool,
    /// Whether the series groups are settling after a takeover: they need queries only until this node has polled their
    /// targets.
    pub is_settling: bool,
    /// Whether the rule reads its windows from the store by queries, because they do not fit in memory.
    pub is_from_store: bool,
    /// When this node began to take over the series groups. Equal to `time` outside a takeover.
    pub taken: Timestamp,
    /// The windows whose stored samples the caller must pass to `ActiveRule::handle_window` before it evaluates the
    /// rule. They fill the rule's buffer in a takeover.
    pub windows: Vec<Window>,
    /// The names of the stopped nodes that the search for gaps can skip, because a previous query has shown that the
    /// rule lacks none of their data.
    pub nodes_without_gaps: BTreeSet<String>,
    /// The time of the last evaluation that lacked no running node's data. Equal to `time` if there was none.
    pub last_complete: Timestamp,
    /// The maximum age of the samples on which the result depends, directly or through recording rules.
    pub reach: Duration,
    /// Whether the rule selects the output of a recording rule.
    pub reads_records: bool,
    /// Whether there is a target that no running node may poll.
    pub has_unpolled: bool,
    /// Who gets the result.
    pub purpose: Purpose,
    /// The episodes that the result decides about. Empty in a request for this node's own series groups.
    pub episodes: Vec<EpisodeId>,
}

/// Why a rule is evaluated by queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To update this node's own series groups.
    Alerts,
    /// To confirm or end episodes that have lost their evaluator.
    Orphans,
    /// To find out whether the condition of provisional episodes has held. The past must include the operand.
    Review,
    /// To find out when no member was running.
    Blackout,
}

/// The result of [`EvaluateRule`].
#[derive(Clone, Debug, Default)]
pub struct RuleResult {
    /// The results of the rule's queries at [`EvaluateRule::time`].
    pub present: Observation,
    /// The results of `when` and `clear` at the steps of [`EvaluateRule::past`].
    pub past: PastResults,
    /// In a takeover, the rule's `ALERTS` series at the steps of [`EvaluateRule::past`].
    pub past_alerts: Vec<RangeSeries>,
    /// The results at [`EvaluateRule::earlier`], and in a takeover the `ALERTS` series.
    pub earlier: Option<EarlierResults>,
    /// In a takeover, the series that the previous evaluator had written for the rule at [`EvaluateRule::taken`].
    pub previous: Vec<Element>,
    /// The names of the nodes that did not answer the query for `present`.
    pub unanswered: BTreeSet<String>,
    /// The period of that query for which the history lacks samples.
    pub history_gap: Option<HistoryGap>,
    /// Whether a query for past samples failed, or a running node did not answer it.
    pub lacks_past: bool,
    /// Whether the caller skipped [`EvaluateRule::windows`], because their samples do not fit in memory.
    pub are_windows_too_large: bool,
    /// If this rule reads the output of recording rules: the names of the nodes whose data those rules lacked.
    pub missing_in_records: BTreeSet<String>,
    /// The times of the latest samples of the rule's input series, from which gaps are found. `None` unless
    /// [`EvaluateRule::input_steps`] told the caller to read them.
    pub inputs: Option<Inputs>,
    /// The expanded texts of the rule's templates that call `query` or `now`.
    pub expanded: Expanded,
}

/// The times of a range query.
#[derive(Clone, Copy, Debug)]
pub struct Steps {
    /// The time of the first step.
    pub start: Timestamp,
    /// The time between consecutive steps.
    pub step: Duration,
    /// The number of steps, which is at least 1.
    pub count: u32,
}

impl EvaluateRule {
    /// The maximum number of instances that one query lists by name. Takeovers run in batches of this size.
    pub const INSTANCES_NAMED_MAX: usize = 100;

    /// Returns a request to evaluate `rule` at `time`, without a replay. A local rule is evaluated only for
    /// `instances`. Rules of other scopes ignore that argument.
    pub fn present(
        rule: &Arc<CompiledRule>,
        instances: BTreeSet<String>,
        time: Timestamp,
    ) -> EvaluateRule {
        EvaluateRule {
            rule: Arc::clone(rule),
            instances: (rule.scope() == Scope::Local).then_some(instances),
            time: time.whole_millis(),
            past: None,
            earlier: None,
            recent: None,
            is_active: true,
            is_takeover: false,
            is_settling: false,
            is_from_store: false,
            taken: time.whole_millis(),
            windows: Vec::new(),
            nodes_without_gaps: BTreeSet::new(),
            last_complete: time.whole_millis(),
            reach: Duration::ZERO,
            reads_records: false,
            has_unpolled: false,
            purpose: Purpose::Alerts,
            episodes: Vec::new(),
        }
    }

    /// Returns a request that is only about the past of `rule` at `steps`.
    pub fn of_past(
        rule: &Arc<CompiledRule>,
        instances: BTreeSet<String>,
        steps: Steps,
        purpose: Purpose,
    ) -> EvaluateRule {
        EvaluateRule {
            past: Some(steps),
            is_active: false,
            purpose,
            ..EvaluateRule::present(rule, instances, steps.time(steps.count - 1))
        }
    }

    /// Returns whether the request reads so many samples that its queries can take seconds.
    pub fn is_long(&self) -> bool {
        self.is_from_store || self.rule.window() > SHORT_READ_MAX
    }

    /// Returns whether the rule may have alerts according to `result`. It may if `when` matches now or at a past step,
    /// if an alert may be waiting for `clear`, or if the previous evaluator has written series for the rule.
    pub fn may_have_alerts(&self, result: &RuleResult) -> bool {
        let has_results =
            !result.present.when.matches.is_empty() || !result.past.when.matches.is_empty();
        // An alert with a `clear` condition can keep firing long after `when` has stopped matching.
        let may_outlast =
            self.rule.clear().is_some() && (self.is_active || !result.past_alerts.is_empty());
        has_results || may_outlast || !result.previous.is_empty() || self.may_have_earlier_alerts()
    }

    /// Returns whether an instance can have an alert because of [`EvaluateRule::earlier`] alone.
    pub fn may_have_earlier_alerts(&self) -> bool {
        let keep = self.rule.rule().keep_firing_for.get();
        let outlasts_past = |past: Steps| keep + 2 * past.step >= self.time.since(past.start);
        self.earlier.is_some()
            && (self.rule.clear().is_some() || self.past.is_none_or(outlasts_past))
    }

    /// Returns the times at which the caller must read [`Inputs`] to find the gaps in `result`. Returns `None` if no
    /// data can be missing, or if a gap would have no effect. `now` is the wall-clock time.
    pub fn input_steps(
        &self,
        table: &Snapshot,
        now: Timestamp,
        result: &RuleResult,
    ) -> Option<Steps> {
        let names = &result.unanswered - &self.nodes_without_gaps;
        let nodes = table
            .nodes
            .iter()
            .filter(|node| names.contains(node.record.name.as_str()));
        // A series group whose windows have a gap must not switch to this node's own samples, even if it is quiet.
        let may_end_queries = self.is_settling || (self.is_takeover && self.instances.is_some());
        let gaps_matter = self.is_active
            || self.may_have_alerts(result)
            || self.rule.is_recording()
            || may_end_queries;
        // Even if gaps can affect no alert, search for them if a node that did not answer is still running. No other
        // node takes over that node's targets, so the rule must report that they go unchecked.
        if !gaps_matter && !nodes.clone().any(is_live) {
            return None;
        }
        let longest = nodes
            .chain(gap_search::lost_since(self.time, table, now))
            .filter_map(gap_search::absence)
            .chain(self.has_unpolled.then_some(HOLD_MAX))
            .max()?;
        let count = longest.div_duration_f64(Inputs::STEP) as u32 + 3;
        Some(Steps {
            start: self.time - Inputs::STEP * (count - 1),
            step: Inputs::STEP,
            count,
        })
    }
}

impl RuleResult {
    /// Returns one observation of the past results for each of `times`, with the texts of deferred templates.
    pub fn past_at(
        &self,
        rule: &CompiledRule,
        times: impl Iterator<Item = Timestamp>,
    ) -> impl Iterator<Item = Observation> {
        observations(rule, &self.past, times).map(|mut observation| {
            self.expanded.attach(&mut observation);
            observation
        })
    }

    /// Returns a tracker with the alerts that remain after [`RuleResult::earlier`], if each was firing from the start.
    pub fn resume_firing(&self, eval: &EvalContext<'_>) -> Tracker {
        let mut tracker = Tracker::default();
        if let Some(earlier) = &self.earlier {
            let mut series = earlier.all_series();
            self.expanded.attach(&mut series);
            let always = || earlier.steps_from(Timestamp(0));
            earlier.resume(eval, &mut tracker, series, |_, _| Evidence {
                counted: always(),
                possible: always(),
                firing: always(),
            });
        }
        tracker
    }

    /// Fills in the time, the template texts and the gaps of [`RuleResult::present`].
    pub fn complete(&mut self, eval: &EvalContext<'_>, request: &EvaluateRule) {
        self.present.time = request.time;
        self.expanded.attach(&mut self.present);
        if let Some(inputs) = &self.inputs {
            self.present.gaps = gap_search::find(eval, request, &self.unanswered, inputs);
        }
        self.present
            .gaps
            .extend(self.history_gap.map(|_| Gap::in_history()));
    }
}

impl Steps {
    /// Returns the ticks of `rule` strictly between `after` and `before`, or `None` if there are none. If there would
    /// be over `STEPS_MAX` ticks, the step is a multiple of the rule's interval.
    pub fn between(rule: &CompiledRule, after: Timestamp, before: Timestamp) -> Option<Steps> {
        Steps::at_most(STEPS_MAX, rule, after..before)
    }

    /// Returns the ticks of `rule` after `after` and before the end of `last`, for [`EvaluateRule::earlier`] and for
    /// [`EvaluateRule::past`]. The latter has at least those within `last`.
    pub fn of_replay(
        rule: &CompiledRule,
        after: Timestamp,
        last: Range<Timestamp>,
    ) -> (Option<Steps>, Option<Steps>) {
        let boundary = last.start.min(last.end - rule.interval() * STEPS_MAX);
        let boundary = round_down(boundary, rule.interval());
        let earlier = after..boundary + Duration::from_millis(1);
        (
            Steps::at_most(EARLIER_STEPS_MAX, rule, earlier),
            Steps::at_most(u32::MAX, rule, after.max(boundary)..last.end),
        )
    }

    /// Returns the ticks strictly within `period`, or so many apart that there are at most `count_max`.
    fn at_most(count_max: u32, rule: &CompiledRule, period: Range<Timestamp>) -> Option<Steps> {
        let (after, before) = (period.start.max(Timestamp(0)), period.end);
        let step = rule.interval()
            * (before.since(after).div_duration_f64(rule.interval()) as u32 / count_max + 1);
        let start = round_down(after, step) + step;
        let count = before.since(start).div_duration_f64(step).ceil() as u32;
        (count > 0).then_some(Steps { start, step, count })
    }

    /// Returns steps of whole seconds from `start` up to `end`, as fine as `STEPS_MAX` allows.
    pub fn covering(start: Timestamp, end: Timestamp) -> Steps {
        let span = end.since(start);
        let step = Duration::from_secs(span.as_secs() / u64::from(STEPS_MAX) + 1);
        Steps {
            start: start.whole_millis(),
            step,
            count: span.div_duration_f64(step) as u32 + 1,
        }
    }

    /// Returns the time of each step, in ascending order.
    pub fn times(self) -> impl Iterator<Item = Timestamp> {
        (0..self.count).map(move |index| self.time(index))
    }

    /// Returns the steps with these `indices`, of which there must be one.
    #[must_use]
    pub fn part(self, indices: Range<u32>) -> Steps {
        Steps {
            start: self.time(indices.start),
            step: self.step,
            count: indices.end - indices.start,
        }
    }

    fn time(self, index: u32) -> Timestamp {
        self.start + self.step * index
    }

    /// Returns the index of the first step at or after `time`, or the count if there is none.
    fn index_from(self, time: Timestamp) -> u32 {
        let elapsed = time.since(self.start).as_micros();
        let index = elapsed.div_ceil(self.step.as_micros());
        index.min(self.count.into()) as u32
    }
}

/// Returns the last multiple of `step` up to `time`.
pub(crate) fn round_down(time: Timestamp, step: Duration) -> Timestamp {
    let millis = time.as_millis();
    Timestamp::from_millis(millis - millis.rem_euclid(step.as_millis() as i64))
}
