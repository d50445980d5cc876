//! Measures the heap and the traffic of each daemon, although all share one process.
#![expect(unsafe_code, reason = "it implements an allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What one run of a daemon uses.
#[derive(Debug, Default)]
pub struct Usage {
    heap: AtomicUsize,
    sent: AtomicUsize,
}

impl Usage {
    /// Returns the bytes that it has allocated and that are not freed. It is zero without the [`TaggingAllocator`].
    pub fn heap_bytes(&self) -> usize {
        self.heap.load(Relaxed)
    }

    /// Returns the bytes that it has sent to other nodes, without the headers of TCP, UDP and IP.
    pub fn sent_bytes(&self) -> usize {
        self.sent.load(Relaxed)
    }

    pub(crate) fn add_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes, Relaxed);
    }
}

type Owner = Option<&'static Usage>;

thread_local! {
    /// The daemon whose task was polled last.
    static OWNER: Cell<Owner> = const { Cell::new(None) };
}

pub(crate) fn set_owner(usage: &'static Usage) {
    OWNER.set(Some(usage));
}

/// Runs code of the simulator within a daemon's task, without charging the daemon.
pub(crate) fn uncharged<T>(work: impl FnOnce() -> T) -> T {
    let owner = OWNER.take();
    let result = work();
    OWNER.set(owner);
    result
}

/// A global allocator that writes after each block which daemon has allocated it.
#[derive(Debug)]
pub struct TaggingAllocator;

// SAFETY: Each block is the start of a block of `System` that has room for the tag, and is freed with the same layout.
unsafe impl GlobalAlloc for TaggingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Ok((whole, offset)) = layout.extend(Layout::new::<Owner>()) else {
            return std::ptr::null_mut();
        };
        // SAFETY: The size is not zero.
        let block = unsafe { System.alloc(whole) };
        if block.is_null() {
            return block;
        }

        let owner = OWNER
            .get()
            .filter(|_| peermon_platform::simulated().is_some());
        if let Some(owner) = owner {
            owner.heap.fetch_add(layout.size(), Relaxed);
        }
        // SAFETY: The tag is within the block.
        unsafe { block.add(offset).cast::<Owner>().write_unaligned(owner) };
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Ok((whole, offset)) = layout.extend(Layout::new::<Owner>()) else {
            return;
        };
        // SAFETY: `alloc` has written the tag there.
        if let Some(owner) = unsafe { block.add(offset).cast::<Owner>().read_unaligned() } {
            owner.heap.fetch_sub(layout.size(), Relaxed);
        }
        // SAFETY: `alloc` got the block with this layout.
        unsafe { System.dealloc(block, whole) };
    }
}
