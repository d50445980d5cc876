//! Decides when a difference from one Prometheus fails a run.

use super::About;
use crate::Scenario;
use crate::periods::Periods;

/// The seconds that a cluster gets after overlapping failures, besides the rule's past and the time for a message.
pub(super) const GRACE: u32 = 300;

pub(super) struct Strictness {
    /// Whether the strict checks apply to the whole run.
    pub(super) is_exact: bool,
    pub(super) disturbed: Periods,
    /// The messages about earlier events are due before the first fault.
    calm_until: u32,
    /// When the strict checks apply again to a rule that reads no past.
    pub(super) converged: u32,
}

impl Strictness {
    pub(super) fn new(scenario: &Scenario) -> Strictness {
        let disturbed = scenario.disturbed();
        let first = scenario.faults.iter().map(|fault| fault.at).min();
        let last = disturbed.spans().last().map_or(0, |span| span.end);
        Strictness {
            is_exact: scenario.is_strict || scenario.is_within_budget(),
            disturbed,
            calm_until: first
                .unwrap_or(0)
                .saturating_sub(scenario.message_delay_max()),
            converged: last + scenario.message_delay_max() + GRACE,
        }
    }

    /// Returns whether the strict checks apply to an event at `time`. Beyond the budget, they do before the first
    /// fault and after the cluster has converged.
    pub(super) fn applies(&self, about: About<'_>, time: u32) -> bool {
        let past = about.inputs.map_or(0, |inputs| inputs.past);
        self.is_exact
            || about.asked.unwrap_or(time) < self.calm_until
            || time >= self.converged + past
    }
}
