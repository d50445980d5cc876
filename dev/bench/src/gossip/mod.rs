//! Simulates gossip under loss, crashes, partitions and joins, and compares it with baseline
//! protocols and with its goals.

mod baselines;
mod cases;
mod cluster;
mod figures;
mod goals;
mod plot;
mod report;
mod scenario;

use anyhow::{Context, Result, bail, ensure};
use cases::{Case, PROTOCOLS, PUSH, Plan, Protocol, Run, WAVE};
use figures::{Figure, Figures};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(crate) const USAGE: &str = "\
usage: peermon-bench gossip [OPTIONS]

Measures traffic and data age in simulated clusters, and compares them with PeerMon's protocol,
newest-first push and the goals. Updates gossip-figures.tsv, gossip-figures.md and the plots.
Results that are not measured again are kept.

  --nodes LIST     Cluster sizes, 10 to 10000 [default: 50,500]
  --only LIST      Protocols: wave, peermon-10s, peermon-1s, push [default: all]
  --runs LIST      Runs: losses, heavy-losses, events, join, partition, lossy-events, full-rows,
                   bandwidth [default: all]
  --seed N         Random seed; results are deterministic [default: 1]
  --jobs N         Parallel runs [default: 2, or 1 above 5000 nodes to save memory]
  --threads N      Threads per wave run; does not affect results [default: 1]
  --watch SECONDS  Time to count false positives at 20% loss; the goal needs 3600 [default: 30]
  --loss PERCENT   Highest loss rate to run, out of 0, 1, 5 and 20 [default: 20]
  --out DIRECTORY  Output directory [default: docs/internals]

For wave above 5000 nodes, losses includes heavy-losses, join and partition are split out of
events, and lossy-events is not available.";

/// Scenarios need at least one node in a tenth of the cluster. Larger clusters take hours per run.
const NODES: std::ops::RangeInclusive<usize> = 10..=10_000;
/// A sanity limit on parallelism. A large run needs gigabytes of memory.
const JOBS_MAX: usize = 64;

/// Command-line options.
#[derive(Debug, PartialEq)]
struct Options {
    nodes: Vec<usize>,
    only: Vec<Protocol>,
    runs: Vec<Run>,
    seed: u64,
    jobs: usize,
    threads: usize,
    watch: Duration,
    loss_max: f64,
    out: PathBuf,
}

pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let options = parse(args)?;
    let tsv_path = options.out.join("gossip-figures.tsv");
    ensure!(
        options.out.is_dir(),
        "{}: no such directory; run from the repository root or pass --out",
        options.out.display()
    );

    let mut figures = Figures::read(&tsv_path)?;
    println!("seed {}; nodes {:?}", options.seed, options.nodes);
    let (seed, watch, loss_max, threads) = (
        options.seed,
        options.watch,
        options.loss_max,
        options.threads,
    );
    let plan = Plan {
        seed,
        watch,
        loss_max,
        threads,
        brief: false,
    };
    measure(&mut figures, &options, &plan, &tsv_path)?;

    write(&figures, &options.out)?;
    for table in report::tables(&figures, &options.nodes) {
        table.print();
    }
    println!(
        "wrote {0}/gossip-figures.md, {0}/gossip-figures.tsv and the plots",
        options.out.display()
    );
    Ok(())
}

fn write(figures: &Figures, out: &Path) -> Result<()> {
    let write_file = |name: &str, text: String| {
        let path = out.join(name);
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    };
    for (name, plot) in plot::all(figures) {
        write_file(name, plot)?;
    }
    write_file("gossip-figures.md", report::markdown(figures))
}

fn parse(mut args: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        nodes: vec![50, 500],
        only: PROTOCOLS.to_vec(),
        runs: Run::ALL.to_vec(),
        seed: 1,
        jobs: 2,
        threads: 1,
        watch: Duration::from_secs(30),
        loss_max: 0.2,
        out: "docs/internals".into(),
    };

    let mut jobs = None;
    while let Some(arg) = args.next() {
        let value = args
            .next()
            .with_context(|| format!("{arg} needs a value\n{USAGE}"))?;
        let number = |value: &str| {
            value
                .trim()
                .parse::<u64>()
                .with_context(|| format!("{arg} {value:?} is not a number"))
        };
        match arg.as_str() {
            "--nodes" => {
                options.nodes = value
                    .split(',')
                    .map(|n| Ok(number(n)? as usize))
                    .collect::<Result<_>>()?;
                let invalid = options.nodes.iter().find(|n| !NODES.contains(n));
                ensure!(
                    invalid.is_none(),
                    "--nodes {value}: each must be from {} to {}",
                    NODES.start(),
                    NODES.end()
                );
            }
            "--only" => {
                let find = |key: &str| PROTOCOLS.into_iter().find(|p| p.key == key.trim());
                let known = PROTOCOLS.map(|p| p.key).join(", ");
                let parse_item = |key| {
                    find(key).with_context(|| {
                        format!("--only {key:?}: unknown protocol; expected one of {known}")
                    })
                };
                options.only = value.split(',').map(parse_item).collect::<Result<_>>()?;
            }
            "--runs" => {
                let known = Run::ALL.map(Run::key).join(", ");
                let find = |key: &str| Run::ALL.into_iter().find(|r| r.key() == key.trim());
                let parse_item = |key| {
                    find(key).with_context(|| {
                        format!("--runs {key:?}: unknown run; expected one of {known}")
                    })
                };
                options.runs = value.split(',').map(parse_item).collect::<Result<_>>()?;
            }
            "--seed" => options.seed = number(&value)?,
            "--jobs" => jobs = Some((number(&value)? as usize).clamp(1, JOBS_MAX)),
            "--threads" => options.threads = (number(&value)? as usize).clamp(1, JOBS_MAX),
            "--watch" => options.watch = Duration::from_secs(number(&value)?),
            "--loss" => options.loss_max = number(&value)? as f64 / 100.0,
            "--out" => options.out = value.into(),
            _ => bail!("unknown option {arg}\n{USAGE}"),
        }
    }

    let is_large = options.nodes.iter().any(|n| *n > cluster::JOINING_MAX);
    options.jobs = jobs.unwrap_or(if is_large { 1 } else { options.jobs });
    Ok(options)
}

/// Runs all selected cases, saving each result immediately so that an interruption loses little.
///
/// Push cases run last because they use the row size measured for wave.
fn measure(figures: &mut Figures, options: &Options, plan: &Plan, tsv_path: &Path) -> Result<()> {
    let cases = options
        .nodes
        .iter()
        .flat_map(|n| options.only.iter().flat_map(|p| cases::cases(*n, *p)));
    let cases =
        cases.filter(|c| options.runs.contains(&c.run) && c.run.min_loss() <= options.loss_max);
    let (last, first): (Vec<Case>, Vec<Case>) = cases.partition(|c| c.protocol == PUSH);
    ensure!(
        last.len() + first.len() > 0,
        "nothing to measure: the selected runs do not apply to these protocols and sizes\n{USAGE}"
    );

    // Check the dependency now rather than after hours of simulation.
    for Case { nodes, .. } in &last {
        let is_scheduled = first
            .iter()
            .any(|c| c.nodes == *nodes && c.protocol == WAVE && c.run == Run::Losses);
        ensure!(
            is_scheduled || cases::row_bytes(figures, *nodes).is_some(),
            "newest-first push needs wave's row size at {nodes} nodes: run --only wave --runs \
             losses first"
        );
    }

    for stage in [first, last] {
        let total = stage.len();
        let queue: Mutex<VecDeque<(usize, Case)>> =
            Mutex::new(stage.into_iter().enumerate().collect());
        let shared = Mutex::new(&mut *figures);
        // Locking in the `while let` condition would hold the lock for the whole loop body.
        let next = || queue.lock().expect("lock poisoned").pop_front();
        let work = || -> Result<()> {
            while let Some((i, case)) = next() {
                let started = Instant::now();
                let known = shared.lock().expect("lock poisoned").clone();
                let record = |figure: Figure| {
                    let mut all = shared.lock().expect("lock poisoned");
                    all.put(case.nodes, case.protocol.key, vec![figure]);
                    // Only warn here. The write after the run returns the error.
                    if let Err(e) = all.write(tsv_path) {
                        eprintln!("{e:#}");
                    }
                };
                case.measure(plan, &known, &record)?;
                record(Figure {
                    condition: "run",
                    quantity: "seed",
                    value: plan.seed as f64,
                });

                let seconds = started.elapsed().as_secs_f64();
                let (nodes, name) = (case.nodes, case.protocol.name);
                eprintln!(
                    "[{}/{total}] {nodes} nodes, {name}, {}: {seconds:.0} s",
                    i + 1,
                    case.run.name()
                );
                shared.lock().expect("lock poisoned").write(tsv_path)?;
            }
            Ok(())
        };

        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
            workers
                .into_iter()
                .try_for_each(|w| w.join().expect("simulation thread panicked"))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
