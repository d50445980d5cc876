//! Limits that apply to all readers of the host.

/// Maximum size of a file read by a collector. `/proc/stat` is about 1 MB with 8,000 CPUs.
pub const FILE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a single-value file. sysfs files hold at most one page.
pub const VALUE_FILE_BYTES_MAX: usize = 4096;
/// Maximum number of disks reported. Large storage servers have a few hundred.
pub const DISKS_MAX: usize = 1024;
/// Stack size of threads that read the host. Loading NVML takes over 256 KiB in an unoptimised
/// build, and only the pages in use take memory.
pub const THREAD_STACK_BYTES: usize = 1 << 20;
