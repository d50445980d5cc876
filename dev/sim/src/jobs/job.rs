//! Job types and arrival processes.

use super::Scenario;
use crate::Rng;

/// The resource profile of a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// One thread with a large working set. Very slow when memory is short.
    Memory,
    /// Up to 16 threads and little memory.
    Cpu,
    /// One process on each of [`PARALLEL_WIDTH`] machines. Finishes when the slowest one does.
    Parallel,
}

impl Kind {
    /// Every kind of job.
    pub const ALL: [Kind; 3] = [Kind::Memory, Kind::Cpu, Kind::Parallel];

    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Memory => "memory-bound",
            Kind::Cpu => "CPU-bound",
            Kind::Parallel => "8-way parallel",
        }
    }

    /// Returns the cost of a page fault (0.1 ms from an SSD) relative to the compute time between
    /// page accesses (4, 100 and 20 us, respectively).
    pub(crate) const fn fault_cost(self) -> f64 {
        match self {
            Kind::Memory => 25.0,
            Kind::Cpu => 1.0,
            Kind::Parallel => 5.0,
        }
    }
}

/// Number of processes in a parallel job, as in the PeerMon paper's MPI benchmark.
pub const PARALLEL_WIDTH: usize = 8;

/// A job to be placed.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Job {
    pub(crate) kind: Kind,
    /// Submission time in seconds.
    pub(crate) at: f64,
    /// Index of the submitting machine.
    pub(crate) from: usize,
    /// The submitter's tie-break seed.
    pub(crate) seed: u64,
    /// Threads per process.
    pub(crate) threads: f64,
    /// Bytes of memory per process.
    pub(crate) memory: f64,
    /// Run time on a sufficiently large idle machine.
    pub(crate) seconds: f64,
}

impl Job {
    /// Returns the number of machines that the job needs.
    pub(crate) fn width(&self) -> usize {
        if self.kind == Kind::Parallel {
            PARALLEL_WIDTH
        } else {
            1
        }
    }
}

/// Samples a log-uniform distribution, a common model for job run times. See Downey, "Using queue
/// time predictions for processor allocation", 1997.
pub(crate) fn log_uniform(rng: &mut Rng, (low, high): (f64, f64)) -> f64 {
    low * (high / low).powf(rng.next_f64())
}

/// Returns the mean of a log-uniform distribution.
pub(crate) fn log_uniform_mean((low, high): (f64, f64)) -> f64 {
    (high - low) / (high / low).ln()
}

/// Range of uncontended run times.
pub(crate) const SECONDS: (f64, f64) = (10.0, 600.0);
/// Range of memory use of a memory-bound job, in bytes.
const MEMORY: (f64, f64) = (1e9, 32e9);
/// Equally likely thread counts of a CPU-bound job. Powers of two dominate in Feitelson's Parallel
/// Workloads Archive.
const THREADS: [f64; 5] = [1.0, 2.0, 4.0, 8.0, 16.0];
/// Probability of each kind, in the order of [`Kind::ALL`].
const MIX: [f64; 3] = [0.4, 0.4, 0.2];
/// Threads and bytes of memory per process of a parallel job.
const PARALLEL_PROCESS: (f64, f64) = (2.0, 4e9);
/// Memory use of a CPU-bound job, in bytes.
const CPU_JOB_MEMORY: f64 = 0.5e9;

/// Returns the mean number of threads per job, summed over its processes.
fn threads_mean() -> f64 {
    let cpu = THREADS.iter().sum::<f64>() / THREADS.len() as f64;
    MIX[0] + MIX[1] * cpu + MIX[2] * PARALLEL_WIDTH as f64 * PARALLEL_PROCESS.0
}

/// Generates Poisson arrivals at the rate that produces `scenario.offered_load`.
pub(crate) fn stream(scenario: &Scenario, cores: f64, rng: &mut Rng) -> Vec<Job> {
    let rate = scenario.offered_load * cores / (threads_mean() * log_uniform_mean(SECONDS));
    let mut jobs = Vec::new();
    let mut at = rng.exponential(1.0 / rate);
    while at < scenario.warm_up + scenario.seconds {
        jobs.push(random_job(rng, at, scenario.nodes));
        at += rng.exponential(1.0 / rate);
    }
    jobs
}

fn random_job(rng: &mut Rng, at: f64, nodes: usize) -> Job {
    let sample = rng.next_f64();
    let kind = match sample {
        d if d < MIX[0] => Kind::Memory,
        d if d < MIX[0] + MIX[1] => Kind::Cpu,
        _ => Kind::Parallel,
    };

    let threads = THREADS[rng.below(THREADS.len())];
    let memory = log_uniform(rng, MEMORY);
    let (threads, memory) = match kind {
        Kind::Memory => (1.0, memory),
        Kind::Cpu => (threads, CPU_JOB_MEMORY),
        Kind::Parallel => PARALLEL_PROCESS,
    };
    Job {
        kind,
        at,
        from: rng.below(nodes),
        seed: rng.next_u64(),
        threads,
        memory,
        seconds: log_uniform(rng, SECONDS),
    }
}

/// Long enough for the previous burst to finish and for load averages to decay.
pub(crate) const BURST_INTERVAL_SECONDS: f64 = 600.0;
/// Uncontended run time of each job in a burst.
const BURST_SECONDS: f64 = 60.0;

/// Generates bursts in which `size` users on different machines submit the same job within `window`
/// seconds, as in a lab class. Successive bursts cycle through the job kinds.
pub(crate) fn bursts(scenario: &Scenario, size: usize, window: f64, rng: &mut Rng) -> Vec<Job> {
    let mut jobs = Vec::new();
    let mut at = scenario.warm_up;
    let mut round = 0;
    while at < scenario.warm_up + scenario.seconds {
        let kind = Kind::ALL[round % Kind::ALL.len()];
        let (threads, memory) = match kind {
            Kind::Memory => (1.0, 4e9),
            Kind::Cpu => (2.0, CPU_JOB_MEMORY),
            Kind::Parallel => (1.0, 1e9),
        };

        let start = at + rng.next_f64();
        let mut submitters: Vec<usize> = (0..scenario.nodes).collect();
        let mut burst: Vec<Job> = (0..size)
            .map(|i| {
                let other = i + rng.below(submitters.len() - i);
                submitters.swap(i, other);
                let at = start + window * rng.next_f64();
                Job {
                    kind,
                    at,
                    from: submitters[i],
                    seed: rng.next_u64(),
                    threads,
                    memory,
                    seconds: BURST_SECONDS,
                }
            })
            .collect();
        burst.sort_by(|a, b| a.at.total_cmp(&b.at));
        jobs.extend(burst);

        at += BURST_INTERVAL_SECONDS;
        round += 1;
    }
    jobs
}
