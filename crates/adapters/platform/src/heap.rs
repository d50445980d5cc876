//! Counts what the process allocates.
#![expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use peermon_model::memory::Heap;
use std::alloc::{GlobalAlloc, Layout, System};

/// Stays at zero unless [`Counting`] is the global allocator, so that simulated machines do not affect each other.
pub static HEAP: Heap = Heap::new();

/// The system's allocator, counted in [`HEAP`].
#[derive(Debug)]
pub struct Counting;

// SAFETY: Each call is passed on to `System` unchanged, and counting neither allocates nor panics.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(unsafe { System.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(unsafe { System.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let block = unsafe { System.realloc(block, layout, size) };
        if !block.is_null() {
            HEAP.remove(chunk_size(layout.size()));
        }
        count(block, size)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        HEAP.remove(chunk_size(layout.size()));
        unsafe { System.dealloc(block, layout) }
    }
}

fn count(block: *mut u8, size: usize) -> *mut u8 {
    if !block.is_null() {
        HEAP.add(chunk_size(size));
    }
    block
}

/// Returns what the GNU C library takes for `size` bytes. A string of one byte takes 32.
fn chunk_size(size: usize) -> usize {
    (size + 8).next_multiple_of(16).max(32)
}
