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

/// Returns the CPU time of any process in this PID namespace, or `None` if it does not exist.
#[allow(unsafe_code)]
pub(crate) fn process_time(pid: u32) -> Option<Duration> {
    /// The low bits of the ID of a process's clock, from the kernel's `posix-timers_types.h`.
    /// `clock_getcpuclockid` would give the same ID, but needs a second system call.
    const CPUCLOCK_SCHED: i32 = 2;

    let clock = (!i32::try_from(pid).ok()?).checked_mul(8)? | CPUCLOCK_SCHED;
    let mut time = std::mem::MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: The pointer is valid for one `timespec`, which the call has written if it returns 0.
    let time = unsafe {
        (libc::clock_gettime(clock, time.as_mut_ptr()) == 0).then(|| time.assume_init())
    }?;
    Some(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_a_process_grows_until_it_has_ended() {
        let before = process_time(std::process::id());
        let mut child = std::process::Command::new("true").spawn().expect("a child");
        child.wait().expect("its status");
        assert!(before.is_some() && process_time(std::process::id()) > before);
        assert_eq!(process_time(child.id()), None);
    }
}
