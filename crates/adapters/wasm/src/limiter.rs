//! Limits the memory and tables of each module, and the memory of all modules together.

use crate::{MEMORY_BYTES_MAX, TOTAL_MEMORY_BYTES_MAX};
use std::sync::atomic::{AtomicUsize, Ordering};
use wasmi::errors::{LimiterError, MemoryError, TableError};
use wasmi::{ResourceLimiter, StoreLimits, StoreLimitsBuilder};

/// One element for each function that a module may have.
const TABLE_ELEMENTS_MAX: usize = 10_000;
/// Compilers produce one table for indirect calls, and sometimes one for references.
const TABLES_MAX: usize = 2;

/// The memory of all modules in this process.
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The limits of one module. Dropping it returns the module's memory to the others.
pub(crate) struct Limiter {
    own: StoreLimits,
    bytes: usize,
}

impl Limiter {
    pub(crate) fn new() -> Limiter {
        let own = StoreLimitsBuilder::new()
            .memory_size(MEMORY_BYTES_MAX)
            .tables(TABLES_MAX)
            .table_elements(TABLE_ELEMENTS_MAX)
            .trap_on_grow_failure(true)
            .build();
        Limiter { own, bytes: 0 }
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
        let growth = desired - current;
        self.bytes += growth;
        if TOTAL_BYTES.fetch_add(growth, Ordering::Relaxed) + growth > TOTAL_MEMORY_BYTES_MAX {
            self.bytes -= growth;
            TOTAL_BYTES.fetch_sub(growth, Ordering::Relaxed);
            return Err(LimiterError::ResourceLimiterDeniedAllocation);
        }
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

impl Drop for Limiter {
    fn drop(&mut self) {
        TOTAL_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_module() -> Result<Limiter, LimiterError> {
        let mut limiter = Limiter::new();
        limiter.memory_growing(0, MEMORY_BYTES_MAX, None)?;
        Ok(limiter)
    }

    #[test]
    fn modules_share_one_limit() {
        let mut modules = Vec::from_iter((0..16).map_while(|_| full_module().ok()));
        assert_eq!(modules.len(), TOTAL_MEMORY_BYTES_MAX / MEMORY_BYTES_MAX);
        modules.pop();
        assert!(full_module().is_ok());
    }
}
