//! Makes the GNU C library return freed memory to the kernel. Other C libraries do so by themselves.
#![allow(unsafe_code)]

/// Gives each large buffer its own mapping, which ends when the buffer is freed, and keeps little
/// free memory at the end of each thread's arena, which [`trim`] does not release.
///
/// By default, the library raises the first threshold to the largest buffer that was freed, and
/// then keeps up to twice that much free memory for each thread.
pub(crate) fn configure() {
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [
        (libc::M_MMAP_THRESHOLD, 1 << 20),
        (libc::M_TRIM_THRESHOLD, 128 << 10),
        (libc::M_TOP_PAD, 32 << 10),
    ] {
        // SAFETY: The call takes only integers, and any thresholds are valid at any time.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Returns the free pages between allocations, such as those of series that have ended.
pub(crate) fn trim() {
    // SAFETY: The call locks each arena, and releases only memory that is not in use.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
