//! Decides when a difference from one Prometheus fails a run.

use super::About;
use crate::Scenario;
use crate::periods::Periods;

/// The seconds that a cluster gets after overlapping failures, besides the rule's past and the time for a message.
pub(super) const GRACE: u32 = 300;

/// What a run is held to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Standard {
    /// Nothing fails in it, or its scenario is strict. No difference is allowed.
    Exact,
    /// It is within the failure budget.
    NoHarm,
    /// It is beyond the failure budget.
    Guarantees,
}

pub(super) struct Strictness {
    pub(super) standard: Standard,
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
        // The search for the alert that a receiver fails on delays the others, and changes their messages.
        let needs_search = (scenario.faults.iter()).any(|fault| fault.kind.failed_rule().is_some());
        let standard = if scenario.is_strict {
            Standard::Exact
        } else if !scenario.is_within_budget() {
            Standard::Guarantees
        } else if disturbed.spans().is_empty() && !needs_search {
            Standard::Exact
        } else {
            Standard::NoHarm
        };
        Strictness {
            standard,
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
        self.standard != Standard::Guarantees
            || about.asked.unwrap_or(time) < self.calm_until
            || time >= self.converged + past
    }
}
