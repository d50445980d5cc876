//! The real memory of the process, and how much of it the work of each principal may use.

use crate::Principal;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The precision of the peak, which spares most allocations a second locked instruction.
const PEAK_STEP_BYTES: usize = 16 << 10;

/// The counters of an allocator, in bytes.
#[derive(Debug, Default)]
pub struct Heap {
    allocated: AtomicUsize,
    /// The most that was allocated since the ledger last looked.
    peak: AtomicUsize,
    /// Stacks, the memory of C libraries, and the gaps between allocations.
    overhead: AtomicUsize,
}

impl Heap {
    /// Creates counters that are zero.
    pub const fn new() -> Heap {
        Heap {
            allocated: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            overhead: AtomicUsize::new(0),
        }
    }

    /// Counts an allocation.
    #[inline]
    pub fn add(&self, bytes: usize) {
        let allocated = self.allocated.fetch_add(bytes, Relaxed) + bytes;
        if allocated > self.peak.load(Relaxed) + PEAK_STEP_BYTES {
            self.raise_peak();
        }
    }

    /// Reads the heap again, so that a thread that was preempted cannot report memory that has since been freed with its charge.
    #[cold]
    fn raise_peak(&self) {
        let raise = |peak: usize| Some(peak.max(self.allocated()));
        self.peak.try_update(Relaxed, Relaxed, raise).ok();
    }

    /// Counts the end of an allocation.
    #[inline]
    pub fn remove(&self, bytes: usize) {
        self.allocated.fetch_sub(bytes, Relaxed);
    }

    /// Takes the kernel's count of the process's private memory, which includes what the allocator does not see.
    pub fn set_resident(&self, bytes: usize) {
        self.overhead
            .store(bytes.saturating_sub(self.allocated()), Relaxed);
    }

    pub(super) fn allocated(&self) -> usize {
        self.allocated.load(Relaxed)
    }

    pub(super) fn used(&self) -> usize {
        self.allocated() + self.overhead.load(Relaxed)
    }

    pub(super) fn take_peak(&self) -> usize {
        self.peak.swap(self.allocated(), Relaxed)
    }
}

/// Who has chosen some work. Each value is the percentage of the process's limit at which that work stops. The rest is for
/// code, socket buffers, and work that has not yet reached its next check.
#[derive(Clone, Copy, Debug)]
pub(super) enum Trust {
    Guest = 75,
    User = 82,
    Administrator = 88,
}

impl Trust {
    /// Returns `None` for work that never stops.
    pub(super) fn of(principal: &Principal) -> Option<Trust> {
        use Principal::*;
        Some(match principal {
            Host | Daemon | Rule(_) => return None,
            Guest(_) | Listener(_) | UntrustedRule(_) => Trust::Guest,
            Remote(_, client) if matches!(**client, Guest(_)) => Trust::Guest,
            User(name) if &**name == "root" => Trust::Administrator,
            User(_) | Token(_) | ProxyUser(_) | Remote(..) => Trust::User,
            // A member asks in its own name for the rules that span nodes.
            Administrator(_) | Source(_) | Module(_) | Peer(_) => Trust::Administrator,
        })
    }
}

/// The memory of a process, and its limit in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backstop {
    pub(super) heap: &'static Heap,
    pub(super) limit: usize,
}

impl Backstop {
    /// Returns what work that has `held` bytes may hold, which is less than that if the process uses too much.
    pub(super) fn limit_for(self, trust: Trust, held: usize) -> usize {
        (self.limit / 100 * trust as usize + held).saturating_sub(self.heap.used())
    }
}
