//! Measurement of CPU time, for the CPU budget.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Runs `work`, and returns its result and the CPU time that it used on the calling thread. Unlike
/// the elapsed time, this does not grow when the host is busy.
pub fn measure_cpu<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = thread_time();
    let result = work();
    (result, thread_time().saturating_sub(before))
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
