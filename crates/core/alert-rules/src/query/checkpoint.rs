//! What `ALERTS` adds to the samples when a rule is replayed.
//!
//! Samples alone cannot tell when a rule was created, or whether `keep_firing_for` or `clear` has kept an
//! alert firing since before the replay. `ALERTS` is in the same log as the samples, so it survives as they do.

use super::RuleResult;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::Gap;
use crate::evaluation::observation::{Element, Observation};
use crate::tracking::describe::{self, Occurrence};
use crate::tracking::recording::ALERT_STATE;
use peermon_api::query::ResultSeries;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Labels, Timestamp};
use peermon_promql::Missing;
use std::collections::BTreeMap;
use std::time::Duration;

/// The recorded states of one rule's alerts.
pub(crate) struct Checkpoint<'a> {
    /// The `ALERTS` series, by the labels of their alert.
    recorded: BTreeMap<Labels, Vec<&'a ResultSeries>>,
    /// A cache of lookups in `recorded`, by [`describe::identity`].
    found: BTreeMap<LabelSet, Vec<&'a ResultSeries>>,
    step: Duration,
    changed: Timestamp,
    /// A replayed result before this time counts only if `ALERTS` shows an alert for it.
    trusted_from: Timestamp,
    /// The gaps of the present result. A replayed result that a gap makes unreliable also needs confirmation by
    /// `ALERTS`.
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
            let mut labels = series.labels.clone();
            labels.retain(|name, _| name != NAME_LABEL && name != ALERT_STATE);
            recorded.entry(labels).or_default().push(series);
        }
        // Unreadable history would make a rule such as `absent(x)` match, so all its past results need confirmation.
        let trusted_from = match eval.rule.when().query.can_follow_from(Missing::Series) {
            true => eval.snapshot.wall,
            false => changed,
        };
        Checkpoint {
            recorded,
            found: BTreeMap::new(),
            step,
            changed,
            trusted_from,
            gaps: &result.present.gaps,
        }
    }

    /// Sets `was_firing` on the results that `ALERTS` shows as firing. Removes the unreliable results that `ALERTS`
    /// does not confirm.
    pub(crate) fn apply(&mut self, eval: &EvalContext<'_>, observation: &mut Observation) {
        let time = observation.time;
        for element in observation.elements_mut() {
            element.was_firing = self.find(eval, element).iter().any(|series| {
                has(series, time)
                    && series
                        .labels
                        .get(ALERT_STATE)
                        .is_some_and(|state| state == "firing")
            });
        }
        let step = self.step;
        observation.when.matches.retain(|element| {
            // A result caused by a gap appears at every step. Require `ALERTS` at exactly this step, because the
            // tolerance of `is_recorded` would start the alert one step early.
            let is_explained =
                |gap: &Gap| gap.affects(&element.labels) && gap.can_explain(eval.rule);
            if self.gaps.iter().any(is_explained) {
                return self
                    .find(eval, element)
                    .iter()
                    .any(|series| has(series, time));
            }
            let is_trusted = time >= self.trusted_from && !self.lacks_past(&element.labels);
            is_trusted || is_recorded(self.find(eval, element), time, step)
        });
    }

    /// Returns whether the replayed alert with `labels` may still exist at `time`. Before the rule's last change, or if
    /// samples are missing, `ALERTS` must confirm the alert. Otherwise `keep_firing_for` could, for example, continue
    /// an alert through a period in which its rule was removed.
    pub(crate) fn allows(&self, labels: &LabelSet, time: Timestamp) -> bool {
        (time >= self.changed && !self.lacks_past(labels))
            || self
                .found
                .get(labels)
                .is_some_and(|states| is_recorded(states, time, self.step))
    }

    fn lacks_past(&self, labels: &LabelSet) -> bool {
        self.gaps
            .iter()
            .any(|gap| (gap.is_in_window || gap.has_only_stale_samples) && gap.affects(labels))
    }

    fn find(&mut self, eval: &EvalContext<'_>, element: &Element) -> &[&'a ResultSeries] {
        if self.recorded.is_empty() {
            return &[];
        }
        self.found
            .entry(describe::identity(eval, element))
            .or_insert_with_key(|labels| {
                let mut alert = describe::alert(
                    eval,
                    Occurrence {
                        labels,
                        element,
                        trend: Vec::new(),
                        is_withheld: false,
                    },
                );
                alert.labels.remove(NAME_LABEL);
                self.recorded
                    .get(&alert.labels)
                    .cloned()
                    .unwrap_or_default()
            })
    }
}

/// Returns whether `ALERTS` shows the alert at `time` or one step later. The later step counts because `ALERTS` is
/// written just after the evaluation.
fn is_recorded(states: &[&ResultSeries], time: Timestamp, step: Duration) -> bool {
    states
        .iter()
        .any(|series| has(series, time) || has(series, time + step))
}

fn has(series: &ResultSeries, time: Timestamp) -> bool {
    series
        .points
        .binary_search_by_key(&time, |point| point.0)
        .is_ok()
}
