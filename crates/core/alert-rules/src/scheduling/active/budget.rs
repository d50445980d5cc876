//! The limits of one evaluation of a rule.

use super::{EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX};
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Reservation};
use peermon_promql::{Budget, Error, FixedBudget};
use std::cell::{Cell, RefCell};

/// An evaluation reports its memory use to the ledger only when the use exceeds the last reported amount by this many
/// bytes. Most evaluations stay below that, and never take the ledger's lock.
const STEP_BYTES: usize = 1 << 20;

/// The memory and sample limits of one evaluation. The limits are fixed, so that clients' queries cannot make a rule
/// fail. The memory in use is reported to the ledger, which then grants less to clients.
pub(super) struct RuleBudget {
    limits: FixedBudget,
    used: Cell<usize>,
    memory: RefCell<Reservation>,
}

impl RuleBudget {
    pub(super) fn new(ledger: &Ledger) -> RuleBudget {
        RuleBudget {
            limits: FixedBudget::new(EVALUATION_BYTES_MAX, EVALUATION_SAMPLES_MAX),
            used: Cell::new(0),
            memory: RefCell::new(ledger.for_request(&Principal::Daemon)),
        }
    }

    pub(super) fn samples_left(&self) -> usize {
        self.limits.samples_left()
    }
}

impl Budget for RuleBudget {
    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.limits.reserve(bytes)?;
        self.used.update(|used| used + bytes);
        let mut memory = self.memory.borrow_mut();
        if self.used.get() > memory.bytes() + STEP_BYTES {
            memory.set(self.used.get());
        }
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.limits.release(bytes);
        self.used.update(|used| used.saturating_sub(bytes));
    }

    fn spend(&self, samples: usize) -> Result<(), Error> {
        self.limits.spend(samples)
    }
}
