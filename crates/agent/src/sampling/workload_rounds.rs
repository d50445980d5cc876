//! Keeps the rounds from which the rates of workloads are calculated.

use peermon_api::workloads as metrics;
use peermon_model::Samples;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The last two rounds that measured workloads, oldest first. Rates are calculated from them.
#[derive(Debug, Default)]
pub(crate) struct WorkloadRounds(Mutex<[Option<Arc<Samples>>; 2]>);

impl WorkloadRounds {
    pub(crate) fn record(&self, round: &Arc<Samples>) {
        let before = round.list.iter().take(round.reused.start);
        let mut fresh = before.chain(round.list.iter().skip(round.reused.end));
        if fresh.any(|sample| sample.metric.is(&metrics::CPU)) {
            let mut rounds = self.lock();
            *rounds = [rounds[1].take(), Some(Arc::clone(round))];
        }
    }

    /// Returns the earlier and the later round.
    pub(crate) fn latest(&self) -> [Option<Arc<Samples>>; 2] {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Arc<Samples>>; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
