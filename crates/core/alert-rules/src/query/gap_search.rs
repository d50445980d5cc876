//! Decides whether a query's result lacks data that the rule selects.
//!
//! A node that does not answer does not always cause a gap: other nodes may have taken over its targets, and its
//! history may be readable from its holders.

use super::EvaluateRule;
use crate::cluster::clock::TOLERANCE;
use crate::cluster::snapshot::is_live;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::{Gap, GapCause, HOLD_MAX, LOOKBACK};
use crate::evaluation::ranges::RangeSeries;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE, NODE_JOB};
use peermon_model::{InstanceAndJob, LabelSet, NodeEntry, Selector, Snapshot, Timestamp};
use peermon_targets::{Holdings, Summary};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The data from which gaps are found: the series that a rule's selectors have matched since the nodes that did not
/// answer a query stopped, and which of those nodes' logs have copies.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// For each of the rule's selectors, the result of a range query. The value at each step is the Unix time of the
    /// latest selected sample as of that step. The series are aggregated by instance, job and the labels by which the
    /// rule groups its results.
    pub latest: Vec<Vec<RangeSeries>>,
    /// The names of the stopped nodes whose whole history can be read from a copy.
    pub copied: BTreeSet<String>,
    /// The names of the stopped nodes whose history has only an incomplete copy, which covers part of the rule's
    /// window.
    pub partly_copied: BTreeSet<String>,
    /// The time of the latest poll of each requested instance. Filled only if a stopped node's history has no copy.
    pub polls: BTreeMap<String, Timestamp>,
    /// The instance and job of each requested target of which no poll can be read. Filled together with `polls`.
    pub unread_targets: BTreeSet<InstanceAndJob>,
    /// Whether the query for these inputs failed. Every node that has not answered then counts as a gap.
    pub is_unknown: bool,
}

/// One entry of [`Inputs::latest`]: the selected series that share an instance, a job and the rule's grouping labels.
struct Input<'a> {
    labels: &'a LabelSet,
    instance: &'a str,
    job: &'a str,
    last_sample: Timestamp,
    /// The most by which the latest sample has advanced in one step. If the series are still polled, their next sample
    /// is due within this time.
    spacing: Duration,
    /// The time by which the series had lost their value: one [`Inputs::STEP`] after their last point in
    /// [`Inputs::latest`]. If this is after the time of the evaluation, they still have a value.
    until: Timestamp,
}

impl Inputs {
    /// The step of the range query that fills [`Inputs::latest`].
    pub const STEP: Duration = Duration::from_secs(30);
}

/// Returns how long ago `node` stopped, or zero if it is running. Returns `None` if the node stopped too long ago to
/// cause a gap.
pub(crate) fn absence(node: &NodeEntry) -> Option<Duration> {
    let time = if is_live(node) {
        Duration::ZERO
    } else {
        node.in_state
    };
    (time < HOLD_MAX + LOOKBACK).then_some(time)
}

/// Returns the nodes that were lost between `time` and `now`, as while a query for `time` waited for them. Their series
/// had not ended at `time`, and were read from copies. The query does not name such a node as unanswered if it is
/// ephemeral.
pub(crate) fn lost_since(
    time: Timestamp,
    table: &Snapshot,
    now: Timestamp,
) -> impl Iterator<Item = &NodeEntry> {
    let age = now.since(time);
    let nodes = table.nodes.iter();
    nodes.filter(move |node| !is_live(node) && !node.awaited && node.in_state < age)
}

/// Returns the gaps in the result of `request`. `unanswered` has the names of the nodes that did not answer its query.
/// `inputs` shows when the selected series had their last samples, and which of those nodes' logs have copies.
pub(crate) fn find(
    eval: &EvalContext<'_>,
    request: &EvaluateRule,
    unanswered: &BTreeSet<String>,
    inputs: &Inputs,
) -> Vec<Gap> {
    let nodes = Vec::from_iter(
        unanswered
            .difference(&request.nodes_without_gaps)
            .filter_map(|name| eval.member(name)),
    );
    let mut gaps = BTreeSet::new();
    for (index, selector) in eval.rule.selectors().enumerate() {
        let series = inputs.latest.get(index).into_iter().flatten();
        let search = Search {
            eval,
            request,
            selector,
            inputs: series.filter_map(Input::new).collect(),
        };
        gaps.extend(search.unpolled());
        gaps.extend(search.unrecorded());
        for node in &nodes {
            if inputs.is_unknown {
                let name = node.record.name.as_str();
                gaps.extend(absence(node).map(|_| Gap::of_node(name)));
            } else if is_live(node) {
                gaps.extend(search.of_running(node));
                gaps.extend(search.in_old_copies(node));
            } else if let Some(time) = absence(node) {
                gaps.extend(search.of_stopped(node, eval.snapshot.wall - time, inputs));
            }
        }
        for node in lost_since(request.time, eval.snapshot.table, eval.snapshot.wall) {
            gaps.extend(search.in_old_copies(node));
        }
    }
    let in_results = gaps.into_iter().map(|gap| gap.in_results_of(eval.rule));
    Vec::from_iter(BTreeSet::from_iter(in_results))
}

impl<'a> Input<'a> {
    fn new(series: &'a RangeSeries) -> Option<Input<'a>> {
        let (step, seconds) = *series.points.last()?;
        let advances = series.points.windows(2).map(|pair| {
            Timestamp::from_seconds(pair[1].1).since(Timestamp::from_seconds(pair[0].1))
        });
        Some(Input {
            labels: &series.labels,
            instance: series.labels.get(INSTANCE).unwrap_or(NO_INSTANCE),
            job: series.labels.get(JOB).unwrap_or_default(),
            last_sample: Timestamp::from_seconds(seconds),
            spacing: advances.max().unwrap_or_default(),
            until: step + Inputs::STEP,
        })
    }
}

/// A member that is not running, and what remains of its history.
struct StoppedNode<'a> {
    entry: &'a NodeEntry,
    name: &'a str,
    stopped: Timestamp,
    /// The instances that the member was recording when it stopped.
    instances: Summary,
    /// Whether a running node has a complete copy of the member's history.
    has_copy: bool,
    /// The cause to report for series that stopped with the member: `Down`, or `Unanswered` if this node is isolated
    /// and so cannot be sure that the member has stopped.
    cause: GapCause,
}

/// The search for gaps in the data of one selector.
struct Search<'a> {
    eval: &'a EvalContext<'a>,
    request: &'a EvaluateRule,
    selector: &'a Selector,
    inputs: Vec<Input<'a>>,
}

impl Search<'_> {
    /// Returns whether the selector may match series of `instance` and `job`, when those series cannot be read to
    /// check. The answer is estimated from the readable series (`self.inputs`): if all of them have `job="db"`, then
    /// `job="web"` is assumed not to have the metric.
    fn may_select(&self, instance: &str, job: &str) -> bool {
        self.request
            .instances
            .as_ref()
            .is_none_or(|names| names.contains(instance))
            && self.selector.matches_label(INSTANCE, instance)
            && self.selector.matches_label(JOB, job)
            && (self.inputs.is_empty() || self.inputs.iter().any(|input| input.job == job))
    }

    fn unpolled(&self) -> impl Iterator<Item = Gap> {
        let unpolled = &self.eval.placement.unpolled;
        let present = || {
            self.inputs
                .iter()
                .filter(|input| input.until > self.request.time)
        };
        let has_only_stale_samples = self.eval.rule.is_per_instance()
            || present()
                .all(|input| unpolled.contains(&InstanceAndJob::new(input.instance, input.job)));
        let selected = unpolled
            .iter()
            .filter(|InstanceAndJob { instance, job }| self.may_select(instance, job));
        selected.map(move |InstanceAndJob { instance, job }| Gap {
            has_only_stale_samples: self.eval.placement.is_cut_off
                || (has_only_stale_samples
                    && present().any(|input| input.instance == instance && input.job == job)),
            ..Gap::new(instance, instance, job, GapCause::Unpolled)
        })
    }

    /// Returns a gap if some target is unpolled, and the rule reads a recorded aggregate, such as `job:errors:sum`,
    /// that has no current value. The aggregate has no `instance` label to show which target it lacks, so the gap names
    /// the first unpolled target.
    fn unrecorded(&self) -> Option<Gap> {
        let instance = &self.eval.placement.unpolled.first()?.instance;
        let is_wanted =
            self.request.reads_records && self.request.instances.as_ref()?.contains(NO_INSTANCE);
        let has_value = self
            .inputs
            .iter()
            .any(|input| input.instance == NO_INSTANCE && self.is_current(input));
        (is_wanted && !has_value).then(|| Gap::new(instance, NO_INSTANCE, "", GapCause::Unpolled))
    }

    /// Returns whether the age of the last sample of `input` is at most the rule's interval and, if the rule has a
    /// window, at most a quarter of that window. Prometheus advises that a window should cover at least four scrapes.
    fn is_current(&self, input: &Input<'_>) -> bool {
        let rule = self.eval.rule;
        let age = self.request.time.since(input.last_sample);
        age <= rule.interval() && (rule.window().is_zero() || 4 * age <= rule.window())
    }

    /// Returns the gaps caused by a node that is running but did not answer. Such a node keeps polling its targets, so
    /// no other node has their latest samples.
    fn of_running(&self, node: &NodeEntry) -> Vec<Gap> {
        let name = node.record.name.as_str();
        let gap = |instance: &str| Gap::new(name, instance, "", GapCause::Unanswered);
        let has_own = self.may_select(name, NODE_JOB)
            || self.inputs.iter().any(|input| input.instance == name);
        let mut gaps = Vec::from_iter(has_own.then(|| gap(name)));

        let held = Holdings::since(node, self.request.time);
        let is_member_only = self.selector.required_value(JOB) == Some(NODE_JOB)
            || (!self.inputs.is_empty() && self.inputs.iter().all(|input| input.job == NODE_JOB));
        if is_member_only || held.is_empty() {
            return gaps;
        }
        let Some(instances) = &self.request.instances else {
            return vec![Gap::of_node(name)];
        };
        let hidden = instances
            .iter()
            .filter(|instance| held.may_contain(instance) && !self.is_recorded_elsewhere(instance));
        gaps.extend(hidden.map(|instance| gap(instance)));
        gaps
    }

    /// Returns a gap for each input that `node`, which did not answer, may have been recording at the query's time, and
    /// whose value is out of date. That value comes from a copy of the node's log, and must not confirm an alert. For
    /// example, if the copy ends during a short spike, `sum(x) > 0` would otherwise hold for [`LOOKBACK`].
    fn in_old_copies(&self, node: &NodeEntry) -> Vec<Gap> {
        if !self.combines_targets() {
            return Vec::new();
        }
        let name = node.record.name.as_str();
        let held = Holdings::since(node, self.request.time);
        let may_be_hidden = |input: &&Input<'_>| match input.job {
            NODE_JOB => input.instance == name,
            _ => input.instance == name || held.may_contain(input.instance),
        };
        let inputs = self.inputs.iter().filter(may_be_hidden);
        inputs
            .filter(|input| self.has_old_value(input))
            .map(|input| Gap {
                labels: input.labels.clone(),
                has_only_stale_samples: true,
                ..Gap::new(name, input.instance, input.job, GapCause::Unanswered)
            })
            .collect()
    }

    /// Returns whether the rule combines instances or jobs. If not, the node that records a series evaluates it, and
    /// needs no copy for its present value.
    fn combines_targets(&self) -> bool {
        !(self.eval.rule.is_per_instance() && self.eval.rule.is_per_job())
    }

    /// Returns whether `input` still has a value, although its next sample is overdue or an earlier evaluation may have
    /// read a newer one. Copies lag by several seconds, so they can show a fault whose end the rule has already seen.
    fn has_old_value(&self, input: &Input<'_>) -> bool {
        let time = self.request.time;
        let is_overdue = time.since(input.last_sample) > input.spacing;
        let may_be_superseded = input.last_sample < self.request.last_complete;
        input.until > time && (is_overdue || may_be_superseded) && !self.is_current(input)
    }

    /// Returns whether the nodes that answered the query have current samples of all selected series of `instance`. If
    /// so, a node that did not answer causes no gap even if its holdings list the instance: it may store only other
    /// metrics of the instance, or the entry may be a false positive of the Bloom filter.
    fn is_recorded_elsewhere(&self, instance: &str) -> bool {
        // If the query checks orphaned episodes of a rule that is evaluated per job, current samples of one job prove
        // nothing. An episode can be about a different job, whose series are all on the node that did not answer.
        if !self.request.episodes.is_empty() && self.eval.rule.is_per_job() {
            return false;
        }
        let mut inputs = self
            .inputs
            .iter()
            .filter(|input| input.instance == instance)
            .peekable();
        inputs.peek().is_some() && inputs.all(|input| self.is_current(input))
    }

    /// Returns gaps for the series that the member `entry` recorded until it stopped at the time `stopped`, and that no
    /// node has continued or ended.
    fn of_stopped(&self, entry: &NodeEntry, stopped: Timestamp, inputs: &Inputs) -> Vec<Gap> {
        let name = entry.record.name.as_str();
        // If this node lost the member together with all its other peers, the fault may be in this node's network. The
        // member may then still be running, so its gaps get the cause `Unanswered` instead of `Down`.
        let is_isolated = self.eval.isolated_from.contains(name);
        let node = StoppedNode {
            entry,
            name,
            stopped,
            instances: Holdings::since(entry, stopped),
            has_copy: inputs.copied.contains(name),
            cause: if is_isolated {
                GapCause::Unanswered
            } else {
                GapCause::Down
            },
        };

        let mut gaps = Vec::new();
        if !node.has_copy {
            gaps.extend(self.in_host_series(&node));
            gaps.extend(self.in_aggregates(&node));
            // Samples that are older than `LOOKBACK` are not the value of a series. The result would not use them even
            // if they were readable, so they are no gap.
            if self.request.time.since(stopped) < LOOKBACK {
                gaps.extend(self.in_unscraped_instances(&node, inputs));
                gaps.extend(self.in_unread_targets(&node, inputs));
            }
            gaps.extend(self.in_lost_windows(&node, inputs));
        }
        gaps.extend(
            self.inputs
                .iter()
                .filter_map(|input| self.in_last_samples(&node, input)),
        );
        gaps
    }

    /// Returns a gap for the stopped member's host metrics, if the selector may match them. An ephemeral member that is
    /// off causes no gap, because its absence is expected.
    fn in_host_series(&self, node: &StoppedNode<'_>) -> Option<Gap> {
        if node.entry.is_off() || !self.may_select(node.name, NODE_JOB) {
            return None;
        }
        Some(Gap::new(node.name, node.name, NODE_JOB, node.cause))
    }

    /// For a rule that spans instances, such as `sum(x)`, returns a gap that affects all results if the member stopped
    /// less than one interval ago and may have polled selected targets. Its history has no copy, so the series of those
    /// targets are unknown until other nodes have polled them.
    fn in_aggregates(&self, node: &StoppedNode<'_>) -> Vec<Gap> {
        let rule = self.eval.rule;
        if rule.is_per_instance() || self.request.time.since(node.stopped) >= rule.interval() {
            return Vec::new();
        }
        let mut gaps = self.of_running(node.entry);
        gaps.retain(|gap| gap.labels.get(INSTANCE).is_none());
        gaps
    }

    /// Returns a gap for each requested instance that the stopped member polled, and that no node has polled since.
    fn in_unscraped_instances(&self, node: &StoppedNode<'_>, inputs: &Inputs) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for instance in self.request.instances.iter().flatten() {
            if !node.instances.may_contain(instance) {
                continue;
            }
            let has_new_poll = inputs.polls.get(instance) >= Some(&node.stopped);
            let has_new_sample = self
                .inputs
                .iter()
                .any(|input| input.instance == instance && input.last_sample > node.stopped);
            if !has_new_poll && !has_new_sample {
                gaps.push(Gap::new(node.name, instance, "", node.cause));
            }
        }
        gaps
    }

    /// Returns a gap for each selected target that the stopped member may have polled, until its new poller has
    /// recorded a poll. That can take a scrape interval and a scrape timeout, which differ between jobs. A target
    /// without a poller is left to [`Search::unpolled`].
    fn in_unread_targets(&self, node: &StoppedNode<'_>, inputs: &Inputs) -> Vec<Gap> {
        let unpolled = &self.eval.placement.unpolled;
        let awaited = inputs.unread_targets.difference(unpolled);
        awaited
            .filter(|InstanceAndJob { instance, job }| {
                node.instances.may_contain(instance)
                    && self.selector.matches_label(INSTANCE, instance)
                    && self.selector.matches_label(JOB, job)
            })
            .map(|InstanceAndJob { instance, job }| {
                Gap::new(node.name, instance, job, GapCause::Unanswered)
            })
            .collect()
    }

    /// Returns a gap for each target of a stopped member whose history has no complete copy, if the rule reads samples
    /// from before the member stopped (see [`EvaluateRule::reach`]).
    fn in_lost_windows(&self, node: &StoppedNode<'_>, inputs: &Inputs) -> Vec<Gap> {
        if self.request.time.since(node.stopped) >= self.request.reach {
            return Vec::new();
        }
        // If the member was already gone when this node started, it may have stopped long before `node.stopped`. A copy
        // of its history that seems to end too early may then be complete, so report no gap.
        let was_never_seen = node.stopped <= self.eval.started + TOLERANCE;
        if was_never_seen && inputs.partly_copied.contains(node.name) {
            return Vec::new();
        }
        let named = self.request.instances.iter().flatten().map(String::as_str);
        named
            .chain(self.inputs.iter().map(|input| input.instance))
            .filter(|instance| node.instances.may_contain(instance))
            .map(|instance| Gap {
                is_in_window: true,
                ..Gap::new(node.name, instance, "", node.cause)
            })
            .collect()
    }

    /// Returns a gap if the samples of `input` ceased at about the time at which the member `node` stopped, and the
    /// series did not end normally.
    fn in_last_samples(&self, node: &StoppedNode<'_>, input: &Input<'_>) -> Option<Gap> {
        // The member's stop is not the cause if the series ended before it, or has samples after it. Allow one step of
        // margin, because `node.stopped` is when gossip reported the stop, which is after the member's last sample.
        let has_ended_earlier = input.until + Inputs::STEP < node.stopped;
        if has_ended_earlier || input.last_sample > node.stopped {
            return None;
        }
        let has_value = input.until > self.request.time;
        let is_polled = input.instance != node.name;
        let cause = if is_polled {
            self.cause_for_target(node, input)?
        } else {
            self.cause_for_host(node, input)?
        };
        let may_be_outdated =
            (!node.has_copy && self.eval.rule.is_per_instance()) || self.may_be_polled_apart(input);
        Some(Gap {
            labels: input.labels.clone(),
            has_last_values: has_value,
            has_only_stale_samples: has_value && is_polled && may_be_outdated,
            ..Gap::new(node.name, input.instance, input.job, cause)
        })
    }

    /// Returns whether the other side of a partition may have newer samples of `input`, whose poller this node has
    /// lost. The copy then confirms no alert until this side has polled the target. If this side may not poll it,
    /// [`Search::unpolled`] decides.
    fn may_be_polled_apart(&self, input: &Input<'_>) -> bool {
        let target = InstanceAndJob::new(input.instance, input.job);
        self.combines_targets()
            && self.eval.snapshot.is_minority()
            && !self.eval.placement.unpolled.contains(&target)
    }

    /// Returns the cause of the gap in `input`, whose instance is the stopped member itself. Returns `None` if there is
    /// no gap, because the member is off or the series ended normally.
    fn cause_for_host(&self, node: &StoppedNode<'_>, input: &Input<'_>) -> Option<GapCause> {
        if node.entry.is_off() {
            return None;
        }
        // An end marker proves a normal end only in a scraped series. For host metrics (`NODE_JOB`) and the output of
        // recording rules (no job), the read path adds an end marker itself when their member is lost.
        let is_scraped = ![NODE_JOB, ""].contains(&input.job);
        if is_scraped && self.has_end_marker(input) {
            return None;
        }
        Some(node.cause)
    }

    /// Returns the cause of the gap in `input`, whose instance is not the stopped member itself. Returns `None` if the
    /// member did not poll that instance, or if the series have ended normally or have a current sample.
    fn cause_for_target(&self, node: &StoppedNode<'_>, input: &Input<'_>) -> Option<GapCause> {
        if input.job == NODE_JOB || !node.instances.may_contain(input.instance) {
            return None;
        }
        if self.has_end_marker(input) || self.is_current(input) {
            return None;
        }
        if input.until > self.request.time {
            return Some(GapCause::Unanswered);
        }
        Some(node.cause)
    }

    /// Returns whether the series of `input` were ended by an end marker. Query results do not show markers, so this is
    /// inferred: without a marker, a series keeps its value for [`LOOKBACK`] after its last sample.
    fn has_end_marker(&self, input: &Input<'_>) -> bool {
        input.until <= self.request.time && input.until < input.last_sample + LOOKBACK
    }
}

#[cfg(test)]
mod tests;
