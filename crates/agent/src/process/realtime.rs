//! Scheduling and memory locking, which keep the daemon responsive on an overloaded host.

use rustix::process::{Resource, getpid, getpriority_process, getrlimit, setpriority_process};

/// The lowest real-time priority, which still preempts all ordinary processes.
const PRIORITY: i32 = 1;
/// What a worker adds to the daemon's nice value. Six busy workers then weigh as much as one other thread.
const WORKER_NICENESS: i32 = 8;
/// The scheduler slice that the daemon asks for, in nanoseconds. It is the shortest that Linux allows.
const SLICE_NANOS: u64 = 100_000;
/// Bit of `CAP_IPC_LOCK` in a capability mask.
const CAP_IPC_LOCK: u64 = 1 << 14;

/// Switches the calling thread to `SCHED_FIFO`. If `inherit` is set, threads that it spawns get the
/// same policy.
///
/// # Errors
///
/// Fails without `CAP_SYS_NICE` or a sufficient `RLIMIT_RTPRIO`.
#[allow(unsafe_code)]
pub(crate) fn raise_thread_priority(inherit: bool) -> std::io::Result<()> {
    let policy = libc::SCHED_FIFO
        | if inherit {
            0
        } else {
            libc::SCHED_RESET_ON_FORK
        };
    // SAFETY: `parameters` outlives the call, which only reads it. PID 0 means the calling thread.
    let result = unsafe {
        let parameters = libc::sched_param {
            sched_priority: PRIORITY,
        };
        libc::sched_setscheduler(0, policy, &raw const parameters)
    };
    if result == 0 {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error())
    }
}

/// Asks for a short scheduler slice for the calling thread, and for the threads and processes that it starts.
///
/// A thread with a shorter slice runs sooner after it wakes, but gets no larger share of the CPU. So this needs no
/// privileges. It has no effect before Linux 6.12, or if the thread has another policy than the default one.
///
/// # Errors
///
/// Fails if a sandbox forbids the system calls.
#[expect(unsafe_code, reason = "rustix has no sched_setattr")]
pub(crate) fn shorten_slice() -> std::io::Result<()> {
    let mut attributes = scheduling_attributes()?;
    if attributes.sched_policy != libc::SCHED_OTHER as u32 {
        return Ok(());
    }
    attributes.sched_runtime = SLICE_NANOS;
    // SAFETY: `attributes` outlives the call, and has its own size in `size`. PID 0 means the calling thread.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw mut attributes, 0) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Returns the policy, nice value and slice of the calling thread.
#[expect(unsafe_code, reason = "rustix has no sched_getattr")]
fn scheduling_attributes() -> std::io::Result<libc::sched_attr> {
    // SAFETY: The struct has only integers, so zeros are valid. The kernel writes at most `size` bytes to it.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let size = size_of::<libc::sched_attr>();
        match libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) {
            0 => Ok(attributes),
            _ => Err(std::io::Error::last_os_error()),
        }
    }
}

/// Makes the calling worker yield to the threads for gossip, polls and alerts, which callers could otherwise outnumber.
pub(crate) fn lower_thread_priority() {
    // On Linux, each thread has its own value, and the process ID stands for the first thread.
    let lowered = getpriority_process(Some(getpid()))
        .and_then(|nice| setpriority_process(None, nice + WORKER_NICENESS));
    if let Err(error) = lowered {
        tracing::debug!(%error, "cannot lower the priority of a worker");
    }
}

/// Locks the process's current and future pages into RAM.
///
/// # Errors
///
/// Fails if `mlockall` fails or a finite `RLIMIT_MEMLOCK` applies. Locking under a limit would make
/// later allocations fail.
pub(crate) fn lock_memory() -> Result<(), String> {
    let unlimited = getrlimit(Resource::Memlock).current.is_none();
    if !unlimited
        && !has_cap_ipc_lock(&std::fs::read_to_string("/proc/self/status").unwrap_or_default())
    {
        return Err("requires CAP_IPC_LOCK or an unlimited RLIMIT_MEMLOCK".into());
    }

    use rustix::mm::MlockAllFlags;
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    rustix::mm::mlockall(flags).map_err(|e| std::io::Error::from(e).to_string())
}

fn has_cap_ipc_lock(status: &str) -> bool {
    let line = status.lines().find_map(|l| l.strip_prefix("CapEff:"));
    line.and_then(|l| u64::from_str_radix(l.trim(), 16).ok())
        .is_some_and(|caps| caps & CAP_IPC_LOCK != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_slice_is_inherited_and_keeps_the_nice_value() {
        let read = || scheduling_attributes().expect("a thread may read its attributes");
        let test = move || {
            lower_thread_priority();
            let before = read();
            shorten_slice().expect("it needs no privileges");
            let after = std::thread::spawn(read).join().expect("no panic");

            assert_eq!(after.sched_nice, before.sched_nice);
            // Kernels before 6.12 report no slice.
            let has_slices = before.sched_runtime > 0;
            assert_eq!(
                after.sched_runtime,
                if has_slices { SLICE_NANOS } else { 0 }
            );
        };
        std::thread::spawn(test).join().expect("the checks hold");
    }

    #[test]
    fn parses_effective_capabilities() {
        assert!(has_cap_ipc_lock("Name:\tx\nCapEff:\t000001ffffffffff\n"));
        assert!(
            !has_cap_ipc_lock("CapEff:\t0000000000000000\n")
                && !has_cap_ipc_lock("")
                && !has_cap_ipc_lock("CapEff: xyz")
        );
    }
}
