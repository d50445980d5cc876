//! Reads the host's facts with a timeout.

use crate::executor::{Outcome, TimeoutExecutor, Timeouts};
use crate::facts::gather;
use crate::limits::FACTS_TIMEOUT;
use peermon_host::Root;
use peermon_model::Facts;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The thread that reads the facts, and its latest result.
pub(super) struct FactsReader {
    /// The facts are the task's state, so a result that arrives after the timeout is not lost.
    executor: TimeoutExecutor<(), Facts, Root, ()>,
    latest: Facts,
}

impl FactsReader {
    pub(super) fn new() -> Self {
        let timeouts = Timeouts {
            task: FACTS_TIMEOUT,
            total: FACTS_TIMEOUT,
            stuck_max: 1,
        };
        FactsReader {
            executor: TimeoutExecutor::new("peermon-facts", gather_into, timeouts),
            latest: Facts::default(),
        }
    }

    /// Returns the current facts, or the latest ones if reading them takes too long.
    pub(super) fn read(&mut self, root: &Root) -> Facts {
        if let Some(((), late)) = self.executor.take_recovered().pop() {
            self.latest = late;
        }
        let outcome = self.executor.run(vec![((), Facts::default())], root).pop();
        if let Some(((), Outcome::Done { state, .. })) = outcome {
            self.latest = state;
        }
        self.latest.clone()
    }
}

fn gather_into(facts: &mut Facts, root: &Root) {
    if let Ok(gathered) = catch_unwind(AssertUnwindSafe(|| gather(root))) {
        *facts = gathered;
    }
}
