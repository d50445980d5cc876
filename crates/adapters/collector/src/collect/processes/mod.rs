//! Top processes and users by CPU, memory and disk I/O.
//!
//! Each round samples the busiest processes and the next few in a round-robin scan of `/proc`, so
//! its cost does not depend on the number of processes. If the host uses CPU time that the busiest
//! processes do not account for, a rate-limited *sweep* samples all processes to find the cause.

mod procfs;
mod rank;
pub(crate) mod search;

use super::{Collector, ProcessPrivacy, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::limits::{
    COLLECTOR_TIMEOUT, KERNEL_THREADS_SKIPPED, PROCESS_ENTRIES_PER_ROUND, PROCESS_SWEEP_RATE,
    PROCESSES_INTERVAL, PROCESSES_MAX, PROCESSES_PER_ROUND, PROCESSES_PER_SWEEP,
};
use crate::metrics::{metrics, push, push_opt};
use crate::privacy::Privacy;
use crate::root::Root;
use crate::text::{parse_u64, split_fields};
use crate::user_names::UserNames;
use peermon_model::Unit::{Count, Seconds};
use peermon_model::{Instant, Metric, Sample, Samples, TokenBucket, Usage};
use procfs::{ProcReader, ProcessSample};
use std::collections::HashMap;
use std::sync::Arc;

metrics! {
    TRACKED = &Metric::gauge("peermon_procs_watched", Count,
        "Number of processes whose resource usage is tracked.");
    CYCLE = &Metric::gauge("peermon_procs_cycle_seconds", Seconds,
        "Duration of the last full process scan, which bounds the age of per-process values.");
}

/// Unexplained usage, in CPUs, that triggers a sweep.
const SWEEP_THRESHOLD: f64 = 0.25;

struct Processes {
    root: Root,
    privacy: Privacy,
    proc: Option<ProcReader>,
    tracked: HashMap<u32, TrackedProcess>,
    hot: Vec<u32>,
    /// The previous reading of [`process_ticks`].
    host_ticks: Option<(Instant, u64)>,
    /// One token per process sampled by a sweep.
    sweep_limit: TokenBucket,
    /// Whether the last sweep stopped before the end of `/proc`.
    sweep_unfinished: bool,
    /// Sequence number of the current scan of `/proc`.
    cycle: u32,
    cycle_started: Option<Instant>,
    cycle_seconds: Option<f64>,
    users: UserNames,
    uptime_file: PolledFile,
    usage: Option<Arc<Usage>>,
    ranked_at: Option<Instant>,
}

/// The latest sample and rates of one process.
struct TrackedProcess {
    sample: ProcessSample,
    sampled_at: Instant,
    command: Arc<str>,
    cpu: Option<f64>,
    read: Option<f64>,
    written: Option<f64>,
    /// The last scan that found the process.
    cycle: u32,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Processes {
        root: setup.root.clone(),
        privacy: Privacy::new(setup),
        proc: None,
        tracked: HashMap::new(),
        hot: Vec::new(),
        host_ticks: None,
        sweep_unfinished: false,
        sweep_limit: TokenBucket::new(
            PROCESS_SWEEP_RATE,
            2.0 * PROCESSES_PER_SWEEP as f64,
            Instant::ZERO,
        ),
        cycle: 0,
        cycle_started: None,
        cycle_seconds: None,
        users: UserNames::new(setup.root.path("etc/passwd")),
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
        let result = self.sample_hot(&mut proc, now);
        let sweep = self.try_start_sweep(host_cpu, now);
        let result = result.and(self.scan(&mut proc, sweep, now));
        self.proc = Some(proc);

        if host_cpu >= SWEEP_THRESHOLD
            || self
                .ranked_at
                .is_none_or(|at| now.since(at) >= PROCESSES_INTERVAL)
        {
            self.ranked_at = Some(now);
            self.users.refresh(now);
            self.hot = rank::busiest(&self.tracked);
            let clock = rank::Clock {
                now,
                uptime: self.uptime(),
                ticks_per_second: self.root.ticks_per_second(),
            };
            self.usage = Some(Arc::new(rank::usage(
                &self.tracked,
                &mut self.users,
                privacy,
                clock,
            )));
        }

        push(out, TRACKED, self.tracked.len() as u64);
        push_opt(out, CYCLE, self.cycle_seconds);
        result
    }

    fn attach_details(&self, round: &mut Samples) {
        round.usage.clone_from(&self.usage);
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

    /// Returns whether a sweep is needed and within the rate limit. The first round always sweeps.
    fn try_start_sweep(&mut self, host_cpu: f64, now: Instant) -> bool {
        let explained: f64 = self
            .hot
            .iter()
            .filter_map(|pid| self.tracked.get(pid)?.cpu)
            .sum();
        let needed = self.ranked_at.is_none() || host_cpu - explained >= SWEEP_THRESHOLD;
        let cost = self.tracked.len().min(PROCESSES_PER_SWEEP);
        needed && self.sweep_limit.try_take(cost as f64, now)
    }

    /// Samples the busiest processes. Continues past errors and returns the first.
    fn sample_hot(&mut self, proc: &mut ProcReader, now: Instant) -> Result<(), CollectError> {
        let mut result = Ok(());
        for pid in std::mem::take(&mut self.hot) {
            let outcome = self.sample_process(proc, pid, now);
            result = result.and(outcome);
            self.hot.push(pid);
        }
        result
    }

    /// Advances the scan by a few processes, or by up to [`PROCESSES_PER_SWEEP`] in a sweep.
    /// Continues past per-process errors and returns the first.
    fn scan(
        &mut self,
        proc: &mut ProcReader,
        sweep: bool,
        now: Instant,
    ) -> Result<(), CollectError> {
        let limit = if sweep {
            PROCESSES_PER_SWEEP
        } else {
            PROCESSES_PER_ROUND
        };
        // Resume an unfinished sweep, or the last processes might never be reached.
        if sweep && !self.sweep_unfinished {
            self.sweep_unfinished = true;
            proc.rewind()?;
            self.cycle = self.cycle.wrapping_add(1);
        }
        let skip_kernel = !sweep && !self.cycle.is_multiple_of(KERNEL_THREADS_SKIPPED);

        let mut result = Ok(());
        let started = std::time::Instant::now();
        let mut entries = 0;
        let mut sampled = 0;
        while sampled < limit && entries < limit + PROCESS_ENTRIES_PER_ROUND {
            // On an overloaded host, stop early instead of timing out and reporting nothing.
            if sampled >= PROCESSES_PER_ROUND && started.elapsed() > COLLECTOR_TIMEOUT / 2 {
                break;
            }
            entries += 1;
            let Some(pid) = proc.next()? else {
                self.end_cycle(now);
                break;
            };
            let Some(pid) = pid else { continue };
            let skip = match self.tracked.get_mut(&pid) {
                Some(process) => {
                    process.cycle = self.cycle;
                    process.sampled_at == now || (process.sample.kernel && skip_kernel)
                }
                None => self.tracked.len() >= PROCESSES_MAX,
            };
            if !skip {
                sampled += 1;
                let outcome = self.sample_process(proc, pid, now);
                result = result.and(outcome);
            }
        }
        result
    }

    /// Removes the processes that the finished scan did not find, and starts the next scan.
    fn end_cycle(&mut self, now: Instant) {
        self.tracked
            .retain(|_, process| process.cycle == self.cycle);
        self.cycle = self.cycle.wrapping_add(1);
        self.cycle_seconds = self.cycle_started.map(|at| now.since(at).as_secs_f64());
        self.cycle_started = Some(now);
        self.sweep_unfinished = false;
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

        let cycle = self.cycle;
        match self
            .tracked
            .get_mut(&pid)
            .filter(|process| process.sample.start == new.start)
        {
            Some(process) => process.update(new, now, proc.command(), self.root.ticks_per_second()),
            None => {
                self.tracked
                    .insert(pid, TrackedProcess::new(new, now, proc.command(), cycle));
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

impl TrackedProcess {
    fn new(sample: ProcessSample, now: Instant, command: &str, cycle: u32) -> Self {
        TrackedProcess {
            sample,
            sampled_at: now,
            command: command.into(),
            cpu: None,
            read: None,
            written: None,
            cycle,
        }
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

        self.sample = new;
        if *self.command != *command {
            self.command = command.into();
        }
    }
}
