//! The interface through which the daemon gets its samples.

use crate::schedule::Demand;
use peermon_model::{Facts, Instant, Samples, Selector};
use std::time::Duration;

/// The reads of a round, which can block indefinitely. They never panic.
pub type Work = Box<dyn FnOnce() + Send>;

/// A source of samples and facts: the local host or a replayed trace.
pub trait Source: Send {
    /// Begins a round, which the next call of [`Source::round`] completes. Calling this is optional.
    ///
    /// Running the result saves the hand-over to a worker thread. If it has not returned after
    /// [`COLLECTOR_TIMEOUT`](crate::limits::COLLECTOR_TIMEOUT), another thread should complete the round.
    fn begin_round(&mut self, _: Instant) -> Option<Work> {
        None
    }
    /// Collects one round of samples. Rates cover the time since the previous collection.
    fn round(&mut self, now: Instant) -> Samples;
    /// Sets the demand for subsequent rounds. Sources with negligible cost can ignore it.
    fn set_demand(&mut self, _: Demand) {}
    /// Sets the metrics that subscribers want, and how often, so that their collectors do not idle.
    fn set_wanted(&mut self, _: &[(Selector, Duration)]) {}
    /// Returns the host's facts. This costs more than a round, so call it only every few minutes.
    fn facts(&mut self) -> Facts;
}
