//! CPU time by mode, from `/proc/stat`.

use super::{Collector, Round, Setup};
use crate::container::CachedLimits;
use crate::error::FirstError;
use crate::metrics::{metrics, push, push_labelled, push_opt, vital};
use crate::rate::{RateTracker, time_ratio};
use peermon_host::CollectError;
use peermon_host::procfs::{CpuTimes, cpu_lines};
use peermon_host::text::{lossy_str, split_fields};
use peermon_model::Unit::{Ratio, Seconds};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::HashMap;
use std::time::Duration;

metrics! {
    BUSY = vital("cpu.busy");
    IOWAIT = vital("cpu.iowait");
    STEAL = vital("cpu.steal");
    SYSTEM_MAX = vital("cpu.system.max3m");
    USER = &Metric::gauge("peermon_cpu_user_ratio", Ratio,
        "Fraction of CPU time spent in user mode over the last interval.");
    SYSTEM = &Metric::gauge("peermon_cpu_system_ratio", Ratio,
        "Fraction of CPU time spent in the kernel, including interrupts, over the last \
         interval.");
    CPU_BUSY = &Metric::gauge("peermon_cpu_thread_busy_ratio", Ratio,
        "Fraction of time the CPU was busy over the last interval.")
        .with_labels(&["cpu"]);
    CPU_SYSTEM_RATIO = &Metric::gauge("peermon_cpu_thread_system_ratio", Ratio,
        "Fraction of time the CPU spent in the kernel, including interrupts, over the last \
         interval.")
        .with_labels(&["cpu"]);
    CPU_IOWAIT_RATIO = &Metric::gauge("peermon_cpu_thread_iowait_ratio", Ratio,
        "Fraction of time the CPU was idle waiting for I/O over the last interval.")
        .with_labels(&["cpu"]);
    SECONDS = &Metric::counter("node_cpu_seconds_total", Seconds,
        "Time the CPU spent in each mode.")
        .with_labels(&["cpu", "mode"]);
    GUEST_SECONDS = &Metric::counter("node_cpu_guest_seconds_total", Seconds,
        "Time the CPU spent running guests. Included in its user and nice time.")
        .with_labels(&["cpu", "mode"]);
}

/// The metric and `mode` label of each column of a `cpu` line in `/proc/stat`.
const MODES: [(&&Metric, &str); 10] = [
    (&SECONDS, "user"),
    (&SECONDS, "nice"),
    (&SECONDS, "system"),
    (&SECONDS, "idle"),
    (&SECONDS, "iowait"),
    (&SECONDS, "irq"),
    (&SECONDS, "softirq"),
    (&SECONDS, "steal"),
    (&GUEST_SECONDS, "user"),
    (&GUEST_SECONDS, "nice"),
];

/// Time resolution of [`WindowedMax`].
const BUCKET_WIDTH: Duration = Duration::from_secs(5);

/// Fractions of CPU time over one interval.
struct Ratios {
    user: f64,
    system: f64,
    iowait: f64,
    steal: f64,
    busy: f64,
}

struct Cpu {
    ticks_per_second: f64,
    previous: RateTracker<CpuTimes>,
    cpus: HashMap<String, CpuState>,
    limits: CachedLimits,
    container_seconds: RateTracker<f64>,
    system_peak: WindowedMax,
}

struct CpuState {
    labels: LabelValues,
    /// The labels of each counter, indexed like [`MODES`].
    mode_labels: [LabelValues; MODES.len()],
    previous: CpuTimes,
    /// Highest value seen of each counter. Scrapers would take any decrease for a reset.
    reported: [u64; 10],
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Cpu {
        ticks_per_second: setup.root.ticks_per_second(),
        previous: RateTracker::default(),
        cpus: HashMap::new(),
        limits: CachedLimits::new(&setup.root),
        container_seconds: RateTracker::default(),
        system_peak: WindowedMax::new(setup.system_window),
    })
}

impl Collector for Cpu {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let stat = round.stat()?;
        let text = stat.text();

        let mut errors = FirstError::default();
        let mut totals = None;
        let mut online = 0;
        for line in cpu_lines(&text) {
            let Some(times) = errors.check(CpuTimes::parse(&text, line)) else {
                continue;
            };
            match split_fields(line)
                .next()
                .and_then(|label| label.strip_prefix(b"cpu"))
            {
                None | Some(b"") => {
                    let previous = self.previous.replace(round.now, times);
                    totals = previous.and_then(|(_, old)| ratios(&old, &times));
                }
                Some(id) => {
                    if round.with_details {
                        self.push_cpu(&lossy_str(id), times, out);
                    }
                    online += 1;
                }
            }
        }

        let container = self.container_usage(round.now, online);
        if let (Some(totals), Some((cpus, used))) = (&mut totals, container) {
            // Unused quota is only worth as much as the host has idle.
            let host_idle = (1.0 - totals.busy) * f64::from(online);
            totals.busy = used.max(1.0 - host_idle / cpus);
        }
        self.push_totals(round.now, totals, out);
        errors.finish()
    }
}

impl Cpu {
    /// Returns the container's CPU limit and the fraction in use, if it is below `online` CPUs.
    fn container_usage(&mut self, now: Instant, online: u32) -> Option<(f64, f64)> {
        let limit = self
            .limits
            .get(now)
            .cpu
            .as_ref()
            .filter(|limit| limit.cpus < f64::from(online))?;
        let used = limit.used_seconds()?;
        let (elapsed, old) = self.container_seconds.replace(now, used)?;
        Some((limit.cpus, time_ratio(old, used, elapsed * limit.cpus)?))
    }

    fn push_totals(&mut self, now: Instant, ratios: Option<Ratios>, out: &mut Vec<Sample>) {
        if let Some(s) = ratios {
            push(out, BUSY, s.busy);
            push(out, USER, s.user);
            push(out, SYSTEM, s.system);
            push(out, IOWAIT, s.iowait);
            push(out, STEAL, s.steal);
            self.system_peak.add(now, s.system);
        }
        push_opt(out, SYSTEM_MAX, self.system_peak.value(now));
    }

    fn push_cpu(&mut self, id: &str, times: CpuTimes, out: &mut Vec<Sample>) {
        let cpu = self.cpus.entry(id.into()).or_insert_with(|| CpuState {
            labels: [id].into(),
            mode_labels: MODES.map(|(_, mode)| [id, mode].into()),
            previous: times,
            reported: times.ticks,
        });
        if let Some(s) = ratios(&cpu.previous, &times) {
            push_labelled(out, CPU_BUSY, &cpu.labels, s.busy);
            push_labelled(out, CPU_SYSTEM_RATIO, &cpu.labels, s.system);
            push_labelled(out, CPU_IOWAIT_RATIO, &cpu.labels, s.iowait);
        }

        if is_reset(&cpu.previous, &times) {
            cpu.reported = times.ticks;
        }
        cpu.previous = times;
        for (i, (metric, _)) in MODES.iter().enumerate().take(times.count) {
            cpu.reported[i] = cpu.reported[i].max(times.ticks[i]);
            let seconds = cpu.reported[i] as f64 / self.ticks_per_second;
            push_labelled(out, metric, &cpu.mode_labels[i], seconds);
        }
    }
}

/// Largest tolerated decrease in idle ticks. A larger one means that CPU hotplug reset a counter.
const STEP_BACK_MAX: u64 = 300;

fn is_reset(old: &CpuTimes, new: &CpuTimes) -> bool {
    old.ticks[3].saturating_sub(new.ticks[3]) >= STEP_BACK_MAX
}

/// Returns the CPU usage between two readings, or `None` if no ticks elapsed or a counter was
/// reset.
///
/// User time already includes guest time. Small decreases in idle and iowait, which the kernel
/// sometimes reports, count as zero.
fn ratios(old: &CpuTimes, new: &CpuTimes) -> Option<Ratios> {
    if is_reset(old, new) {
        return None;
    }

    let delta = |i: usize| new.ticks[i].saturating_sub(old.ticks[i]) as f64;
    let total: f64 = (0..8).map(delta).sum();
    (total > 0.0).then(|| Ratios {
        user: (delta(0) + delta(1)) / total,
        system: (delta(2) + delta(5) + delta(6)) / total,
        iowait: delta(4) / total,
        steal: delta(7) / total,
        busy: 1.0 - (delta(3) + delta(4)) / total,
    })
}

/// The maximum over a sliding window. It stores one value per time bucket, so its size is
/// independent of the sampling interval.
struct WindowedMax {
    window: Duration,
    buckets: std::collections::VecDeque<(u64, f64)>,
}

impl WindowedMax {
    fn new(window: Duration) -> Self {
        WindowedMax {
            window,
            buckets: std::collections::VecDeque::new(),
        }
    }

    fn add(&mut self, now: Instant, value: f64) {
        let bucket = bucket(now);
        match self.buckets.back_mut() {
            Some((s, max)) if *s == bucket => *max = max.max(value),
            _ => self.buckets.push_back((bucket, value)),
        }
        self.expire(now);
    }

    fn value(&mut self, now: Instant) -> Option<f64> {
        self.expire(now);
        self.buckets.iter().map(|(_, v)| *v).reduce(f64::max)
    }

    fn expire(&mut self, now: Instant) {
        let oldest = bucket(now.before(self.window));
        while self.buckets.front().is_some_and(|(s, _)| *s < oldest) {
            self.buckets.pop_front();
        }
    }
}

fn bucket(at: Instant) -> u64 {
    at.as_micros() / BUCKET_WIDTH.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SYSTEM_WINDOW_MAX;

    #[test]
    fn hotplug_counter_reset_is_not_reported_as_busy() {
        let at = |system, idle| CpuTimes {
            ticks: [133, 0, system, idle, 40, 6, 6, 21, 0, 0],
            count: 10,
        };
        assert!(ratios(&at(177, 226_681), &at(178, 114_431)).is_none());
        assert!(ratios(&at(177, 226_681), &at(277, 226_680)).is_some_and(|s| s.busy == 1.0));
    }

    #[test]
    fn peak_expires_after_three_minutes() {
        let mut peak = WindowedMax::new(SYSTEM_WINDOW_MAX);
        let at = |s: u64| Instant::from_millis(s * 1000);
        assert_eq!(peak.value(at(0)), None);
        for s in 0..600 {
            peak.add(at(s), if s == 100 { 0.9 } else { 0.1 });
            let expected = if (100..=280).contains(&s) { 0.9 } else { 0.1 };
            // Expiry is rounded up to a bucket boundary.
            if !(281..286).contains(&s) {
                assert_eq!(peak.value(at(s)), Some(expected), "second {s}");
            }
        }
        assert!(peak.buckets.len() <= 38);
    }
}
