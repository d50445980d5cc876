//! Makes the GNU C library return freed memory to the kernel. Other C libraries do so by themselves.
//!
//! Each thread allocates from an *arena*. [`trim`] releases the gaps in all arenas, but the free end of an arena is
//! released only when a block of that arena is freed, and only above a threshold. The threshold is normally low. A
//! dashboard would then fault the same memory in for each of its queries, so [`expect_burst`] raises it for a while.
#![allow(unsafe_code)]

use std::sync::{Mutex, PoisonError};

/// Larger blocks get a mapping of their own, which ends when they are freed.
const MAPPED_BYTES_MIN: i32 = 1 << 20;
/// The free memory that the end of an arena can keep.
const QUIET_BYTES: i32 = 128 << 10;
const BURST_BYTES: i32 = 4 << 20;
/// A burst ends after this many calls of [`handle_tick`] without one of [`expect_burst`].
const BURST_TICKS: u8 = 2;

/// The ticks that remain of a burst, or `None` if this process keeps the library's defaults.
static BURST: Mutex<Option<u8>> = Mutex::new(None);

/// Sets fixed thresholds. The other functions change them only after this call.
///
/// By default, the library raises its thresholds to the largest block that was freed, and then keeps up to twice that
/// much free memory for each thread.
pub fn configure() {
    *BURST.lock().unwrap_or_else(PoisonError::into_inner) = Some(0);
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [
        (libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN),
        (libc::M_TOP_PAD, 32 << 10),
    ] {
        // SAFETY: The call takes only integers, and any thresholds are valid at any time.
        unsafe { libc::mallopt(parameter, bytes) };
    }
    keep_free(QUIET_BYTES);
}

/// Lets the arenas keep a few MiB of freed memory for the next seconds, because similar work will probably follow.
pub fn expect_burst() {
    update_burst(|_| BURST_TICKS, || ());
}

/// Counts down to the end of a burst. Call it once a second.
pub fn handle_tick() {
    update_burst(|ticks| ticks.saturating_sub(1), || ());
}

/// Releases the free end of the calling thread's arena. An arena outlives its thread, and may never be used again.
pub(crate) fn handle_thread_end() {
    // Freeing a large block makes the library check the threshold. A burst that goes on raises that again.
    let free_block = || {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(
            QUIET_BYTES as usize,
        )));
    };
    update_burst(|_| 0, free_block);
}

/// Returns the free pages between allocations, such as those of series that have ended.
pub fn trim() {
    // SAFETY: The call locks each arena, and releases only memory that is not in use.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Changes the remaining ticks and the threshold, and calls `then` before another thread can change them again.
fn update_burst(change: fn(u8) -> u8, then: fn()) {
    let mut burst = BURST.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(ticks) = burst.as_mut() else {
        return;
    };
    let before = std::mem::replace(ticks, change(*ticks));
    match (before, *ticks) {
        (0, 1..) => keep_free(BURST_BYTES),
        (1.., 0) => keep_free(QUIET_BYTES),
        _ => {}
    }
    then();
}

fn keep_free(bytes: i32) {
    // SAFETY: The call takes only integers, and any threshold is valid at any time.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, bytes);
    }
}
