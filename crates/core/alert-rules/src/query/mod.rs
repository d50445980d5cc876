//! The evaluation of a rule by queries over the cluster's history.

pub(crate) mod checkpoint;
pub mod episode_id;
pub mod gap_search;

use crate::cluster::snapshot::is_live;
use crate::definition::compiled::{CompiledRule, SHORT_READ_MAX, Scope};
use crate::evaluation::buffer::Window;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::HOLD_MAX;
use crate::evaluation::observation::{Element, Observation};
use crate::evaluation::ranges::{PastResults, observations};
use crate::tracking::expansion::Expanded;
use episode_id::EpisodeId;
use gap_search::Inputs;
use peermon_api::query::ResultSeries;
use peermon_model::{Snapshot, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The evaluations of one replay. A longer past is replayed in multiples of the rule's interval.
const STEPS_MAX: u32 = 240;

/// A rule that needs the series of other nodes, or its past.
#[derive(Clone, Debug)]
pub struct EvaluateRule {
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// The instances that are needed, or `None` for all.
    pub instances: Option<BTreeSet<String>>,
    /// The time of the evaluation.
    pub time: Timestamp,
    /// The earlier evaluations to replay.
    pub past: Option<Steps>,
    /// In a takeover, the last of them. An instance without a result at these steps or at present has no state to replay.
    pub recent: Option<Steps>,
    /// Whether it has alerts or an error. If not, `clear` is not needed, and nor is the operand of an empty result.
    pub is_active: bool,
    /// Whether another node may have evaluated it until now. The result then has what that node wrote.
    pub is_takeover: bool,
    /// Whether its targets have been taken over, and need queries only until this node has polled them.
    pub is_settling: bool,
    /// Whether the windows of its targets are too large to be kept in memory.
    pub is_from_store: bool,
    /// Since when its targets have been waiting for it, or else `time`.
    pub taken: Timestamp,
    /// The windows to read first, and to pass to `handle_window`.
    pub windows: Vec<Window>,
    /// The names of the nodes that are down, and are known to have left no gap.
    pub nodes_without_gaps: BTreeSet<String>,
    /// How old the samples can be on which its result depends, also through recording rules.
    pub reach: Duration,
    /// Whether it selects what another rule records.
    pub reads_records: bool,
    pub has_unpolled: bool,
    /// The episodes without an evaluator that it is to decide. If there are none, it is for this node's targets.
    pub episodes: Vec<EpisodeId>,
}

/// The result of [`EvaluateRule`].
#[derive(Clone, Debug, Default)]
pub struct RuleResult {
    /// The result at the time of the request.
    pub present: Observation,
    /// The results of `when` and `clear` at the steps of the past.
    pub past: PastResults,
    /// After a takeover, the rule's `ALERTS` at those steps.
    pub past_alerts: Vec<ResultSeries>,
    /// After a takeover, the series that the rule had at [`EvaluateRule::taken`].
    pub previous: Vec<Element>,
    /// The names of the nodes that did not answer about the present.
    pub unanswered: BTreeSet<String>,
    /// Whether a read of the past has failed, or has lacked a node that is running.
    pub lacks_past: bool,
    /// Whether the windows were not passed on, because they do not fit in memory.
    pub are_windows_too_large: bool,
    /// The names of the nodes that were missing when other rules recorded what this one has read.
    pub missing_in_records: BTreeSet<String>,
    /// The inputs at [`EvaluateRule::input_steps`].
    pub inputs: Option<Inputs>,
    /// The result of `Alerter::expansion`.
    pub expanded: Expanded,
}

/// The times of a range query.
#[derive(Clone, Copy, Debug)]
pub struct Steps {
    /// The first time.
    pub start: Timestamp,
    /// The time between two.
    pub step: Duration,
    /// Their number, which is at least 1.
    pub count: u32,
}

impl EvaluateRule {
    /// The instances that one query names, and those of one takeover.
    pub const INSTANCES_NAMED_MAX: usize = 100;

    /// Returns a request for only the present.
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
            recent: None,
            is_active: true,
            is_takeover: false,
            is_settling: false,
            is_from_store: false,
            taken: time.whole_millis(),
            windows: Vec::new(),
            nodes_without_gaps: BTreeSet::new(),
            reach: Duration::ZERO,
            reads_records: false,
            has_unpolled: false,
            episodes: Vec::new(),
        }
    }

    /// Returns whether its queries read so many samples that they can take seconds.
    pub fn is_long(&self) -> bool {
        self.is_from_store || self.rule.window() > SHORT_READ_MAX
    }

    /// Returns whether `result` has a series that can have an alert, or an alert that some node has recorded.
    pub fn may_have_alerts(&self, result: &RuleResult) -> bool {
        let has_results =
            !result.present.when.matches.is_empty() || !result.past.when.matches.is_empty();
        // With `clear`, an alert outlasts its results for any time.
        let may_outlast =
            self.rule.clear().is_some() && (self.is_active || !result.past_alerts.is_empty());
        has_results || may_outlast || !result.previous.is_empty()
    }

    /// Returns the times at which [`Inputs`] must be read to tell whether `result` is complete, if
    /// that is in doubt and can matter.
    pub fn input_steps(&self, table: &Snapshot, result: &RuleResult) -> Option<Steps> {
        let names = &result.unanswered - &self.nodes_without_gaps;
        let nodes = table
            .nodes
            .iter()
            .filter(|node| names.contains(node.record.name.as_str()));
        let gaps_matter = self.is_active
            || self.may_have_alerts(result)
            || self.rule.is_recording()
            || (self.is_takeover && self.instances.is_some());
        // A node that runs keeps its targets, so even a rule without results must say that it cannot see them.
        if !gaps_matter && !nodes.clone().any(is_live) {
            return None;
        }
        let longest = nodes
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
    /// Lists the past at `times`, with the texts of deferred templates.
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

    /// Sets the time, the texts and the gaps of the present.
    pub fn complete(&mut self, eval: &EvalContext<'_>, request: &EvaluateRule) {
        self.present.time = request.time;
        self.expanded.attach(&mut self.present);
        if let Some(inputs) = &self.inputs {
            self.present.gaps = gap_search::find(eval, request, &self.unanswered, inputs);
        }
    }
}

impl Steps {
    /// Returns the scheduled evaluations of `rule` between two times, unless there are none.
    pub fn between(rule: &CompiledRule, after: Timestamp, before: Timestamp) -> Option<Steps> {
        let after = after.max(Timestamp(0));
        let step = rule.interval()
            * (before.since(after).div_duration_f64(rule.interval()) as u32 / STEPS_MAX + 1);
        let start = round_down(after, step) + step;
        let count = before.since(start).div_duration_f64(step).ceil() as u32;
        (count > 0).then_some(Steps { start, step, count })
    }

    /// Lists the times.
    pub fn times(self) -> impl Iterator<Item = Timestamp> {
        (0..self.count).map(move |index| self.start + self.step * index)
    }
}

/// Returns the last multiple of `step` up to `time`.
pub(crate) fn round_down(time: Timestamp, step: Duration) -> Timestamp {
    let millis = time.as_millis();
    Timestamp::from_millis(millis - millis.rem_euclid(step.as_millis() as i64))
}
