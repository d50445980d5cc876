//! Top processes and users by CPU, memory and disk I/O.
//!
//! Each round samples the *hot* processes, which are busy or changing size, and the next few in a
//! round-robin scan of `/proc`, so its cost does not depend on the number of processes. If the hot
//! processes do not account for the host's CPU usage or for a change in its memory, a rate-limited
//! *sweep* samples all processes to find the cause.

mod names;
mod procfs;
mod rank;
mod script;
pub(crate) mod search;
mod trigger;

use super::workloads::WorkloadExchange;
use super::{Collector, ProcessPrivacy, Round, Setup};
use crate::limits::{
    COLLECTOR_TIMEOUT, KERNEL_THREADS_SKIPPED, PROCESSES_INTERVAL, PROCESSES_MAX,
    PROCESSES_PER_ROUND, PROCESSES_PER_SWEEP,
};
use crate::metrics::{metrics, push, push_opt};
use crate::privacy::Privacy;
use crate::user_names::UserNames;
use names::ProcessNames;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::PolledFile;
use peermon_host::text::{parse_u64, split_fields};
use peermon_model::Unit::{Count, Seconds};
use peermon_model::{Instant, Metric, Sample, Samples, Usage};
use procfs::{ProcReader, ProcessSample};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use trigger::{CPU_THRESHOLD, SweepTrigger, Unexplained};

metrics! {
    TRACKED = &Metric::gauge("peermon_procs_watched", Count,
        "Number of processes whose resource usage is tracked.");
    CYCLE = &Metric::gauge("peermon_procs_cycle_seconds", Seconds,
        "Duration of the last full process scan, which bounds the age of per-process values.");
}

struct Processes {
    root: Root,
    privacy: Privacy,
    proc: Option<ProcReader>,
    tracked: HashMap<u32, TrackedProcess>,
    hot: BTreeSet<u32>,
    /// The processes sampled in this round.
    sampled: Vec<u32>,
    /// The previous reading of [`process_ticks`].
    host_ticks: Option<(Instant, u64)>,
    meminfo: PolledFile,
    /// The previous reading of [`process_bytes`].
    host_bytes: Option<u64>,
    trigger: SweepTrigger,
    /// The processes that the current scan has not reached.
    queue: VecDeque<u32>,
    /// Whether the current scan is a sweep.
    is_sweeping: bool,
    /// Number of processes at the start of the current scan.
    listed: usize,
    /// Sequence number of the current scan of `/proc`.
    cycle: u32,
    cycle_started: Option<Instant>,
    cycle_seconds: Option<f64>,
    users: UserNames,
    names: ProcessNames,
    workloads: WorkloadExchange,
    uptime_file: PolledFile,
    usage: Option<Arc<Usage>>,
    ranked_at: Option<Instant>,
}

/// The latest sample and rates of one process.
struct TrackedProcess {
    sample: ProcessSample,
    /// When `sample` was last known to be right, and when it was read.
    sampled_at: Instant,
    read_at: Instant,
    command: Arc<str>,
    cpu: Option<f64>,
    read: Option<f64>,
    written: Option<f64>,
    /// CPU time in clock ticks since the previous sample, or since the process started.
    new_ticks: u64,
    /// Change in memory since the previous sample, in bytes.
    growth: f64,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Processes {
        root: setup.root.clone(),
        privacy: setup.privacy(),
        proc: None,
        tracked: HashMap::new(),
        hot: BTreeSet::new(),
        sampled: Vec::new(),
        host_ticks: None,
        meminfo: setup.polled_file("proc/meminfo"),
        host_bytes: None,
        trigger: SweepTrigger::default(),
        queue: VecDeque::new(),
        is_sweeping: false,
        listed: 0,
        cycle: 0,
        cycle_started: None,
        cycle_seconds: None,
        users: UserNames::new(&setup.root),
        names: ProcessNames::default(),
        workloads: setup.workloads.clone(),
        uptime_file: setup.polled_file("proc/uptime"),
        usage: None,
        ranked_at: None,
    })
}

impl Collector for Processes {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let privacy = self.privacy.level(round.now);
        if privacy == ProcessPrivacy::Off {
            return Ok(());
        }

        let now = round.now;
        let mut proc = match self.proc.take() {
            Some(p) => p,
            None => ProcReader::open(&self.root)?,
        };
        let host_cpu = self.host_cpu(round).unwrap_or(0.0);
        self.sampled.clear();
        let result = self.sample_hot(&mut proc, now);
        let unexplained = self.unexplained(host_cpu);
        self.trigger.record(unexplained);

        let result = result.and(self.start_scan_if_due(&proc, now));
        let has_swept = self.is_sweeping;
        let result = result.and(self.continue_scan(&mut proc, now));
        self.proc = Some(proc);
        self.hot = rank::hot(&self.tracked, &self.sampled);
        rank::evict(&mut self.tracked, &self.hot);

        if has_swept
            || host_cpu >= CPU_THRESHOLD
            || self
                .ranked_at
                .is_none_or(|at| now.since(at) >= PROCESSES_INTERVAL)
        {
            self.ranked_at = Some(now);
            self.users.refresh(now);
            let clock = rank::Clock {
                now,
                uptime: self.uptime(),
                ticks_per_second: self.root.ticks_per_second(),
            };
            let mut usage = rank::usage(&self.tracked, &mut self.users, privacy, clock);
            if privacy == ProcessPrivacy::Names {
                let index = self.workloads.index();
                self.names
                    .apply(&mut usage, &self.tracked, index, &self.root, now);
            }
            self.usage = Some(Arc::new(usage));
        }

        push(out, TRACKED, self.tracked.len() as u64);
        push_opt(out, CYCLE, self.cycle_seconds);
        result
    }

    fn attach_details(&self, round: &mut Samples) {
        round.usage.clone_from(&self.usage);
    }

    fn omitted(&self) -> usize {
        self.listed.saturating_sub(PROCESSES_MAX)
    }
}

impl Processes {
    /// Returns the seconds since boot, for calculating process ages. Errors are left to the uptime
    /// collector to report.
    fn uptime(&mut self) -> Option<f64> {
        let text = self.uptime_file.read().ok()?;
        text.parse_f64(split_fields(text.bytes).next(), "uptime")
            .ok()
    }

    /// Returns the number of CPUs that all processes together have used since the last round.
    fn host_cpu(&mut self, round: &Round) -> Option<f64> {
        let ticks = process_ticks(round)?;
        let (then, previous) = self.host_ticks.replace((round.now, ticks))?;
        let elapsed = round.now.since(then).as_secs_f64() * self.root.ticks_per_second();
        (elapsed > 0.0).then(|| ticks.saturating_sub(previous) as f64 / elapsed)
    }

    /// Returns the change in the memory of all processes since the last round, in bytes.
    fn host_growth(&mut self) -> Option<f64> {
        let bytes = process_bytes(&mut self.meminfo)?;
        let previous = self.host_bytes.replace(bytes)?;
        Some(bytes as f64 - previous as f64)
    }

    /// Returns the usage in this round that the hot processes do not account for.
    fn unexplained(&mut self, host_cpu: f64) -> Unexplained {
        let host_growth = self.host_growth();
        let hot = || self.hot.iter().filter_map(|pid| self.tracked.get(pid));
        let hot_cpu: f64 = hot().filter_map(|process| process.cpu).sum();
        let hot_growth: f64 = hot().map(|process| process.growth).sum();
        Unexplained {
            cpus: host_cpu - hot_cpu,
            memory: host_growth.map_or(0.0, |growth| growth - hot_growth),
        }
    }

    /// Samples the hot processes. Continues past errors and returns the first.
    fn sample_hot(&mut self, proc: &mut ProcReader, now: Instant) -> Result<(), CollectError> {
        let mut result = Ok(());
        for pid in self.hot.clone() {
            let outcome = self.sample_process(proc, pid, now);
            result = result.and(outcome);
        }
        result
    }

    /// Lists the processes if a sweep starts or the last scan has ended. The newest come first, then
    /// those with the oldest samples, so that a sweep can interrupt another on a slow host.
    fn start_scan_if_due(&mut self, proc: &ProcReader, now: Instant) -> Result<(), CollectError> {
        let listed_bytes = self.usage.as_deref().map_or(0, rank::listed_bytes);
        if self.trigger.try_start(now, self.listed, listed_bytes) {
            self.is_sweeping = true;
        } else if !self.queue.is_empty() {
            return Ok(());
        }

        let mut pids = proc.list()?;
        self.listed = pids.len();
        let existing: HashSet<u32> = pids.iter().copied().collect();
        self.tracked.retain(|pid, _| existing.contains(pid));

        self.cycle = self.cycle.wrapping_add(1);
        let skip_kernel = !self.is_sweeping && !self.cycle.is_multiple_of(KERNEL_THREADS_SKIPPED);
        if skip_kernel {
            pids.retain(|pid| self.tracked.get(pid).is_none_or(|p| !p.sample.kernel));
        }
        pids.sort_by_cached_key(|pid| (self.tracked.get(pid).map(|p| p.read_at), Reverse(*pid)));
        self.queue = pids.into();
        Ok(())
    }

    /// Advances the scan by a few processes, or by up to [`PROCESSES_PER_SWEEP`] in a sweep.
    /// Continues past per-process errors and returns the first.
    fn continue_scan(&mut self, proc: &mut ProcReader, now: Instant) -> Result<(), CollectError> {
        let limit = if self.is_sweeping {
            PROCESSES_PER_SWEEP
        } else {
            PROCESSES_PER_ROUND
        };

        let mut result = Ok(());
        let started = std::time::Instant::now();
        let mut count = 0;
        while count < limit
            && let Some(pid) = self.queue.pop_front()
        {
            if self.hot.contains(&pid) {
                continue;
            }
            // The slow scan still reads such a process, because its memory can be reclaimed.
            if let Some(process) = self.tracked.get_mut(&pid).filter(|_| self.is_sweeping)
                && proc.has_slept(pid, &process.sample)
            {
                process.note_sleep(now);
                continue;
            }
            count += 1;
            let outcome = self.sample_process(proc, pid, now);
            result = result.and(outcome);

            // On an overloaded host, stop early instead of timing out and reporting nothing.
            // Fixtures have no deadline, to keep tests deterministic.
            let is_late = self.root.is_host() && started.elapsed() > COLLECTOR_TIMEOUT / 2;
            if is_late && count >= PROCESSES_PER_ROUND {
                break;
            }
        }

        if self.queue.is_empty() {
            self.is_sweeping = false;
            self.cycle_seconds = self.cycle_started.map(|at| now.since(at).as_secs_f64());
            self.cycle_started = Some(now);
        }
        result
    }

    fn sample_process(
        &mut self,
        proc: &mut ProcReader,
        pid: u32,
        now: Instant,
    ) -> Result<(), CollectError> {
        let previous = self.tracked.get(&pid).map(|process| &process.sample);
        let Some(new) = proc.sample(pid, previous)? else {
            self.tracked.remove(&pid);
            return Ok(());
        };

        self.sampled.push(pid);
        match self
            .tracked
            .get_mut(&pid)
            .filter(|process| process.sample.start == new.start)
        {
            Some(process) => process.update(new, now, proc.command(), self.root.ticks_per_second()),
            None => {
                self.tracked
                    .insert(pid, TrackedProcess::new(new, now, proc.command()));
            }
        }
        Ok(())
    }
}

/// Returns the host's total user, nice and system time in clock ticks. Errors are left to the CPU
/// collector to report.
fn process_ticks(round: &Round) -> Option<u64> {
    let stat = round.stat().ok()?;
    let text = stat.text();
    split_fields(text.lines().next()?)
        .skip(1)
        .take(3)
        .try_fold(0_u64, |sum, field| sum.checked_add(parse_u64(field)?))
}

/// Returns the host's anonymous and mapped memory, of which resident sets consist. Errors are left
/// to the memory collector to report.
fn process_bytes(meminfo: &mut PolledFile) -> Option<u64> {
    let text = meminfo.read().ok()?;
    let kibibytes = text.lines().filter_map(|line| {
        let value = line
            .strip_prefix(b"AnonPages:")
            .or_else(|| line.strip_prefix(b"Mapped:"))?;
        parse_u64(split_fields(value).next()?)
    });
    Some(kibibytes.reduce(u64::saturating_add)?.saturating_mul(1024))
}

impl TrackedProcess {
    fn new(sample: ProcessSample, now: Instant, command: &str) -> Self {
        TrackedProcess {
            sample,
            sampled_at: now,
            read_at: now,
            command: command.into(),
            cpu: None,
            read: None,
            written: None,
            new_ticks: sample.ticks,
            growth: 0.0,
        }
    }

    /// Returns whether it is a program in uninterruptible sleep, as when it waits for a file server.
    fn is_blocked(&self) -> bool {
        self.sample.state == b'D' && !self.sample.kernel
    }

    /// Records that the process has not run since its last sample.
    fn note_sleep(&mut self, now: Instant) {
        self.cpu = Some(0.0);
        self.read = self.sample.io.map(|_| 0.0);
        self.written = self.read;
        self.new_ticks = 0;
        self.growth = 0.0;
        self.sampled_at = now;
    }

    fn update(&mut self, new: ProcessSample, now: Instant, command: &str, ticks_per_second: f64) {
        let seconds = now.since(self.sampled_at).as_secs_f64();
        if seconds > 0.0 {
            let per_second = |old: u64, new: u64| new.saturating_sub(old) as f64 / seconds;
            self.cpu = Some(per_second(self.sample.ticks, new.ticks) / ticks_per_second);
            let io = self.sample.io.zip(new.io);
            self.read = io.map(|(old, new)| per_second(old.read, new.read));
            self.written = io.map(|(old, new)| per_second(old.written, new.written));
            self.sampled_at = now;
        }

        self.new_ticks = new.ticks.saturating_sub(self.sample.ticks);
        self.growth = new.memory as f64 - self.sample.memory as f64;
        self.sample = new;
        self.read_at = now;
        if *self.command != *command {
            self.command = command.into();
        }
    }
}
