//! The clocks of the machine.

use crate::simulated;
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A system clock that is this close to the agreed time needs no correction. Gossip compares clocks to
/// within about a second.
const TOLERANCE: Duration = Duration::from_secs(2);

/// See [`Machine::agreed_boot_time`](crate::Machine::agreed_boot_time).
static AGREED_BOOT_TIME: AtomicU64 = AtomicU64::new(0);

/// Returns the time since the Unix epoch on which the nodes agree.
///
/// That is [`system_time`], unless [`set_agreed_boot_time`] shows it to be wrong. A jump of the system
/// clock is therefore never seen before other nodes have confirmed it.
pub fn unix_time() -> Duration {
    let system = system_time();
    let agreed = match with_boot_time(|time| time.load(Relaxed)) {
        0 => return system,
        micros => Duration::from_micros(micros) + uptime(),
    };
    if agreed.abs_diff(system) < TOLERANCE {
        system
    } else {
        agreed
    }
}

/// Sets the Unix time at which this machine booted by the clocks of the cluster, if that is known.
pub fn set_agreed_boot_time(time: Option<Duration>) {
    with_boot_time(|stored| stored.store(time.unwrap_or_default().as_micros() as u64, Relaxed));
}

/// Returns the time since the Unix epoch by this machine's clock, or zero if that is before it.
pub fn system_time() -> Duration {
    match simulated() {
        Some(machine) => machine.system_time(),
        None => UNIX_EPOCH.elapsed().unwrap_or_default(),
    }
}

/// Returns the monotonic time, for deadlines.
pub fn instant() -> Instant {
    match simulated() {
        Some(_) => tokio::time::Instant::now().into_std(),
        None => Instant::now(),
    }
}

/// Returns the time since boot, including the time spent suspended.
pub fn uptime() -> Duration {
    match simulated() {
        Some(machine) => machine.uptime(),
        None => read(ClockId::Boottime),
    }
}

/// Returns the time spent suspended since boot.
pub fn suspended_time() -> Duration {
    let awake = read(ClockId::Monotonic);
    read(ClockId::Boottime).saturating_sub(awake)
}

/// Returns the CPU time that this process has used.
pub fn process_time() -> Duration {
    read(ClockId::ProcessCPUTime)
}

/// Returns the CPU time that the calling thread has used.
pub fn thread_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

/// Reads a clock of the kernel. They all stand still on a simulated machine, whose work takes no time.
fn read(clock: ClockId) -> Duration {
    match simulated() {
        Some(_) => Duration::ZERO,
        None => clock_gettime(clock).try_into().unwrap_or_default(),
    }
}

fn with_boot_time<T>(access: impl FnOnce(&AtomicU64) -> T) -> T {
    match simulated() {
        Some(machine) => access(machine.agreed_boot_time()),
        None => access(&AGREED_BOOT_TIME),
    }
}
