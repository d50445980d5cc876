//! Corrects the replay of a rule with the recorded `ALERTS` series, which show which alerts really existed.
//!
//! The samples that a rule selects do not show when the rule was created, or whether `keep_firing_for` or `clear` has
//! kept an alert firing since before the replayed period. `ALERTS` is stored in the same replicated log as those
//! samples, so it remains readable after its node has failed.

use super::RuleResult;
use super::earlier::{EarlierResults, Evidence, StepSet};
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::Gap;
use crate::evaluation::observation::{Element, Observation};
use crate::evaluation::ranges::RangeSeries;
use crate::tracking::describe::{self, Occurrence};
use crate::tracking::recording::ALERT_STATE;
use crate::tracking::tracker::Tracker;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Timestamp};
use peermon_promql::Missing;
use std::collections::BTreeMap;
use std::time::Duration;

/// The recorded states of one rule's alerts.
pub(crate) struct Checkpoint<'a> {
    result: &'a RuleResult,
    /// The `ALERTS` series, by the labels of their alert.
    recorded: BTreeMap<LabelSet, Vec<&'a RangeSeries>>,
    /// A cache of lookups in `recorded`, by [`describe::identity`].
    found: BTreeMap<LabelSet, Vec<&'a RangeSeries>>,
    step: Duration,
    now: Timestamp,
    changed: Timestamp,
    /// A replayed result before this time counts only if `ALERTS` shows an alert for it.
    trusted_from: Timestamp,
    /// The gaps in [`RuleResult::present`]. If one of them makes a replayed result unreliable, that result counts only
    /// if `ALERTS` shows an alert for it.
    gaps: &'a [Gap],
}

impl<'a> Checkpoint<'a> {
    /// Indexes the `ALERTS` in `result`. `step` is the step of the replay, and `changed` is when the rule was last
    /// edited.
    pub(crate) fn new(
        eval: &EvalContext<'_>,
        result: &'a RuleResult,
        step: Duration,
        changed: Timestamp,
    ) -> Checkpoint<'a> {
        let mut recorded = BTreeMap::<_, Vec<_>>::new();
        for series in &result.past_alerts {
            let labels = without_state(&series.labels);
            recorded.entry(labels).or_default().push(series);
        }
        // If missing series can make the rule match, as with `absent(x)`, a past match may only mean that history is
        // unreadable. `ALERTS` must then confirm every past match. For other rules, it must confirm the matches from
        // before the rule's last edit.
        let trusted_from = match eval.rule.when().query.can_follow_from(Missing::Series) {
            true => eval.snapshot.wall,
            false => changed,
        };
        Checkpoint {
            result,
            recorded,
            found: BTreeMap::new(),
            step,
            now: result.present.time,
            changed,
            trusted_from,
            gaps: &result.present.gaps,
        }
    }

    /// Gives an empty `tracker` the alerts that exist after [`RuleResult::earlier`]. The same matches count as in
    /// [`Checkpoint::apply`], and the same alerts remain as by [`Checkpoint::allows`]. `prepare` completes their series.
    pub(crate) fn resume(
        &mut self,
        eval: &EvalContext<'_>,
        tracker: &mut Tracker,
        prepare: impl FnOnce(&mut Observation),
    ) {
        let result = self.result;
        let Some(earlier) = &result.earlier else {
            return;
        };
        let mut recorded = BTreeMap::<_, [StepSet; 2]>::new();
        for (labels, steps) in earlier.alerts() {
            let [any, firing] = recorded.entry(without_state(labels)).or_default();
            any.extend(steps.iter().cloned());
            if is_firing(labels) {
                firing.extend(steps.iter().cloned());
            }
        }

        let mut series = earlier.all_series();
        result.expanded.attach(&mut series);
        prepare(&mut series);
        earlier.resume(eval, tracker, series, |labels, element| {
            // `allows` needs to have seen the alert, even if no later step has its series.
            self.find(eval, element);
            let states = recorded.get(&alert_labels(eval, labels, element));
            let states = states.cloned().unwrap_or_default();
            self.evidence(eval, earlier, labels, element, states)
        });
    }

    /// `any` has the earlier steps at which `ALERTS` has the alert, and `firing` those at which it was not pending.
    fn evidence(
        &self,
        eval: &EvalContext<'_>,
        earlier: &EarlierResults,
        labels: &LabelSet,
        element: &Element,
        [any, firing]: [StepSet; 2],
    ) -> Evidence {
        let recorded_or_from = |time: Timestamp, is_doubtful: bool| {
            // `ALERTS` is written just after the evaluation.
            let recorded = any.iter().map(|one| one.start.saturating_sub(1)..one.end);
            let mut steps = StepSet::from_iter(recorded);
            if !is_doubtful {
                steps.extend(earlier.steps_from(time));
            }
            steps
        };
        // Only the last value is known. If labels depend on it, an earlier match may have been for another alert.
        let has_computed_labels = describe::series_of(labels) != *labels;
        let counted = match self.may_be_due_to_gap(eval, element) {
            true => any.clone(),
            false => recorded_or_from(
                self.trusted_from,
                has_computed_labels || self.lacks_past(&element.labels),
            ),
        };
        Evidence {
            counted,
            possible: recorded_or_from(self.changed, self.lacks_past(labels)),
            firing,
        }
    }

    /// Sets `was_firing` on each element of `observation` that `ALERTS` shows as firing at the observation's time.
    /// Removes each match that is from before `trusted_from` or may be due to a gap, unless `ALERTS` shows its alert.
    pub(crate) fn apply(&mut self, eval: &EvalContext<'_>, observation: &mut Observation) {
        let time = observation.time;
        for element in observation.elements_mut() {
            let mut states = self.find(eval, element).iter();
            element.was_firing =
                states.any(|series| has(series, time) && is_firing(&series.labels));
        }
        let (step, now) = (self.step, self.now);
        observation.when.matches.retain(|element| {
            // If a gap alone could cause this match, keep it only if `ALERTS` has the alert at exactly this step.
            // `is_recorded` also accepts the following step. Since a gap causes a match at every step, that would start
            // the alert one step early.
            if self.may_be_due_to_gap(eval, element) {
                return self
                    .find(eval, element)
                    .iter()
                    .any(|series| has(series, time));
            }
            let is_trusted = time >= self.trusted_from && !self.lacks_past(&element.labels);
            is_trusted || is_recorded(self.find(eval, element), time, step, now)
        });
    }

    /// Returns whether a replay may keep the alert with `labels` at `time`. If `time` is before the rule's last edit,
    /// or the alert's past samples are missing, `ALERTS` must show the alert at that time. Without this check,
    /// `keep_firing_for` could continue an alert through a period in which its rule did not exist.
    pub(crate) fn allows(&self, labels: &LabelSet, time: Timestamp) -> bool {
        (time >= self.changed && !self.lacks_past(labels))
            || self
                .found
                .get(labels)
                .is_some_and(|states| is_recorded(states, time, self.step, self.now))
    }

    fn may_be_due_to_gap(&self, eval: &EvalContext<'_>, element: &Element) -> bool {
        let mut gaps = self.gaps.iter();
        gaps.any(|gap| gap.affects(&element.labels) && gap.can_explain(eval.rule))
    }

    fn lacks_past(&self, labels: &LabelSet) -> bool {
        self.gaps
            .iter()
            .any(|gap| (gap.is_in_window || gap.has_only_stale_samples) && gap.affects(labels))
    }

    fn find(&mut self, eval: &EvalContext<'_>, element: &Element) -> &[&'a RangeSeries] {
        if self.recorded.is_empty() {
            return &[];
        }
        self.found
            .entry(describe::identity(eval, element))
            .or_insert_with_key(|labels| {
                let states = self.recorded.get(&alert_labels(eval, labels, element));
                states.cloned().unwrap_or_default()
            })
    }
}

/// Returns the labels of the alert with the identity `labels`, as [`without_state`] gives them for its `ALERTS` series.
fn alert_labels(eval: &EvalContext<'_>, labels: &LabelSet, element: &Element) -> LabelSet {
    let occurrence = Occurrence {
        labels,
        element,
        trend: Vec::new(),
        is_withheld: false,
    };
    let mut alert = describe::alert(eval, occurrence);
    alert.labels.remove(NAME_LABEL);
    LabelSet::from(&alert.labels)
}

fn without_state(recorded: &LabelSet) -> LabelSet {
    let mut labels = recorded.clone();
    labels.retain(|name, _| name != NAME_LABEL && name != ALERT_STATE);
    labels
}

fn is_firing(recorded: &LabelSet) -> bool {
    recorded.get(ALERT_STATE) == Some("firing")
}

/// Returns whether any of `states`, the pending and firing `ALERTS` series of one alert, has a point at `time` or at
/// a neighbouring step. The next step counts because `ALERTS` is written just after the evaluation. If that step is
/// after `now`, the previous one counts instead: the last evaluator may have stopped, and left the next sample to this
/// node.
fn is_recorded(states: &[&RangeSeries], time: Timestamp, step: Duration, now: Timestamp) -> bool {
    let neighbour = if time + step > now {
        time - step
    } else {
        time + step
    };
    states
        .iter()
        .any(|series| has(series, time) || has(series, neighbour))
}

fn has(series: &RangeSeries, time: Timestamp) -> bool {
    series
        .points
        .binary_search_by_key(&time, |point| point.0)
        .is_ok()
}
