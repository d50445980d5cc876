//! Read-only access to the kernel's clock discipline through `adjtimex(2)`.

use std::time::Duration;

/// Synchronisation state of the system clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockState {
    /// Whether a time service is synchronising the clock.
    pub synchronised: bool,
    /// Absolute clock offset, as last reported to the kernel by the time service.
    pub offset: Duration,
}

/// Returns the clock state, or `None` if the system call is not permitted.
pub fn read() -> Option<ClockState> {
    let (_, timex) = read_raw()?;
    let nanos_per_unit = if timex.status & libc::STA_NANO != 0 {
        1
    } else {
        1_000
    };
    Some(ClockState {
        synchronised: timex.status & libc::STA_UNSYNC == 0,
        offset: Duration::from_nanos(timex.offset.unsigned_abs().saturating_mul(nanos_per_unit)),
    })
}

/// Returns the maximum error of the clock in seconds, or `None` if it is not synchronised.
pub fn max_error_seconds() -> Option<f64> {
    let (state, timex) = read_raw()?;
    (state != libc::TIME_ERROR).then_some(timex.maxerror as f64 / 1e6)
}

/// Returns the status code and the full `timex` structure, or `None` if the call fails.
#[allow(unsafe_code)]
pub fn read_raw() -> Option<(i32, libc::timex)> {
    // SAFETY: `timex` contains only integers, so all zeros is a valid value. With `modes` set to 0
    // the call is read-only. The kernel writes only within the structure, which outlives the call.
    let (state, timex) = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut timex), timex)
    };
    (state >= 0).then_some((state, timex))
}
