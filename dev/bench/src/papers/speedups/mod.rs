//! Measures how much faster real jobs run on the machines that `best` chooses than on random ones.
//!
//! Each machine is a cgroup with a CPU quota, a memory limit, a daemon and a background load. Each
//! round deals the loads out again, and then runs each kind of job under both policies.

mod machine;
mod task;
mod work;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use machine::Machine;
use peermon_api::{BestQuery, ConnectionExt};
use peermon_testbed::{TestDir, wait_for};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use task::Load;
use work::Job;

pub(crate) use work::run as run_worker;

const MIB: u64 = 1 << 20;
/// The memory of each machine, of which its daemon needs about a tenth.
const MEMORY: u64 = 256 * MIB;
/// The share of the host's CPUs that the machines divide. With the rest, none waits for another.
const HOST_SHARE: f64 = 0.8;
/// `best` ignores differences below 1 GB by default, which is an eighth of a small real machine.
const MEMORY_DELTA: u64 = MEMORY / 8;
/// The time for a change of load to reach the asking node's table.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Random placements for each one by `best`, because their times vary much more.
const RANDOM_TRIALS: usize = 2;
/// The rounds that a confidence interval needs.
const ROUNDS_MIN: usize = 5;
/// Resamplings for a confidence interval.
const RESAMPLES: usize = 2000;

/// The background loads, with the twelfths of the machines that have each. They follow the model in
/// docs/internals/placement-figures.md. The load on CPU and on memory is dealt out independently.
const LOADS: [(usize, Load); 3] = [
    (7, Load::new(1, 0.05, 0.1)),
    (3, Load::new(1, 0.5, 0.4)),
    (2, Load::new(3, 1.0, 0.7)),
];

/// A kind of job, and its speed-up in the PeerMon paper (Newhall et al., 2010).
struct Kind {
    name: &'static str,
    machines: usize,
    job: Job,
    paper: f64,
}

const KINDS: [Kind; 3] = [
    Kind {
        name: "memory-heavy",
        machines: 1,
        job: Job {
            threads: 1,
            cpu_time: Duration::from_millis(160),
            working_set: 112 * MIB,
            accesses: 40_000,
        },
        paper: 4.62,
    },
    Kind {
        name: "CPU-heavy",
        machines: 1,
        job: Job {
            threads: 2,
            cpu_time: Duration::from_millis(200),
            working_set: 0,
            accesses: 0,
        },
        paper: 2.29,
    },
    Kind {
        name: "parallel",
        machines: 3,
        job: Job {
            threads: 2,
            cpu_time: Duration::from_millis(200),
            working_set: 80 * MIB,
            accesses: 10_000,
        },
        paper: 1.83,
    },
];

/// Compare the run times of real jobs placed by `best` and at random (needs root)
#[derive(Parser)]
pub(crate) struct Options {
    /// Binary to measure
    #[arg(from_global)]
    peermon: PathBuf,
    /// Start no round after this many seconds; 1 gives a single round
    #[arg(long, default_value_t = 720)]
    seconds: u64,
    /// Number of machines
    #[arg(long, default_value_t = 12, value_parser = crate::within(4..=48))]
    machines: usize,
    /// Seed of the loads and of the random placements
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The run times of one kind of job, in seconds.
#[derive(Default)]
struct Times {
    best: Vec<f64>,
    random: Vec<f64>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let peermon = options.peermon.canonicalize();
    let peermon = peermon.context("cannot find the binary; build it with `make build`")?;
    let host_cpus = std::thread::available_parallelism()?.get() as f64;
    let cpus = (host_cpus * HOST_SHARE / options.machines as f64).min(1.0);

    let load_average = std::fs::read_to_string("/proc/loadavg")?;
    let load: f64 = load_average.split(' ').next().unwrap_or_default().parse()?;
    if load > host_cpus / 2.0 {
        eprintln!("warning: the host's load is {load}, which makes every machine look busy");
    }

    let directory = TestDir::new()?;
    let files = work::create_files(&peermon, &KINDS)?;
    let mut machines = Machine::start_all(&peermon, &directory, options.machines, cpus)?;
    wait_for("all machines", Duration::from_mins(2), || {
        let chosen = choose_best(&machines, machines.len());
        chosen.map(drop).map_err(|error| format!("{error:#}"))
    })?;
    println!(
        "{} machines with {cpus:.2} CPUs and {} MiB each",
        machines.len(),
        MEMORY / MIB
    );

    let mut rng = Xoshiro256PlusPlus::seed_from_u64(options.seed);
    let mut times = KINDS.each_ref().map(|_| Times::default());
    let started = Instant::now();
    while times[0].best.is_empty() || started.elapsed().as_secs() < options.seconds {
        deal_loads(&mut machines, &mut rng)?;
        for (kind, times) in KINDS.iter().zip(&mut times) {
            std::thread::sleep(SETTLE_TIME);
            let chosen = choose_best(&machines, kind.machines)?;
            times.best.push(files.time(&kind.job, &chosen)?);
            for _ in 0..RANDOM_TRIALS {
                let mut chosen = shuffled(machines.iter().collect(), &mut rng);
                chosen.truncate(kind.machines);
                times.random.push(files.time(&kind.job, &chosen)?);
            }
        }
        let seconds = started.elapsed().as_secs();
        eprintln!("round {} done after {seconds} s", times[0].best.len());
    }
    print(&times, &mut rng);
    Ok(())
}

fn deal_loads(machines: &mut [Machine], rng: &mut impl RngCore) -> Result<()> {
    let twelfths: Vec<_> = LOADS
        .iter()
        .flat_map(|(n, load)| [*load].repeat(*n))
        .collect();
    let count = machines.len();
    // The middle of each machine's interval, so that a few machines still get every load.
    let loads: Vec<_> = (0..count)
        .map(|index| twelfths[(2 * index + 1) * twelfths.len() / (2 * count)])
        .collect();
    let on_cpu = shuffled(loads.clone(), rng);
    let on_memory = shuffled(loads, rng);
    for ((machine, cpu), memory) in machines.iter_mut().zip(on_cpu).zip(on_memory) {
        machine.set_load(&Load {
            memory: memory.memory,
            ..cpu
        })?;
    }
    machines.iter_mut().try_for_each(Machine::await_load)
}

fn choose_best(machines: &[Machine], count: usize) -> Result<Vec<&Machine>> {
    let response = machines[0].client()?.call(&BestQuery {
        n: count,
        mem_delta: MEMORY_DELTA as f64,
        ..BestQuery::default()
    })?;
    let is_chosen = |machine: &&Machine| response.best.iter().any(|n| n.name == machine.name);
    let chosen: Vec<_> = machines.iter().filter(is_chosen).collect();
    ensure!(chosen.len() == count, "only {} are eligible", chosen.len());
    Ok(chosen)
}

fn below(limit: usize, rng: &mut impl RngCore) -> usize {
    (rng.next_u64() % limit as u64) as usize
}

fn shuffled<T>(mut items: Vec<T>, rng: &mut impl RngCore) -> Vec<T> {
    items.sort_by_cached_key(|_| rng.next_u64());
    items
}

fn print(times: &[Times], rng: &mut impl RngCore) {
    println!(
        "\nRun times are means, with their range. The speed-up is the ratio of the means, with its \
         95% confidence interval.\n"
    );
    println!("| Job | Runs | `best`, s | Random, s | Speed-up | Paper |");
    println!("| --- | --- | --- | --- | --- | --- |");
    for (kind, times) in KINDS.iter().zip(times) {
        let [low, high] = confidence_interval(times, rng);
        let interval = match times.best.len() {
            ROUNDS_MIN.. => format!("{low:.2} to {high:.2}"),
            _ => "too few runs".into(),
        };
        println!(
            "| {} | {} + {} | {} | {} | {:.2} ({interval}) | {:.2} |",
            kind.name,
            times.best.len(),
            times.random.len(),
            describe(&times.best),
            describe(&times.random),
            mean(&times.random) / mean(&times.best),
            kind.paper
        );
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn describe(values: &[f64]) -> String {
    let min = values.iter().copied().fold(f64::INFINITY, f64::min);
    let max = values.iter().copied().fold(0.0, f64::max);
    format!("{:.2} ({min:.2} to {max:.2})", mean(values))
}

/// Returns the 95% interval of the speed-up, by the percentile bootstrap.
fn confidence_interval(times: &Times, rng: &mut impl RngCore) -> [f64; 2] {
    let mut resampled_mean = |values: &[f64]| {
        let drawn = values.iter().map(|_| values[below(values.len(), rng)]);
        mean(&drawn.collect::<Vec<_>>())
    };
    let mut ratios: Vec<_> = (0..RESAMPLES)
        .map(|_| resampled_mean(&times.random) / resampled_mean(&times.best))
        .collect();
    ratios.sort_by(f64::total_cmp);
    [ratios[RESAMPLES / 40], ratios[RESAMPLES - RESAMPLES / 40]]
}
