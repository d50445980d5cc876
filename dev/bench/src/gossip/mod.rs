//! Simulates gossip under loss, crashes, partitions and joins, and compares it with PeerMon's
//! protocol.

mod baselines;
mod cases;
mod cluster;
mod figures;
mod plot;
mod report;
mod scenario;

use crate::within;
use anyhow::{Context, Result, ensure};
use cases::{Case, PROTOCOLS, Plan, Protocol, Run};
use clap::{Parser, ValueEnum};
use figures::{Figure, Figures};
use peermon_sim::baseline::PeerMonOptions;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(crate) use cases::{PEERMON_FAST, PEERMON_SLOW, WAVE};

/// Measures traffic and data age in simulated clusters, and compares them with PeerMon's protocol.
///
/// Updates gossip-figures.tsv, gossip-figures.md and the plot. Results that are not measured again
/// are kept. Above 5000 nodes, only the run `losses` is available.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Cluster sizes, 10 to 10000
    #[arg(long, value_delimiter = ',', default_value = "50,500", value_parser = within(10..=10_000))]
    nodes: Vec<usize>,
    /// Protocols
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = PROTOCOLS)]
    only: Vec<Protocol>,
    /// Runs
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Run::value_variants().to_vec())]
    runs: Vec<Run>,
    /// Random seed; results are deterministic
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Parallel runs; the default is 2, or 1 above 5000 nodes to save memory
    #[arg(long, value_parser = within(1..=64))]
    jobs: Option<usize>,
    /// Threads per wave run; does not affect results
    #[arg(long, default_value_t = 1, value_parser = within(1..=64))]
    threads: usize,
    /// Seconds for which false positives are counted at 20% loss
    #[arg(long, default_value_t = 30)]
    watch: u64,
    /// Highest loss rate to run, out of 0, 1, 5 and 20 percent
    #[arg(long, default_value_t = 20)]
    loss: u8,
    /// Output directory
    #[arg(long, default_value = "docs/internals")]
    out: PathBuf,
}

impl Options {
    fn jobs(&self) -> usize {
        let is_large = self.nodes.iter().any(|n| *n > cluster::JOINING_MAX);
        self.jobs.unwrap_or(if is_large { 1 } else { 2 })
    }

    fn plan(&self) -> Plan {
        Plan {
            seed: self.seed,
            watch: Duration::from_secs(self.watch),
            loss_max: f64::from(self.loss) / 100.0,
            threads: self.threads,
            fanout: PeerMonOptions::PUBLISHED_FANOUT,
            brief: false,
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let tsv_path = options.out.join("gossip-figures.tsv");
    ensure!(
        options.out.is_dir(),
        "{}: no such directory; run from the repository root or pass --out",
        options.out.display()
    );

    let mut figures = Figures::read(&tsv_path)?;
    println!("seed {}; nodes {:?}", options.seed, options.nodes);
    measure(&mut figures, options, &options.plan(), &tsv_path)?;

    write(&figures, &options.out)?;
    report::table(&figures, &options.nodes).print();
    println!(
        "wrote {0}/gossip-figures.md, {0}/gossip-figures.tsv and the plot",
        options.out.display()
    );
    Ok(())
}

/// The state of a simulated cluster without faults.
pub(crate) struct SteadyState {
    /// The mean age of the rows that nodes have, in seconds.
    pub(crate) age_mean: f64,
    /// The share of rows that nodes lack.
    pub(crate) missing: f64,
    /// Bytes per second and node.
    pub(crate) sent: f64,
}

/// Simulates a cluster without packet loss. `fanout` applies only to PeerMon's protocol.
pub(crate) fn steady_state(
    nodes: usize,
    protocol: Protocol,
    fanout: usize,
    seed: u64,
) -> SteadyState {
    let case = Case {
        nodes,
        protocol,
        run: Run::Losses,
    };
    let plan = Plan {
        seed,
        watch: Duration::ZERO,
        loss_max: 0.0,
        threads: 1,
        fanout,
        brief: false,
    };
    let figures = RefCell::new(Vec::new());
    case.measure(&plan, &|figure| figures.borrow_mut().push(figure));

    let figures = figures.into_inner();
    let get = |quantity| {
        let figure = figures.iter().find(|figure| figure.quantity == quantity);
        figure.expect("the steady state has this quantity").value
    };
    SteadyState {
        age_mean: get("age_mean"),
        missing: get("rows_missing"),
        sent: get("sent"),
    }
}

fn write(figures: &Figures, out: &Path) -> Result<()> {
    let write_file = |name: &str, text: String| {
        let path = out.join(name);
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    };
    write_file("gossip-age-bytes.svg", plot::age_bytes(figures))?;
    write_file("gossip-figures.md", report::markdown(figures))
}

/// Runs all selected cases, saving each result immediately so that an interruption loses little.
fn measure(figures: &mut Figures, options: &Options, plan: &Plan, tsv_path: &Path) -> Result<()> {
    let cases = options
        .nodes
        .iter()
        .flat_map(|n| options.only.iter().flat_map(|p| cases::cases(*n, *p)));
    let cases =
        cases.filter(|c| options.runs.contains(&c.run) && c.run.min_loss() <= plan.loss_max);
    let queue: VecDeque<(usize, Case)> = cases.enumerate().collect();
    let total = queue.len();
    ensure!(
        total > 0,
        "nothing to measure: the selected runs do not apply to these protocols and sizes"
    );

    let queue = Mutex::new(queue);
    let shared = Mutex::new(figures);
    // Locking in the `while let` condition would hold the lock for the whole loop body.
    let next = || queue.lock().expect("lock poisoned").pop_front();
    let work = || -> Result<()> {
        while let Some((i, case)) = next() {
            let started = Instant::now();
            let record = |figure: Figure| {
                let mut all = shared.lock().expect("lock poisoned");
                all.put(case.nodes, case.protocol.key, vec![figure]);
                // Only warn here. The write after the run returns the error.
                if let Err(e) = all.write(tsv_path) {
                    eprintln!("{e:#}");
                }
            };
            case.measure(plan, &record);
            record(Figure {
                condition: "run",
                quantity: "seed",
                value: plan.seed as f64,
            });

            let seconds = started.elapsed().as_secs_f64();
            let nodes = case.nodes;
            let name = case.protocol.name;
            eprintln!(
                "[{}/{total}] {nodes} nodes, {name}, {:?}: {seconds:.0} s",
                i + 1,
                case.run
            );
            shared.lock().expect("lock poisoned").write(tsv_path)?;
        }
        Ok(())
    };

    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs()).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|w| w.join().expect("simulation thread panicked"))
    })
}

#[cfg(test)]
mod tests;
