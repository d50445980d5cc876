//! The part of a long replay that precedes its last steps.
//!
//! A timer of a day spans thousands of evaluations. Giving each to a [`Tracker`] would take the product of that number
//! and the alerts. Instead, the results are reduced to the ranges of steps at which each series has a value, and each
//! alert's [`Lifecycle`] is updated only where one of its own ranges begins or ends. The tracker continues from there.

use super::Steps;
use crate::definition::config::AlertRule;
use crate::evaluation::context::EvalContext;
use crate::evaluation::observation::{Element, Observation, Outcome};
use crate::evaluation::ranges::{PastResults, RangeSeries};
use crate::tracking::describe;
use crate::tracking::lifecycle::{Lifecycle, Reading};
use crate::tracking::tracker::Tracker;
use crate::tracking::tracker::lookup::Lookup;
use peermon_api::AlertState;
use peermon_model::{LabelSet, Timestamp};
use rangemap::RangeSet;
use std::collections::{BTreeMap, BTreeSet};

/// The memory of one range of steps, and of a series without its labels and ranges.
const RANGE_BYTES: usize = 20;
const SERIES_BYTES: usize = 300;

/// The indices of some steps.
pub(crate) type StepSet = RangeSet<u32>;

/// The results of a rule's queries at [`EvaluateRule::earlier`](super::EvaluateRule::earlier).
#[derive(Clone, Debug)]
pub struct EarlierResults {
    steps: Steps,
    when: Presence,
    /// That of `when`, if the rule has a `clear` condition.
    operand: Option<Presence>,
    clear: Presence,
    alerts: Presence,
}

/// Each series of a query with its last value, and the steps at which it has one.
#[derive(Clone, Debug, Default)]
struct Presence(BTreeMap<LabelSet, (Element, StepSet)>);

/// What is known about one alert apart from the results of its rule.
pub(crate) struct Evidence {
    /// The steps at which a match counts.
    pub(crate) counted: StepSet,
    /// The steps at which the alert can have existed.
    pub(crate) possible: StepSet,
    /// The steps at which it is known to have been firing.
    pub(crate) firing: StepSet,
}

/// All that decides the state of one alert.
struct Course<'a> {
    matched: StepSet,
    /// The steps at which `clear` matches, if the rule has that condition.
    cleared: Option<&'a StepSet>,
    /// The steps at which the alert's series exists, if that is known.
    measured: Option<&'a StepSet>,
    evidence: Evidence,
}

impl EarlierResults {
    /// Creates the results for `steps`, without any series.
    pub fn new(steps: Steps) -> EarlierResults {
        EarlierResults {
            steps,
            when: Presence::default(),
            operand: None,
            clear: Presence::default(),
            alerts: Presence::default(),
        }
    }

    /// Adds the `results` and the recorded `alerts` at the next few steps.
    pub fn add(&mut self, results: PastResults, alerts: Vec<RangeSeries>) {
        self.when.add(self.steps, results.when.matches);
        if let Some(operand) = results.when.operand {
            let known = self.operand.get_or_insert_default();
            known.add(self.steps, operand);
        }
        self.clear.add(self.steps, results.clear.matches);
        self.alerts.add(self.steps, alerts);
    }

    /// Estimates the memory of the results, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let all = [&self.when, &self.clear, &self.alerts].into_iter();
        let series = all.chain(&self.operand).flat_map(|one| &one.0);
        let bytes = series.map(|(labels, (_, steps))| {
            SERIES_BYTES + 2 * labels.memory_bytes() + RANGE_BYTES * steps.len()
        });
        bytes.sum()
    }

    /// Lists each series that `when` has returned, with its last value.
    pub(crate) fn matches(&self) -> impl Iterator<Item = &Element> {
        self.when.0.values().map(|(element, _)| element)
    }

    /// Returns the steps at `time` and after it.
    pub(crate) fn steps_from(&self, time: Timestamp) -> StepSet {
        let indices = self.steps.index_from(time)..self.steps.count;
        StepSet::from_iter(Some(indices).filter(|indices| !indices.is_empty()))
    }

    /// Lists the labels and steps of the `ALERTS` series.
    pub(crate) fn alerts(&self) -> impl Iterator<Item = (&LabelSet, &StepSet)> {
        let all = self.alerts.0.iter();
        all.map(|(labels, (_, steps))| (labels, steps))
    }

    /// Returns every series that any step has, as if all were results at the last step.
    pub(crate) fn all_series(&self) -> Observation {
        Observation {
            time: self.steps.time(self.steps.count - 1),
            when: Outcome {
                matches: self.when.elements(),
                operand: self.operand.as_ref().map(Presence::elements),
            },
            clear: Outcome {
                matches: self.clear.elements(),
                operand: None,
            },
            ..Observation::default()
        }
    }

    /// Gives an empty `tracker` the alerts that exist after the last step. `series` is from [`Self::all_series`], and
    /// `evidence` is asked about each alert's identity and series.
    pub(crate) fn resume(
        &self,
        eval: &EvalContext<'_>,
        tracker: &mut Tracker,
        mut series: Observation,
        mut evidence: impl FnMut(&LabelSet, &Element) -> Evidence,
    ) {
        let identify = |element: &Element| describe::series_identity(eval, &element.labels);
        let operands = series.when.operand.as_deref().unwrap_or_default();
        let measured = self.operand.as_ref().map(|all| all.by_identity(eval));
        let measured_lookup = Lookup::new(operands.iter(), identify);
        let cleared = self.clear.by_identity(eval);
        let cleared_lookup = Lookup::new(series.clear.matches.iter(), identify);

        // An alert that waits for `clear` can have fired since before the first step, without any match.
        let never = StepSet::new();
        let matches = series.when.matches.iter();
        let matches = matches.map(|element| (element, &self.when.0[&element.labels].1));
        let waiting = operands.iter().map(|element| (element, &never));
        let mut candidates = BTreeMap::new();
        for (element, steps) in matches.chain(waiting) {
            if eval.group_filter.includes(eval.rule, &element.labels) {
                let (_, matched) = candidates
                    .entry(describe::identity(eval, element))
                    .or_insert_with(|| (element, StepSet::new()));
                matched.extend(steps.iter().cloned());
            }
        }

        let excess = self.steps_over_limit(eval.rule.rule());
        let mut states = BTreeMap::new();
        let mut elements = Vec::new();
        for (labels, (element, mut matched)) in candidates {
            excess
                .iter()
                .for_each(|steps| matched.remove(steps.clone()));
            let course = Course {
                matched,
                cleared: eval.rule.clear().map(|_| {
                    let related = cleared_lookup.related(&labels);
                    related.map_or(&never, |related| &cleared[related])
                }),
                measured: (measured.as_ref())
                    .and_then(|all| all.get(measured_lookup.related(&labels)?)),
                evidence: evidence(&labels, element),
            };
            let (lifecycle, reading) = course.run(eval.rule.rule(), self.steps);
            if lifecycle.state().is_some() {
                elements.push(element.clone());
                states.insert(labels, (lifecycle, reading));
            }
        }
        series.when.matches = elements;
        tracker.resume(eval, &series, &states);
    }

    /// Returns the steps whose results are all discarded, because they exceed the rule's `limit`.
    fn steps_over_limit(&self, rule: &AlertRule) -> StepSet {
        let Some(limit) = rule.limit else {
            return StepSet::new();
        };
        let mut changes = BTreeMap::<u32, isize>::new();
        for steps in self.when.0.values().flat_map(|(_, steps)| steps.iter()) {
            *changes.entry(steps.start).or_default() += 1;
            *changes.entry(steps.end).or_default() -= 1;
        }
        let mut count: usize = 0;
        let periods = changes.iter().zip(changes.keys().skip(1));
        let excess = periods.filter_map(|((start, change), end)| {
            count = count.saturating_add_signed(*change);
            (count > limit.get()).then_some(*start..*end)
        });
        excess.collect()
    }
}

impl Presence {
    fn add(&mut self, steps: Steps, all: Vec<RangeSeries>) {
        for series in all {
            let Some(&(_, value)) = series.points.last() else {
                continue;
            };
            let element = Element::new(series.labels.clone(), series.unit, value);
            let entry = self.0.entry(series.labels);
            let (last, known) = entry.or_insert_with(|| (element, StepSet::new()));
            last.value = value;
            for run in series.points.chunk_by(|a, b| b.0.since(a.0) <= steps.step) {
                let start = steps.index_from(run[0].0);
                known.insert(start..start + run.len() as u32);
            }
        }
    }

    fn elements(&self) -> Vec<Element> {
        self.0.values().map(|(one, _)| one.clone()).collect()
    }

    fn by_identity(&self, eval: &EvalContext<'_>) -> BTreeMap<LabelSet, StepSet> {
        let mut all = BTreeMap::<_, StepSet>::new();
        for (labels, (_, steps)) in &self.0 {
            let known = all.entry(describe::series_identity(eval, labels));
            known.or_default().extend(steps.iter().cloned());
        }
        all
    }
}

impl Course<'_> {
    /// Returns the state of the alert after the last of `steps`, and the reading at that step.
    fn run(&self, rule: &AlertRule, steps: Steps) -> (Lifecycle, Reading) {
        let Evidence {
            counted,
            possible,
            firing,
        } = &self.evidence;
        let sets = [&self.matched, counted, possible, firing].into_iter();
        let sets = sets.chain(self.cleared).chain(self.measured);
        let ends = sets
            .flat_map(StepSet::iter)
            .flat_map(|range| [range.start, range.end]);
        let edges = BTreeSet::from_iter(ends.chain([0, steps.count]));

        let mut lifecycle = Lifecycle::default();
        let mut reading = Reading::Cleared;
        for (&start, &end) in edges.iter().zip(edges.range(1..=steps.count)) {
            reading = self.reading(start);
            if !possible.contains(&start) {
                lifecycle = Lifecycle::default();
                continue;
            }
            let waits_for_clear = start == 0 && self.measured.is_some_and(|one| one.contains(&0));
            if firing.contains(&start) && (reading == Reading::Matched || waits_for_clear) {
                lifecycle.resume(steps.time(start));
            }

            // The reading stays the same up to `end`, so only a timer can change the state.
            lifecycle.update(steps.time(start), reading, rule);
            if lifecycle.state() == Some(AlertState::Pending) {
                let due = steps.index_from(lifecycle.since() + rule.for_duration.get());
                lifecycle.update(steps.time(due.min(end - 1)), reading, rule);
            }
            lifecycle.update(steps.time(end - 1), reading, rule);
        }
        (lifecycle, reading)
    }

    fn reading(&self, index: u32) -> Reading {
        if self.matched.contains(&index) && self.evidence.counted.contains(&index) {
            Reading::Matched
        } else if self.cleared.is_none_or(|steps| steps.contains(&index)) {
            Reading::Cleared
        } else if self.measured.is_some_and(|steps| !steps.contains(&index)) {
            Reading::SeriesEnded
        } else {
            Reading::Undecided
        }
    }
}

#[cfg(test)]
mod tests;
