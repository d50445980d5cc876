//! Makes the GNU C library return freed memory to the kernel. Other C libraries do so by themselves.
#![allow(unsafe_code)]

/// Gives each large buffer its own mapping, which ends when the buffer is freed.
///
/// By default, the library raises this threshold to the largest buffer that was freed, and then
/// keeps up to twice that much free memory for each thread.
pub(crate) fn configure() {
    #[cfg(target_env = "gnu")]
    for parameter in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        const THRESHOLD_BYTES: libc::c_int = 1 << 20;
        // SAFETY: The call takes only integers, and any thresholds are valid at any time.
        unsafe { libc::mallopt(parameter, THRESHOLD_BYTES) };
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
