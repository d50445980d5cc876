//! The interface through which the daemon gets its samples.

use crate::schedule::Demand;
use peermon_model::{Facts, Instant, Samples, Selector};
use std::time::Duration;

/// A source of samples and facts: the local host or a replayed trace.
pub trait Source: Send {
    /// Collects one round of samples. Rates cover the time since the previous collection.
    fn round(&mut self, now: Instant) -> Samples;
    /// Sets the demand for subsequent rounds. Sources with negligible cost can ignore it.
    fn set_demand(&mut self, _: Demand) {}
    /// Sets the metrics that subscribers want, and how often, so that their collectors do not idle.
    fn set_wanted(&mut self, _: &[(Selector, Duration)]) {}
    /// Returns the host's facts. This costs more than a round, so call it only every few minutes.
    fn facts(&mut self) -> Facts;
}
