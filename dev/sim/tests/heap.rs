//! Counts each thread's heap allocations, as a measure of cost that does not depend on speed.

#![expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Calls `operation`, and returns its result and the bytes that it allocated, freed or not.
pub(crate) fn allocated_by<T>(operation: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.get();
    let result = operation();
    (result, ALLOCATED.get().wrapping_sub(before))
}

/// The state of this thread's heap at one time.
#[derive(Clone, Copy)]
pub(crate) struct Mark(usize);

impl Mark {
    pub(crate) fn now() -> Mark {
        Mark(ALLOCATED.get().wrapping_sub(FREED.get()))
    }

    /// Returns the bytes that this thread has allocated since the mark, and not freed.
    pub(crate) fn retained(self) -> usize {
        Mark::now().0.wrapping_sub(self.0)
    }
}

thread_local! {
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
    static FREED: Cell<usize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: Every call goes to `System` unchanged. The counters have no destructors and do not
// allocate, so they are usable at any point in a thread's life.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: The caller meets the same requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: The caller meets the same requirements.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: The caller meets the same requirements.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

fn count(allocated: usize, freed: usize) {
    ALLOCATED.set(ALLOCATED.get().wrapping_add(allocated));
    FREED.set(FREED.get().wrapping_add(freed));
}

#[test]
fn freed_memory_is_a_cost_but_is_not_retained() {
    let mark = Mark::now();
    let (kept, bytes) = allocated_by(|| {
        drop(std::hint::black_box(vec![1_u8; 1_000]));
        std::hint::black_box(vec![1_u8; 30])
    });
    assert_eq!(bytes, 1_030);
    assert_eq!(mark.retained(), kept.len());
}
