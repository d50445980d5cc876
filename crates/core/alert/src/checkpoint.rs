//! What `ALERTS` adds to the samples when a rule is replayed.
//!
//! Samples alone cannot tell when a rule was created, or whether `keep_firing_for` or `clear` has kept an
//! alert firing since before the replay. `ALERTS` is in the same log as the samples, so it survives as they do.

use crate::describe::{self, Occurrence};
use crate::observation::{Element, Observation};
use crate::output::ALERT_STATE;
use crate::setting::Setting;
use peermon_api::query::ResultSeries;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Labels, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// The recorded states of one rule's alerts.
pub(crate) struct Checkpoint<'a> {
    /// By the labels of the alert.
    recorded: BTreeMap<Labels, Vec<&'a ResultSeries>>,
    /// The same by identity, for the results that have been looked up.
    found: BTreeMap<LabelSet, Vec<&'a ResultSeries>>,
    step: Duration,
    /// Results before this time count only if they were recorded.
    trusted_from: Timestamp,
}

impl<'a> Checkpoint<'a> {
    /// `alerts` is the result of a range query with this `step`, and the rule was last `changed` at that time.
    pub(crate) fn new(
        setting: &Setting<'_>,
        alerts: &'a [ResultSeries],
        step: Duration,
        changed: Timestamp,
    ) -> Checkpoint<'a> {
        let mut recorded = BTreeMap::<_, Vec<_>>::new();
        for series in alerts {
            let mut labels = series.labels.clone();
            labels.retain(|name, _| name != NAME_LABEL && name != ALERT_STATE);
            recorded.entry(labels).or_default().push(series);
        }
        // History that is lost or out of reach must not look like a fault.
        let trusted_from = match setting.rule.when().query.can_follow_from_missing_data() {
            true => setting.moment.wall,
            false => changed,
        };
        Checkpoint {
            recorded,
            found: BTreeMap::new(),
            step,
            trusted_from,
        }
    }

    /// Marks the results whose alerts were firing, and removes those that cannot have had one.
    pub(crate) fn apply(&mut self, setting: &Setting<'_>, observation: &mut Observation) {
        let time = observation.time;
        let has = |series: &ResultSeries, time| {
            series
                .points
                .binary_search_by_key(&time, |point| point.0)
                .is_ok()
        };
        for element in observation.elements_mut() {
            element.was_firing = self.find(setting, element).iter().any(|series| {
                has(series, time)
                    && series
                        .labels
                        .get(ALERT_STATE)
                        .is_some_and(|state| state == "firing")
            });
        }
        if time < self.trusted_from {
            // A state is written just after its evaluation, so it shows at the next step.
            let next = time + self.step;
            observation.when.holds.retain(|element| {
                self.find(setting, element)
                    .iter()
                    .any(|series| has(series, time) || has(series, next))
            });
        }
    }

    fn find(&mut self, setting: &Setting<'_>, element: &Element) -> &[&'a ResultSeries] {
        if self.recorded.is_empty() {
            return &[];
        }
        self.found
            .entry(describe::identity(setting, element))
            .or_insert_with_key(|labels| {
                let mut alert = describe::alert(
                    setting,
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
