//! Measures how much faster real jobs run on the machines that `best` chooses than on random ones.
//!
//! Each machine is a cgroup with a CPU quota, a memory limit, a daemon and a background load. Each
//! round deals the loads out again, asks for many placements, and then times each kind of job on
//! every machine. That gives the run time of every placement, so a lucky or unlucky choice adds no
//! noise. A parallel job's processes do not communicate, so its time is that of the slowest.
//!
//! A speed-up mostly measures how unequal the machines are. So the table also has that of a perfect
//! choice, which takes the machines that turned out to be fastest in each round.

mod machine;
mod task;
mod work;

use super::estimate::Estimate;
use super::{Options, Part};
use crate::table::Table;
use anyhow::{Result, ensure};
use machine::Machine;
use peermon_api::{BestQuery, ConnectionExt, RankBy};
use peermon_client::Client;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, eventually, wait_for};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::cmp::Reverse;
use std::time::Duration;
use task::Load;
use work::Job;

pub(crate) use work::run as run_worker;

pub(super) const PART: Part = Part {
    name: "speedups",
    title: "PeerMon: speed-up over a random choice of machines",
    published: "the figures in parentheses, on 50 machines.",
    needs_root: true,
    run,
};

const ROUNDS: usize = 14;
const MACHINES: usize = 12;
const MIB: u64 = 1 << 20;
/// The memory of each machine, of which its daemon needs about a tenth.
const MEMORY: u64 = 256 * MIB;
/// The share of the host's CPUs that the machines divide. With the rest, none waits for another.
const HOST_SHARE: f64 = 0.8;
/// `best` ignores differences below 1 GB by default, which is an eighth of a small real machine.
const MEMORY_DELTA: u64 = MEMORY / 8;
/// The time for a change of load to reach the asking node's table.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// Placements by each ranking for each job in a round. They differ because ties are broken randomly.
const PLACEMENTS: usize = 100;
/// Random placements, which cost no request.
const RANDOM_PLACEMENTS: usize = 10_000;

/// The background loads, with the number of machines that have each. They follow the model in
/// docs/internals/placement-figures.md. The load on CPU and on memory is dealt out independently.
const LOADS: [(usize, Load); 3] = [
    (7, Load::new(1, 0.05, 0.1)),
    (3, Load::new(1, 0.5, 0.4)),
    (2, Load::new(3, 1.0, 0.7)),
];

struct Ranking {
    name: &'static str,
    by: RankBy,
    /// The speed-up for each of [`KINDS`] in the slides of Newhall et al. (2010).
    published: [f64; 3],
}

const RANKINGS: [Ranking; 3] = [
    Ranking {
        name: "CPU",
        by: RankBy::Cpu,
        published: [0.87, 1.63, 1.27],
    },
    Ranking {
        name: "Memory",
        by: RankBy::Mem,
        published: [4.62, 2.19, 1.78],
    },
    Ranking {
        name: "Both",
        by: RankBy::Both,
        published: [4.62, 2.29, 1.83],
    },
];

/// The position in [`RANKINGS`] of the default ranking.
const BOTH: usize = 2;

/// A kind of job.
struct Kind {
    name: &'static str,
    machines: usize,
    job: Job,
}

const KINDS: [Kind; 3] = [
    Kind {
        name: "Memory-heavy",
        machines: 1,
        job: Job {
            threads: 1,
            cpu_time: Duration::from_millis(160),
            working_set: 112 * MIB,
            accesses: 40_000,
        },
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
    },
    Kind {
        name: "Parallel",
        machines: 3,
        job: Job {
            threads: 2,
            cpu_time: Duration::from_millis(200),
            working_set: 80 * MIB,
            accesses: 10_000,
        },
    },
];

/// The indices of the machines that a job gets.
type Placement = Vec<usize>;

/// The mean run times of one kind of job in one round, in seconds.
struct Times {
    random: f64,
    perfect: f64,
    /// One for each of [`RANKINGS`].
    ranked: Vec<f64>,
}

fn run(options: &Options) -> Result<Table> {
    let host_cpus = std::thread::available_parallelism()?.get() as f64;
    let cpus = (host_cpus * HOST_SHARE / MACHINES as f64).min(1.0);
    let directory = TestDir::new()?;
    let files = work::create_files(&options.peermon, &KINDS)?;

    // The requests go to a daemon outside the machines, so that they add to no machine's load.
    let spec = DaemonSpec::loopback("observer")?.without_probes();
    let spec = spec.with_flags(["--listen-only".into()]);
    let mut machines = Machine::start_all(&options.peermon, &directory, MACHINES, cpus)?;
    let spec = spec.joining(machines[0].daemon());
    let observer = Daemon::start(&options.peermon, None, &directory, spec)?;
    let client = observer.client();
    wait_for("all machines", Duration::from_mins(2), || {
        let chosen = choose_best(&client, &machines, RankBy::Both, MACHINES);
        chosen.map(drop).map_err(|error| format!("{error:#}"))
    })?;

    let rounds = options.repetitions(ROUNDS);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut times = KINDS.each_ref().map(|_| Vec::new());
    for round in 1..=rounds {
        deal_loads(&mut machines, &mut rng)?;
        std::thread::sleep(SETTLE_TIME);
        let placements = eventually("a quiet host", || {
            check_host_is_quiet(&client)?;
            let placements = KINDS.iter().map(|kind| place(&client, &machines, kind));
            let placements = placements.collect::<Result<Vec<_>>>()?;
            check_host_is_quiet(&client)?;
            Ok(placements)
        })?;
        let seconds = files.time_everywhere(&KINDS, &machines)?;

        for (index, kind) in KINDS.iter().enumerate() {
            let seconds = Vec::from_iter(seconds.iter().map(|machine| machine[index]));
            eprintln!("round {round} of {rounds}, {}: {seconds:.1?} s", kind.name);
            let ranked = placements[index].iter().map(|it| mean_time(it, &seconds));
            times[index].push(Times {
                random: mean_time(&place_randomly(kind.machines, &mut rng), &seconds),
                perfect: perfect_time(kind.machines, &seconds),
                ranked: ranked.collect(),
            });
        }
    }

    let setup = format!("Rounds: {rounds}. CPUs per machine: {cpus:.2}.");
    Ok(table(&setup, &times))
}

/// Gives each machine a new load. The first get the highest, so that the longest jobs start first.
fn deal_loads(machines: &mut [Machine], rng: &mut impl Rng) -> Result<()> {
    let levels = LOADS.iter().enumerate();
    let levels = Vec::from_iter(levels.flat_map(|(level, (count, _))| [level].repeat(*count)));
    let on_cpu = shuffled(levels.clone(), rng);
    let on_memory = shuffled(levels, rng);
    let mut dealt = Vec::from_iter(on_memory.into_iter().zip(on_cpu));
    dealt.sort_by_key(|levels| Reverse(*levels));

    for (machine, (memory, cpu)) in machines.iter_mut().zip(dealt) {
        machine.set_load(&Load {
            memory: LOADS[memory].1.memory,
            ..LOADS[cpu].1
        })?;
    }
    machines.iter_mut().try_for_each(Machine::await_load)
}

/// Fails if the host has no idle CPU. Every machine then looks busy, and the rankings mean nothing.
fn check_host_is_quiet(client: &Client) -> Result<()> {
    let response = client.call(&BestQuery::default())?;
    let has_free_machine = response.best.iter().any(|node| !node.busy);
    ensure!(has_free_machine, "every machine looks busy");
    Ok(())
}

/// Returns placements of a job by each of [`RANKINGS`].
fn place(client: &Client, machines: &[Machine], kind: &Kind) -> Result<Vec<Vec<Placement>>> {
    let by_ranking = RANKINGS.iter().map(|ranking| {
        (0..PLACEMENTS)
            .map(|_| choose_best(client, machines, ranking.by, kind.machines))
            .collect()
    });
    by_ranking.collect()
}

fn choose_best(
    client: &Client,
    machines: &[Machine],
    by: RankBy,
    count: usize,
) -> Result<Placement> {
    let response = client.call(&BestQuery {
        n: count,
        by,
        mem_delta: MEMORY_DELTA as f64,
        ..BestQuery::default()
    })?;
    let index_of = |name: &str| machines.iter().position(|machine| machine.name == name);
    let chosen = Vec::from_iter(response.best.iter().filter_map(|node| index_of(&node.name)));
    ensure!(chosen.len() == count, "only {} are eligible", chosen.len());
    Ok(chosen)
}

fn place_randomly(count: usize, rng: &mut impl Rng) -> Vec<Placement> {
    let place = |_| shuffled((0..MACHINES).collect(), rng)[..count].to_vec();
    (0..RANDOM_PLACEMENTS).map(place).collect()
}

/// Returns the mean run time of `placements`, given the `seconds` of a process on each machine.
fn mean_time(placements: &[Placement], seconds: &[f64]) -> f64 {
    let slowest = |placement: &Placement| {
        let times = placement.iter().map(|machine| seconds[*machine]);
        times.fold(0.0, f64::max)
    };
    Estimate::mean(placements.iter().map(slowest)).value
}

/// Returns the run time on the `count` fastest machines.
fn perfect_time(count: usize, seconds: &[f64]) -> f64 {
    let mut sorted = seconds.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[count - 1]
}

/// Formats the `times` of each kind of job in each round.
fn table(setup: &str, times: &[Vec<Times>]) -> Table {
    let mut headers = vec!["Ranking"];
    headers.extend(KINDS.iter().map(|kind| kind.name));
    let mut table = Table::new(setup, &headers);

    let mut slower = Vec::new();
    let mut unclear = Vec::new();
    for (index, ranking) in RANKINGS.iter().enumerate() {
        let mut row = vec![ranking.name.to_string()];
        for ((kind, rounds), published) in KINDS.iter().zip(times).zip(ranking.published) {
            let speedup = Estimate::ratio(rounds.iter().map(|it| (it.random, it.ranked[index])));
            row.push(format!("{speedup} ({published:.2})"));

            let margin = speedup.margin.unwrap_or(f64::INFINITY);
            let name = format!("{} jobs by {}", kind.name, ranking.name);
            if speedup.value + margin < 1.0 {
                slower.push(name);
            } else if speedup.value - margin <= 1.0 {
                unclear.push(name);
            }
        }
        table.rows.push(row);
    }

    table
        .rows
        .push(ratio_row("Perfect choice", times, 1.0, |it| {
            (it.random, it.perfect)
        }));
    let share = |it: &Times| (it.perfect, it.ranked[BOTH]);
    table
        .rows
        .push(ratio_row("Both, as % of perfect", times, 100.0, share));

    let list = |names: &[String]| match names {
        [] => "none".to_string(),
        _ => names.join(", "),
    };
    table.title = format!(
        "{setup} Slower than a random choice: {}. Not distinguishable from it: {}.",
        list(&slower),
        list(&unclear)
    );
    table
}

/// Returns a row with `scale` times the ratio of two run times, for each kind of job.
fn ratio_row(
    name: &str,
    times: &[Vec<Times>],
    scale: f64,
    pair: fn(&Times) -> (f64, f64),
) -> Vec<String> {
    let ratios = times
        .iter()
        .map(|rounds| Estimate::ratio(rounds.iter().map(pair)));
    let cells = ratios.map(|ratio| ratio.times(scale).to_string());
    std::iter::once(name.to_string()).chain(cells).collect()
}

fn below(limit: usize, rng: &mut impl Rng) -> usize {
    (rng.next_u64() % limit as u64) as usize
}

fn shuffled<T>(mut items: Vec<T>, rng: &mut impl Rng) -> Vec<T> {
    items.sort_by_cached_key(|_| rng.next_u64());
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_machine_has_a_load() {
        assert_eq!(LOADS.iter().map(|load| load.0).sum::<usize>(), MACHINES);
    }

    #[test]
    fn parallel_job_waits_for_its_slowest_machine() {
        let time = mean_time(&[vec![0, 1], vec![0, 2]], &[1.0, 2.0, 8.0]);
        assert_eq!(time, 5.0);
    }

    #[test]
    fn perfect_choice_waits_for_the_slowest_of_the_fastest_machines() {
        let seconds = [8.0, 1.0, 4.0, 2.0];
        assert_eq!(
            [1, 3].map(|count| perfect_time(count, &seconds)),
            [1.0, 4.0]
        );
    }

    #[test]
    fn random_placements_meet_a_slow_machine_in_proportion() {
        let mut seconds = [0.0; MACHINES];
        seconds[5] = 1.0;
        let placements = place_randomly(3, &mut Xoshiro256PlusPlus::seed_from_u64(1));
        assert!((mean_time(&placements, &seconds) - 3.0 / 12.0).abs() < 0.02);
    }

    #[test]
    fn only_a_whole_interval_below_one_counts_as_slower() {
        let rounds = [[4.0, 1.5, 1.0], [4.1, 2.9, 1.0], [3.9, 2.5, 1.0]].map(|ranked| Times {
            random: 2.0,
            perfect: 1.0,
            ranked: ranked.into(),
        });
        let note = table("", &[rounds.into()]).title;
        let (slower, unclear) = note.split_once("Not distinguishable").unwrap();
        assert!(slower.ends_with(": Memory-heavy jobs by CPU. "), "{note}");
        assert!(
            unclear.ends_with(": Memory-heavy jobs by Memory."),
            "{note}"
        );
    }
}
