//! Decides when all processes must be sampled to find what is using the host.

use crate::limits::{PROCESS_SWEEP_PAUSE, PROCESS_SWEEP_RATE, PROCESS_SWEEP_RATE_MAX};
use peermon_model::Instant;
use std::time::Duration;

/// Unexplained usage, in CPUs, that triggers a sweep.
pub(super) const CPU_THRESHOLD: f64 = 0.25;
/// The smallest unexplained change in memory, in bytes, that triggers a sweep.
const MEMORY_THRESHOLD: f64 = (32 << 20) as f64;

/// The host's usage in one round that the watched processes do not account for.
#[derive(Clone, Copy, Default)]
pub(super) struct Unexplained {
    pub(super) cpus: f64,
    /// Change in bytes.
    pub(super) memory: f64,
}

/// Starts a sweep promptly when unexplained usage changes, and ever less often while it is steady,
/// as it is with many short-lived processes.
#[derive(Default)]
pub(super) struct SweepTrigger {
    last_sweep: Option<Instant>,
    /// Number of sweeps since the last change.
    repeats: u32,
    cpus: f64,
    /// The lowest value of `cpus` since the last sweep started.
    cpus_min: f64,
    /// The sum of the changes in memory since the last sweep started.
    memory: f64,
}

impl SweepTrigger {
    pub(super) fn record(&mut self, unexplained: Unexplained) {
        self.cpus = unexplained.cpus.max(0.0);
        self.cpus_min = self.cpus_min.min(self.cpus);
        self.memory += unexplained.memory;
    }

    /// Returns whether a sweep of `processes` starts now. The first call always starts one.
    ///
    /// `listed_bytes` is the memory that a process needs to be among the top ones.
    pub(super) fn try_start(&mut self, now: Instant, processes: usize, listed_bytes: u64) -> bool {
        let memory_threshold = MEMORY_THRESHOLD.max(listed_bytes as f64 / 2.0);
        let has_changed =
            self.cpus >= self.cpus_min + CPU_THRESHOLD || self.memory.abs() >= memory_threshold;
        let repeats = if has_changed { 0 } else { self.repeats };

        let is_needed = has_changed || self.cpus >= CPU_THRESHOLD;
        let is_due = |last| is_needed && now.since(last) >= pause(processes, repeats);
        if !self.last_sweep.is_none_or(is_due) {
            return false;
        }

        self.last_sweep = Some(now);
        self.repeats = if has_changed { 0 } else { repeats + 1 };
        self.cpus_min = self.cpus;
        self.memory = 0.0;
        true
    }
}

/// Returns the time between the starts of two sweeps.
fn pause(processes: usize, repeats: u32) -> Duration {
    let at_rate = |rate| Duration::from_secs_f64(processes as f64 / rate);
    let shortest = PROCESS_SWEEP_PAUSE.max(at_rate(PROCESS_SWEEP_RATE_MAX));
    let backoff = shortest.saturating_mul(2_u32.saturating_pow(repeats));
    // Only a change is worth frequent sweeps, however few the processes are.
    let floor = PROCESS_SWEEP_PAUSE * u32::from(repeats > 0);
    backoff.min(at_rate(PROCESS_SWEEP_RATE)).max(floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which sweeps of 10,000 processes start.
    fn sweeps(seconds: u64, usage: impl Fn(u64) -> Unexplained) -> Vec<u64> {
        let mut trigger = SweepTrigger::default();
        let starts = |second: &u64| {
            trigger.record(usage(*second));
            trigger.try_start(Instant::from_millis(second * 1000), 10_000, 0)
        };
        (0..seconds).filter(starts).collect()
    }

    #[test]
    fn idle_host_is_swept_only_at_the_start() {
        assert_eq!(sweeps(1000, |_| Unexplained::default()), [0]);
    }

    #[test]
    fn steady_usage_backs_off_but_a_rise_does_not_wait() {
        let usage = |second| Unexplained {
            cpus: if second < 220 { 3.0 } else { 4.0 },
            memory: 0.0,
        };
        assert_eq!(sweeps(224, usage), [0, 5, 15, 35, 75, 142, 209, 220]);
    }

    #[test]
    fn slow_growth_adds_up() {
        let usage = |_| Unexplained {
            cpus: 0.0,
            memory: MEMORY_THRESHOLD / 16.0,
        };
        assert_eq!(sweeps(40, usage), [0, 16, 32]);
    }
}
