//! Decides whether a query's result lacks data that the rule selects.
//!
//! A node that does not answer is no gap by itself: its targets move, and its history has copies.

use super::EvaluateRule;
use crate::cluster::clock::TOLERANCE;
use crate::cluster::snapshot::is_live;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::{Gap, GapCause, HOLD_MAX, LOOKBACK};
use peermon_api::query::ResultSeries;
use peermon_model::names::{INSTANCE, JOB, NO_INSTANCE, NODE_JOB};
use peermon_model::{NodeEntry, Selector, Timestamp};
use peermon_targets::{Holdings, Summary};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The evidence for finding gaps: which series a rule has selected since some nodes stopped answering.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// One list for each of the rule's selectors. Each point is a step and the Unix time of the latest sample at that
    /// step. The series are aggregated by instance, job and the labels by which the rule groups its results.
    pub latest: Vec<Vec<ResultSeries>>,
    /// The names of the stopped nodes whose whole history can be read from a copy.
    pub copied: BTreeSet<String>,
    /// The names of the stopped nodes whose history has only an incomplete copy, which covers part of the rule's
    /// window.
    pub partly_copied: BTreeSet<String>,
    /// The time of the latest poll of each requested instance. Filled only if a stopped node's history has no copy.
    pub polls: BTreeMap<String, Timestamp>,
    /// Whether the query for these inputs failed. Every node that has not answered then counts as a gap.
    pub is_unknown: bool,
}

/// One entry of [`Inputs::latest`]: the selected series that share an instance, a job and the rule's grouping labels.
struct Input<'a> {
    labels: &'a BTreeMap<String, String>,
    instance: &'a str,
    job: &'a str,
    last_sample: Timestamp,
    /// The step after the last step at which the series had a value.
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

/// Returns the gaps in the result of `request`, for which the `unanswered` nodes could not be read.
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
            } else if let Some(time) = absence(node) {
                gaps.extend(search.of_stopped(node, eval.snapshot.wall - time, inputs));
            }
        }
    }
    gaps.into_iter().collect()
}

impl<'a> Input<'a> {
    fn new(series: &'a ResultSeries) -> Option<Input<'a>> {
        let (step, seconds) = *series.points.last()?;
        Some(Input {
            labels: &series.labels,
            instance: series
                .labels
                .get(INSTANCE)
                .map_or(NO_INSTANCE, String::as_str),
            job: series.labels.get(JOB).map_or("", String::as_str),
            last_sample: Timestamp::from_seconds(seconds),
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
    /// The cause of a gap whose series have ended with the member.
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
    /// Returns whether the selector may match unreadable series of `instance` and `job`. The readable series show which
    /// jobs have the metric: if all belong to `job="db"`, then `job="web"` is assumed to have none.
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
            || present().all(|input| unpolled.contains(&(input.instance.into(), input.job.into())));
        let selected = unpolled
            .iter()
            .filter(|(instance, job)| self.may_select(instance, job));
        selected.map(move |(instance, job)| Gap {
            has_only_stale_samples: self.eval.placement.is_cut_off
                || (has_only_stale_samples
                    && present().any(|input| input.instance == instance && input.job == job)),
            ..Gap::new(instance, instance, job, GapCause::Unpolled)
        })
    }

    /// Returns a gap if the rule reads a recorded aggregate, such as `job:errors:sum`, that has no current value while
    /// a target is unpolled. The aggregate has no instance, so any unpolled target can be the reason.
    fn unrecorded(&self) -> Option<Gap> {
        let (instance, _) = self.eval.placement.unpolled.first()?;
        let is_wanted =
            self.request.reads_records && self.request.instances.as_ref()?.contains(NO_INSTANCE);
        let has_value = self
            .inputs
            .iter()
            .any(|input| input.instance == NO_INSTANCE && self.is_current(input));
        (is_wanted && !has_value).then(|| Gap::new(instance, NO_INSTANCE, "", GapCause::Unpolled))
    }

    /// Returns whether the last sample of `input` is no older than the rule's interval and a quarter of its window. The
    /// quarter follows Prometheus's advice that a window should cover at least four scrapes.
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

    /// Returns whether the nodes that answered have current samples of all selected series of `instance`. A silent
    /// node's holdings can list the instance anyway, for other metrics or as a Bloom filter's false positive.
    fn is_recorded_elsewhere(&self, instance: &str) -> bool {
        // An orphaned episode can be about another job of the instance, whose series are all on the silent node.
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

    /// Returns gaps for the series that a member recorded until `stopped`, and that no node has continued or ended.
    fn of_stopped(&self, entry: &NodeEntry, stopped: Timestamp, inputs: &Inputs) -> Vec<Gap> {
        let name = entry.record.name.as_str();
        // A node that has lost all its peers cannot tell whether they have really stopped.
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
            gaps.extend(self.in_unscraped_targets(&node, inputs));
            gaps.extend(self.in_lost_windows(&node, inputs));
        }
        gaps.extend(
            self.inputs
                .iter()
                .filter_map(|input| self.in_last_samples(&node, input)),
        );
        gaps
    }

    /// Returns a gap for the member's own host metrics, unless it was switched off in the normal way.
    fn in_host_series(&self, node: &StoppedNode<'_>) -> Option<Gap> {
        if node.entry.is_off() || !self.may_select(node.name, NODE_JOB) {
            return None;
        }
        Some(Gap::new(node.name, node.name, NODE_JOB, node.cause))
    }

    /// Returns a gap in every result of a rule such as `sum(x)`, for one interval after the member has stopped. Nothing
    /// shows which series the member's targets have, until their next pollers have scraped them.
    fn in_aggregates(&self, node: &StoppedNode<'_>) -> Vec<Gap> {
        let rule = self.eval.rule;
        if rule.is_per_instance() || self.request.time.since(node.stopped) >= rule.interval() {
            return Vec::new();
        }
        let mut gaps = self.of_running(node.entry);
        gaps.retain(|gap| gap.labels.get(INSTANCE).is_none());
        gaps
    }

    /// Returns a gap for each of the member's targets that no other node has polled yet.
    fn in_unscraped_targets(&self, node: &StoppedNode<'_>, inputs: &Inputs) -> Vec<Gap> {
        // By now, Prometheus would not use the last samples either.
        if self.request.time.since(node.stopped) >= LOOKBACK {
            return Vec::new();
        }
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

    /// Returns a gap for each of the member's targets, while the rule's windows reach back to the member's lost
    /// history.
    fn in_lost_windows(&self, node: &StoppedNode<'_>, inputs: &Inputs) -> Vec<Gap> {
        if self.request.time.since(node.stopped) >= self.request.reach {
            return Vec::new();
        }
        // This node did not see the member stop, so a copy that looks incomplete may contain all the member's history.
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

    /// Returns a gap if the samples of `input` stop when the member did.
    fn in_last_samples(&self, node: &StoppedNode<'_>, input: &Input<'_>) -> Option<Gap> {
        // A member ends its series some time before the others hear that it has stopped.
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
        let may_be_outdated = has_value && is_polled && !node.has_copy;
        Some(Gap {
            labels: input.labels.into(),
            has_last_values: has_value,
            has_only_stale_samples: may_be_outdated && self.eval.rule.is_per_instance(),
            ..Gap::new(node.name, input.instance, input.job, cause)
        })
    }

    /// Says why series about the stopped member itself are missing, unless they have ended normally.
    fn cause_for_host(&self, node: &StoppedNode<'_>, input: &Input<'_>) -> Option<GapCause> {
        if node.entry.is_off() {
            return None;
        }
        // Queries add an end marker to the host metrics and recorded series of a lost member, so only the marker of a
        // scrape job proves an end.
        let is_scraped = ![NODE_JOB, ""].contains(&input.job);
        if is_scraped && self.has_end_marker(input) {
            return None;
        }
        Some(node.cause)
    }

    /// Says why series about another instance are missing, if the stopped member is the reason.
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

    /// Returns whether the series lost their value before the lookback of their last sample had passed.
    fn has_end_marker(&self, input: &Input<'_>) -> bool {
        input.until <= self.request.time && input.until < input.last_sample + LOOKBACK
    }
}

#[cfg(test)]
mod tests;
