//! Simulates job placement and compares each policy's slowdown with random choice and an oracle.

mod report;

use crate::within;
use anyhow::{Context, Result, ensure};
use clap::Parser;
use peermon_placement::RankBy;
use peermon_sim::jobs::{Decay, Outcome, Policy, Scenario};
use std::path::PathBuf;
use std::sync::Mutex;

/// Users who submit a job in each burst.
const BURST_USERS: usize = 50;
/// Time for twelve bursts, four of each job kind.
const BURSTS_SECONDS: f64 = 7_200.0;

/// A placement policy and its name in tables.
type NamedPolicy = (&'static str, Policy);

const fn ranked(by: RankBy, claims: Option<Decay>, needs: bool) -> Policy {
    Policy::Ranked {
        by,
        claims,
        declares_needs: needs,
        bids: false,
    }
}

/// Returns a policy that uses claims as the daemon does.
const fn claiming(needs: bool, bids: bool) -> Policy {
    Policy::Ranked {
        by: RankBy::Both,
        claims: Some(Decay::Daemon),
        declares_needs: needs,
        bids,
    }
}

const POLICIES: &[NamedPolicy] = &[
    ("random", Policy::Random),
    ("original PeerMon", Policy::Original),
    ("by CPU", Policy::by(RankBy::Cpu)),
    ("by memory", Policy::by(RankBy::Mem)),
    ("by both", Policy::by(RankBy::Both)),
    ("both, claims", claiming(false, true)),
    ("both, claims without bids", claiming(false, false)),
    ("both, requests", ranked(RankBy::Both, None, true)),
    ("both, claims, requests", claiming(true, true)),
    ("oracle", Policy::Oracle),
];

const DECAYS: &[NamedPolicy] = &[
    ("no claims", ranked(RankBy::Both, None, false)),
    (
        "constant for 60 s",
        ranked(RankBy::Both, Some(Decay::Step), false),
    ),
    (
        "linear over 60 s",
        ranked(RankBy::Both, Some(Decay::Linear), false),
    ),
    (
        "daemon's rule",
        ranked(RankBy::Both, Some(Decay::Daemon), false),
    ),
    (
        "exp(-t / 60 s), 60 s",
        ranked(RankBy::Both, Some(Decay::Exponential(60.0)), false),
    ),
    (
        "exp(-t / 20 s), 60 s",
        ranked(RankBy::Both, Some(Decay::Exponential(20.0)), false),
    ),
    (
        "constant until the row is 5 s newer",
        ranked(RankBy::Both, Some(Decay::UntilReported(5.0)), false),
    ),
    (
        "fading until the row is 10 s newer",
        ranked(RankBy::Both, Some(Decay::Fading(10.0)), false),
    ),
    (
        "fading until the row is 30 s newer",
        ranked(RankBy::Both, Some(Decay::Fading(30.0)), false),
    ),
];

/// A workload under which policies are compared.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Experiment {
    /// A stream of jobs that demands this fraction of all cores.
    Stream(f64),
    /// Bursts of jobs submitted within this many seconds.
    Bursts(f64),
    /// A comparison of claim decay rules under a stream with this load.
    Decays(f64),
}

/// All experiments, in report order.
const EXPERIMENTS: &[Experiment] = &[
    Experiment::Stream(0.2),
    Experiment::Stream(0.1),
    Experiment::Stream(0.3),
    Experiment::Bursts(0.0),
    Experiment::Bursts(0.1),
    Experiment::Bursts(2.0),
    Experiment::Decays(0.3),
];

impl Experiment {
    fn policies(self) -> &'static [NamedPolicy] {
        if matches!(self, Experiment::Decays(_)) {
            DECAYS
        } else {
            POLICIES
        }
    }

    fn scenario(self, nodes: usize, seed: u64) -> Scenario {
        match self {
            Experiment::Stream(offered) | Experiment::Decays(offered) => Scenario {
                offered_load: offered,
                ..Scenario::stream(nodes, seed)
            },
            Experiment::Bursts(window) => Scenario {
                seconds: BURSTS_SECONDS,
                ..Scenario::bursts(nodes, BURST_USERS, window, seed)
            },
        }
    }
}

/// The outcome of each policy for one experiment and cluster size.
#[derive(Clone, Debug)]
struct Results {
    nodes: usize,
    experiment: Experiment,
    policies: Vec<(&'static str, Outcome)>,
}

/// Simulates jobs on shared machines under each placement policy. Prints the results and writes
/// placement-figures.md and placement-figures.tsv.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Cluster sizes, 50 to 2000
    #[arg(long, value_delimiter = ',', default_value = "50,500", value_parser = within(50..=2_000))]
    nodes: Vec<usize>,
    /// Repetitions at 50 nodes; larger sizes use proportionally fewer
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    seeds: u64,
    /// Parallel runs
    #[arg(long, default_value_t = 2, value_parser = within(1..=64))]
    jobs: usize,
    /// Output directory
    #[arg(long, default_value = "docs/internals")]
    out: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let out = &options.out;
    ensure!(
        out.is_dir(),
        "{}: no such directory; run from the repository root or pass --out",
        out.display()
    );

    let results = measure(options);
    report::table(&results).print();

    for (name, text) in [
        (
            "placement-figures.md",
            report::markdown(&results, options.seeds),
        ),
        ("placement-figures.tsv", report::tsv(&results)),
    ] {
        let path = out.join(name);
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    Ok(())
}

/// Returns the number of clusters to simulate, so that every size runs a similar number of jobs.
fn clusters(nodes: usize, seeds: u64) -> u64 {
    (seeds * 50 / nodes as u64).max(1)
}

fn measure(options: &Options) -> Vec<Results> {
    let mut results: Vec<Results> = options
        .nodes
        .iter()
        .flat_map(|nodes| {
            EXPERIMENTS.iter().map(|experiment| Results {
                nodes: *nodes,
                experiment: *experiment,
                policies: Vec::new(),
            })
        })
        .collect();
    let tasks = results.iter().enumerate().flat_map(|(i, r)| {
        r.experiment
            .policies()
            .iter()
            .map(move |policy| (i, r.nodes, r.experiment, *policy))
    });
    let tasks: Vec<_> = tasks.collect();

    let progress = Mutex::new((0, vec![None; tasks.len()]));
    let work = || {
        loop {
            let index = {
                let mut progress = progress.lock().expect("lock poisoned");
                progress.0 += 1;
                progress.0 - 1
            };
            let Some((_, nodes, experiment, (name, chooser))) = tasks.get(index) else {
                return;
            };

            let mut combined = Outcome::default();
            for seed in 1..=clusters(*nodes, options.seeds) {
                combined.merge(experiment.scenario(*nodes, seed).run(*chooser));
            }
            eprintln!(
                "[{}/{}] {nodes} nodes, {experiment:?}, {name}",
                index + 1,
                tasks.len()
            );
            progress.lock().expect("lock poisoned").1[index] = Some(combined);
        }
    };
    std::thread::scope(|scope| (0..options.jobs).for_each(|_| drop(scope.spawn(work))));

    let (_, outcomes) = progress.into_inner().expect("lock poisoned");
    for ((i, _, _, (name, _)), outcome) in tasks.iter().zip(outcomes) {
        results[*i]
            .policies
            .push((*name, outcome.expect("every task should have finished")));
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_sizes_use_fewer_clusters() {
        assert_eq!(
            (clusters(50, 10), clusters(500, 10), clusters(2_000, 10)),
            (10, 1, 1)
        );
    }

    #[test]
    fn report_contains_results() {
        let results: Vec<Results> = [Experiment::Stream(0.2), Experiment::Bursts(0.0)]
            .map(|experiment| {
                let small = Scenario {
                    warm_up: 30.0,
                    seconds: 60.0,
                    ..experiment.scenario(50, 1)
                };
                let policies = [POLICIES[0], POLICIES[4], POLICIES[5], POLICIES[9]];
                Results {
                    nodes: 50,
                    experiment,
                    policies: policies.map(|(name, c)| (name, small.run(c))).into(),
                }
            })
            .into();

        let page = report::markdown(&results, 1);
        assert!(
            page.contains("| by both |") && page.contains("50 simultaneous users"),
            "{page}"
        );
    }
}
