//! A machine model with fair CPU sharing, paging and random background load.

use super::job::{log_uniform, log_uniform_mean};
use crate::Rng;

/// Memory used by the operating system, in bytes.
const SYSTEM_MEMORY: f64 = 1e9;
/// Interval at which the kernel updates the load average.
pub(crate) const LOAD_SECONDS: f64 = 5.0;
/// Fixed-point scale and decay factor of the load average, from Linux's `sched/loadavg.h`.
const FIXED_1: u64 = 1 << 11;
const EXP_1: u64 = 1884;
/// Page fault cost of background tasks; see `Kind::fault_cost`.
const BACKGROUND_FAULT_COST: f64 = 5.0;
/// Number of steps in which a process allocates its memory, over [`RAMP_SECONDS`].
const RAMP_STEPS: u32 = 4;
const RAMP_SECONDS: f64 = 4.0;

/// An intensity of background load.
#[derive(Clone, Copy, Debug)]
struct LoadLevel {
    probability: f64,
    /// Mean number of background threads per core.
    threads: f64,
    /// Mean ratio of memory used by background tasks.
    memory: f64,
}

/// Machines are idle 60 to 80 % of the time (Mutka and Livny 1991; Acharya et al. 1997), while a
/// few are overloaded, as the PeerMon paper observes. CPU and memory levels are independent.
const LOAD_LEVELS: [LoadLevel; 3] = [
    LoadLevel {
        probability: 0.60,
        threads: 0.05,
        memory: 0.1,
    },
    LoadLevel {
        probability: 0.25,
        threads: 0.5,
        memory: 0.4,
    },
    LoadLevel {
        probability: 0.15,
        threads: 1.5,
        memory: 0.9,
    },
];
/// Mean time between changes of load level.
const LEVEL_SECONDS: f64 = 600.0;
/// Ranges of the duration of background CPU and memory tasks, respectively.
const RUN_SECONDS: (f64, f64) = (5.0, 500.0);
const HOLD_SECONDS: (f64, f64) = (20.0, 1200.0);
/// Range of a background task's memory use, as a ratio of the machine's memory.
const HOLD_RATIO: (f64, f64) = (0.02, 0.2);
/// Range of the ratio of time for which a background thread is runnable.
const DUTY: (f64, f64) = (0.3, 1.0);

/// Work started by another user, outside the placement policy's control.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackgroundTask {
    threads: u32,
    duty: f64,
    memory: f64,
}

/// The resource that a background event affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Cpu,
    Memory,
}

/// A process of a job.
#[derive(Clone, Copy, Debug)]
struct Process {
    job: usize,
    threads: f64,
    memory: f64,
    ramp_step: u32,
    fault_cost: f64,
    /// Seconds of work left at full speed.
    remaining: f64,
    rate: f64,
}

/// A machine's metrics for one period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) busy: f64,
    pub(crate) cpu_pressure: f64,
    pub(crate) memory_pressure: f64,
    pub(crate) available: f64,
    pub(crate) swapped: f64,
    pub(crate) running: f64,
    pub(crate) load: f64,
}

#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) cores: f64,
    pub(crate) memory: f64,
    rng: Rng,
    levels: [(usize, f64); 2],
    background: Vec<(f64, BackgroundTask)>,
    processes: Vec<Process>,
    /// The time up to which the following fields have been updated.
    at: f64,
    miss_ratio: f64,
    demand: f64,
    since: f64,
    busy: f64,
    cpu_pressure: f64,
    memory_pressure: f64,
    load: u64,
    /// Incremented on every change, to invalidate previously scheduled completions.
    pub(crate) generation: u32,
}

impl Machine {
    /// Creates a machine with no jobs and random background load levels.
    pub(crate) fn new(cores: f64, memory: f64, mut rng: Rng) -> Machine {
        let levels = [random_level(&mut rng), random_level(&mut rng)];
        let levels = levels.map(|h| (h, rng.exponential(LEVEL_SECONDS)));
        let mut m = Machine {
            cores,
            memory,
            rng,
            levels,
            background: Vec::new(),
            processes: Vec::new(),
            at: 0.0,
            miss_ratio: 0.0,
            demand: 0.0,
            since: 0.0,
            busy: 0.0,
            cpu_pressure: 0.0,
            memory_pressure: 0.0,
            load: 0,
            generation: 0,
        };
        m.update_rates();
        m
    }

    /// Starts a background task, or changes the load level if that is due. Returns the time of the
    /// next event for `resource`.
    pub(crate) fn background_event(&mut self, now: f64, resource: Resource) -> f64 {
        self.advance(now);
        let i = usize::from(resource == Resource::Memory);
        if self.levels[i].1 <= now {
            self.levels[i] = (
                random_level(&mut self.rng),
                now + self.rng.exponential(LEVEL_SECONDS),
            );
        } else {
            let (task, seconds) = match resource {
                Resource::Cpu => {
                    let threads = self.threads()[self.rng.below(3)];
                    let duty = DUTY.0 + (DUTY.1 - DUTY.0) * self.rng.next_f64();
                    (
                        BackgroundTask {
                            threads,
                            duty,
                            memory: 0.0,
                        },
                        RUN_SECONDS,
                    )
                }
                Resource::Memory => {
                    let memory = self.memory * log_uniform(&mut self.rng, HOLD_RATIO);
                    (
                        BackgroundTask {
                            threads: 0,
                            duty: 0.0,
                            memory,
                        },
                        HOLD_SECONDS,
                    )
                }
            };
            let until = now + log_uniform(&mut self.rng, seconds);
            self.background.push((until, task));
        }

        self.update_rates();
        self.next_background_event(now, resource)
    }

    /// Draws the time of the next background event for `resource`.
    pub(crate) fn next_background_event(&mut self, now: f64, resource: Resource) -> f64 {
        let i = usize::from(resource == Resource::Memory);
        let level = LOAD_LEVELS[self.levels[i].0];
        let mean_interval = match resource {
            Resource::Cpu => {
                let threads = self.threads().map(f64::from).iter().sum::<f64>() / 3.0
                    * (DUTY.0 + DUTY.1)
                    / 2.0;
                threads * log_uniform_mean(RUN_SECONDS) / (level.threads * self.cores)
            }
            Resource::Memory => {
                log_uniform_mean(HOLD_RATIO) * log_uniform_mean(HOLD_SECONDS) / level.memory
            }
        };
        (now + self.rng.exponential(mean_interval)).min(self.levels[i].1)
    }

    /// Returns the possible thread counts of a background task, limited to the number of cores.
    fn threads(&self) -> [u32; 3] {
        [1, 2, 4].map(|n: u32| n.min(self.cores as u32))
    }

    /// Starts one process of a job.
    pub(crate) fn start(&mut self, now: f64, job: usize, spec: &super::job::Job) {
        self.advance(now);
        let threads = spec.threads;
        let memory = spec.memory;
        self.processes.push(Process {
            job,
            threads,
            memory,
            ramp_step: 0,
            fault_cost: spec.kind.fault_cost(),
            remaining: spec.seconds,
            rate: 1.0,
        });
        self.update_rates();
    }

    /// Allocates the next part of a process's memory. Returns the time of the next step, if any.
    pub(crate) fn grow(&mut self, now: f64, job: usize) -> Option<f64> {
        self.advance(now);
        let process = self.processes.iter_mut().find(|p| p.job == job)?;
        process.ramp_step += 1;
        let more = process.ramp_step < RAMP_STEPS;
        self.update_rates();
        more.then_some(now + RAMP_SECONDS / f64::from(RAMP_STEPS))
    }

    /// Returns the time at which the next process or background task finishes.
    pub(crate) fn next_end(&self) -> f64 {
        let background = self.background.iter().map(|o| o.0);
        let processes = self
            .processes
            .iter()
            .map(|p| self.at + (p.remaining / p.rate).max(0.0));
        background.chain(processes).fold(f64::INFINITY, f64::min)
    }

    /// Removes finished processes and tasks, and returns the job index of each finished process.
    pub(crate) fn end(&mut self, now: f64) -> Vec<usize> {
        self.advance(now);
        // Allow a microsecond for rounding errors.
        let done = |p: &Process| p.remaining <= 1e-6;
        let ended = self
            .processes
            .iter()
            .filter(|p| done(p))
            .map(|p| p.job)
            .collect();
        self.processes.retain(|p| !done(p));
        self.background.retain(|o| o.0 > now + 1e-9);
        self.update_rates();
        ended
    }

    /// Returns the increase in total slowdown if one process of `spec` started here, and the
    /// resulting CPU or memory utilisation, whichever is higher.
    pub(crate) fn cost(&self, spec: &super::job::Job) -> (f64, f64) {
        let total_slowdown = |m: &Machine| m.processes.iter().map(|p| 1.0 / p.rate).sum::<f64>();
        // Assume that every process has allocated all of its memory.
        let mut projected = self.clone();
        projected
            .processes
            .iter_mut()
            .for_each(|p| p.ramp_step = RAMP_STEPS);
        projected.update_rates();
        let before = total_slowdown(&projected);

        let threads = spec.threads;
        let memory = spec.memory;
        let fault_cost = spec.kind.fault_cost();
        projected.processes.push(Process {
            job: usize::MAX,
            threads,
            memory,
            ramp_step: RAMP_STEPS,
            fault_cost,
            remaining: 1.0,
            rate: 1.0,
        });
        projected.update_rates();
        (
            total_slowdown(&projected) - before,
            (projected.demand / projected.cores).max(projected.used_memory() / projected.memory),
        )
    }

    /// Updates the load average in the same way as the kernel.
    pub(crate) fn update_load(&mut self, now: f64) {
        self.advance(now);
        let active = (self.active_background_threads()
            + self.processes.iter().map(|p| p.threads).sum::<f64>()) as u64
            * FIXED_1;
        let mut load = self.load * EXP_1 + active * (FIXED_1 - EXP_1);
        if active >= self.load {
            load += FIXED_1 - 1;
        }
        self.load = load / FIXED_1;
    }

    /// Returns the metrics for the period that ends at `now`, and starts a new period.
    pub(crate) fn measure(&mut self, now: f64) -> Sample {
        self.advance(now);
        let period = (now - self.since).max(1e-3);

        // Add the noise that intermittent background threads cause in a short sample.
        let mean: f64 = self
            .background
            .iter()
            .map(|o| f64::from(o.1.threads) * o.1.duty)
            .sum();
        let sampled = (0..4)
            .map(|_| self.active_background_threads())
            .sum::<f64>()
            / 4.0;
        let noise = (sampled - mean) / self.cores;

        let waiting: f64 = self
            .processes
            .iter()
            .map(|p| p.threads / (1.0 + p.fault_cost * self.miss_ratio))
            .sum();
        let sample = Sample {
            busy: (self.busy / period + noise).clamp(0.0, 1.0),
            cpu_pressure: (self.cpu_pressure / period).min(1.0),
            memory_pressure: (self.memory_pressure / period).min(1.0),
            // Linux always reports some available memory.
            available: (self.memory - self.used_memory()).max(0.01 * self.memory),
            swapped: (self.used_memory() - self.memory).max(0.0),
            running: self.active_background_threads() + waiting.round(),
            load: self.load as f64 / FIXED_1 as f64,
        };

        self.since = now;
        self.busy = 0.0;
        self.cpu_pressure = 0.0;
        self.memory_pressure = 0.0;
        sample
    }

    fn active_background_threads(&mut self) -> f64 {
        let mut active = 0;
        for (_, task) in &self.background {
            active += (0..task.threads)
                .filter(|_| self.rng.random_bool(task.duty))
                .count();
        }
        active as f64
    }

    fn used_memory(&self) -> f64 {
        let allocated = |p: &Process| p.memory * f64::from(p.ramp_step) / f64::from(RAMP_STEPS);
        SYSTEM_MEMORY
            + self.background.iter().map(|o| o.1.memory).sum::<f64>()
            + self.processes.iter().map(allocated).sum::<f64>()
    }

    fn advance(&mut self, now: f64) {
        let elapsed = (now - self.at).max(0.0);
        self.at = self.at.max(now);
        self.processes
            .iter_mut()
            .for_each(|p| p.remaining -= elapsed * p.rate);
        self.busy += elapsed * (self.demand / self.cores).min(1.0);
        self.cpu_pressure += if self.demand > self.cores {
            elapsed
        } else {
            0.0
        };
        let stall = self
            .processes
            .iter()
            .map(|p| p.fault_cost)
            .fold(BACKGROUND_FAULT_COST, f64::max)
            * self.miss_ratio;
        self.memory_pressure += elapsed * stall / (1.0 + stall);
    }

    /// Recomputes the speed of every process.
    ///
    /// Pages are accessed uniformly, so the miss ratio equals the ratio of pages swapped out.
    /// Stalled threads use no CPU, and the CPUs are shared in proportion to demand.
    fn update_rates(&mut self) {
        self.generation += 1;
        self.miss_ratio = (1.0 - self.memory / self.used_memory()).max(0.0);
        let miss_ratio = self.miss_ratio;

        let background: f64 = self
            .background
            .iter()
            .map(|o| f64::from(o.1.threads) * o.1.duty)
            .sum();
        let wait = |fault_cost: f64| 1.0 + fault_cost * miss_ratio;
        self.demand = background / wait(BACKGROUND_FAULT_COST)
            + self
                .processes
                .iter()
                .map(|p| p.threads / wait(p.fault_cost))
                .sum::<f64>();
        let cpu_ratio = (self.cores / self.demand).min(1.0);
        self.processes
            .iter_mut()
            .for_each(|p| p.rate = cpu_ratio / wait(p.fault_cost));
    }
}

fn random_level(rng: &mut Rng) -> usize {
    let sample = rng.next_f64();
    usize::from(sample >= LOAD_LEVELS[0].probability)
        + usize::from(sample >= LOAD_LEVELS[0].probability + LOAD_LEVELS[1].probability)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::Kind;
    use crate::jobs::job::Job;

    /// Returns a machine without background tasks.
    fn idle_machine(cores: f64, memory: f64) -> Machine {
        Machine::new(cores, memory, Rng::new(1))
    }

    fn job(kind: Kind, threads: f64, memory: f64) -> Job {
        Job {
            kind,
            at: 0.0,
            from: 0,
            seed: 0,
            threads,
            memory,
            seconds: 100.0,
        }
    }

    /// Starts `count` copies of a job and returns the slowdown of each.
    fn slowdown(m: &mut Machine, spec: &Job, count: usize) -> f64 {
        for number in 0..count {
            m.start(0.0, number, spec);
            while m.grow(0.0, number).is_some() {}
        }
        m.next_end() / spec.seconds
    }

    #[test]
    fn cpu_and_memory_contention_slow_jobs_down() {
        let check = |count, spec: Job, low: f64, high: f64| {
            let actual = slowdown(&mut idle_machine(4.0, 16e9), &spec, count);
            assert!(
                (low..=high).contains(&actual),
                "{count} of {spec:?}: {actual}"
            );
        };
        check(1, job(Kind::Cpu, 4.0, 1e9), 1.0, 1.0);
        check(2, job(Kind::Cpu, 4.0, 1e9), 2.0, 2.0);
        check(1, job(Kind::Cpu, 16.0, 1e9), 4.0, 4.0);
        check(3, job(Kind::Memory, 1.0, 4e9), 1.0, 1.0);
        // With 21 GB in use on a 16 GB machine, a quarter of the pages are swapped out.
        check(5, job(Kind::Memory, 1.0, 4e9), 6.9, 7.0);
        check(5, job(Kind::Cpu, 1.0, 4e9), 1.2, 1.25);
    }

    #[test]
    fn metrics_reflect_running_jobs() {
        let mut m = idle_machine(8.0, 32e9);
        slowdown(&mut m, &job(Kind::Cpu, 4.0, 10e9), 1);
        for i in 1..=12 {
            m.update_load(f64::from(i) * LOAD_SECONDS);
        }

        // After a minute the load average has reached 1 - 1/e of the load.
        let sample = m.measure(60.0);
        assert!(
            (2.4..2.7).contains(&sample.load) && (sample.busy - 0.5).abs() < 1e-9,
            "{sample:?}"
        );
        assert_eq!(
            (sample.running, sample.swapped, sample.available),
            (4.0, 0.0, 21e9)
        );

        assert!(m.end(99.0).is_empty());
        assert_eq!(m.end(100.0), [0]);
        assert_eq!(m.measure(101.0).running, 0.0);
    }

    #[test]
    fn background_load_matches_configured_levels() {
        let mut threads = 0.0;
        let mut used_memory = 0.0;
        let mut samples = 0.0;
        for seed in 0..60 {
            let mut m = Machine::new(16.0, 64e9, Rng::new(seed));
            let mut next =
                [Resource::Cpu, Resource::Memory].map(|s| (m.next_background_event(0.0, s), s));
            for second in 0..6_000 {
                let now = f64::from(second);
                for (at, resource) in &mut next {
                    while *at <= now {
                        *at = m.background_event(*at + 1e-9, *resource);
                    }
                }
                m.end(now);
                if second > 2_000 && second % 100 == 0 {
                    threads += m.demand / m.cores;
                    used_memory += (m.used_memory() - SYSTEM_MEMORY) / m.memory;
                    samples += 1.0;
                }
            }
        }

        let threads = threads / samples;
        let used_memory = used_memory / samples;
        let expected = |field: fn(&LoadLevel) -> f64| {
            LOAD_LEVELS
                .iter()
                .map(|h| h.probability * field(h))
                .sum::<f64>()
        };
        assert!(
            (threads / expected(|h| h.threads) - 1.0).abs() < 0.25,
            "{threads}"
        );
        assert!(
            (used_memory / expected(|h| h.memory) - 1.0).abs() < 0.25,
            "{used_memory}"
        );
    }
}
