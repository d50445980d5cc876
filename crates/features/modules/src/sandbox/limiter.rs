//! Limits the memory and tables of each module, and the memory of all modules together.

use crate::sandbox::MEMORY_BYTES_MAX;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Pool, Reservation};
use wasmi::errors::{LimiterError, MemoryError, TableError};
use wasmi::{ResourceLimiter, StoreLimits, StoreLimitsBuilder};

/// One element for each function that a module may have.
const TABLE_ELEMENTS_MAX: usize = 10_000;
/// Compilers produce one table for indirect calls, and sometimes one for references.
const TABLES_MAX: usize = 2;

/// The limits of one module. Dropping it returns the module's memory to the others.
pub(super) struct Limiter {
    own: StoreLimits,
    module: Principal,
    memory: Reservation,
}

impl Limiter {
    pub(super) fn new(ledger: &Ledger, module: Principal) -> Limiter {
        let own = StoreLimitsBuilder::new()
            .memory_size(MEMORY_BYTES_MAX)
            .tables(TABLES_MAX)
            .table_elements(TABLE_ELEMENTS_MAX)
            .trap_on_grow_failure(true)
            .build();
        let memory = ledger.reservation(Pool::Modules, module.clone());
        Limiter {
            own,
            module,
            memory,
        }
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        if !self.own.memory_growing(current, desired, maximum)? {
            return Ok(false);
        }
        let bytes = self.memory.bytes() + desired - current;
        if bytes > self.memory.limit() {
            self.memory.note_refusal(&self.module);
            return Err(LimiterError::ResourceLimiterDeniedAllocation);
        }
        self.memory.set(bytes);
        Ok(true)
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        self.own.table_growing(current, desired, maximum)
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        self.own.memory_grow_failed(error)
    }

    fn table_grow_failed(&mut self, error: &TableError) -> Result<(), LimiterError> {
        self.own.table_grow_failed(error)
    }

    fn instances(&self) -> usize {
        self.own.instances()
    }

    fn tables(&self) -> usize {
        self.own.tables()
    }

    fn memories(&self) -> usize {
        self.own.memories()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_module(ledger: &Ledger) -> Result<Limiter, LimiterError> {
        let mut limiter = Limiter::new(ledger, Principal::Daemon);
        limiter.memory_growing(0, MEMORY_BYTES_MAX, None)?;
        Ok(limiter)
    }

    #[test]
    fn modules_share_one_limit() {
        let ledger = Ledger::default();
        let mut modules = Vec::from_iter((0..16).map_while(|_| full_module(&ledger).ok()));
        assert_eq!(
            modules.len(),
            ledger.usage(Pool::Modules).limit / MEMORY_BYTES_MAX
        );
        modules.pop();
        assert!(full_module(&ledger).is_ok());
    }
}
