//! Runs scenarios on real programs.

#![expect(clippy::print_stdout, reason = "this is a command-line tool")]

use anyhow::Result;
use clap::{Args, Parser};
use peermon_reference::suite::{Case, Suite, find_peermon};
use peermon_scenario::{Length, Soak, judge, parse_seeds};
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// Runs the simulator's scenarios on real daemons, beside one Prometheus and one Alertmanager
#[derive(Parser)]
enum Command {
    /// Run scenarios, and judge them against the list of known differences; needs root
    Run(RunArgs),
    /// Run a long scenario with a workload over all features, and check for leaks; needs root
    Soak(SoakArgs),
    /// Print every difference in a case that `run --keep` has saved, and judge it again
    Judge {
        /// Directory of the case
        directory: PathBuf,
        /// Also print a timeline of each difference
        #[arg(long)]
        timelines: bool,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Scenario files
    #[arg(required_unless_present = "seeds")]
    files: Vec<PathBuf>,
    /// Seeds of generated scenarios, such as 7 or 1..20,35; a range includes its end
    #[arg(long, value_parser = parse_seeds, value_delimiter = ',')]
    seeds: Vec<RangeInclusive<u32>>,
    /// Generate scenarios of 5 minutes instead of 65
    #[arg(long, requires = "seeds")]
    short: bool,
    /// Number of scenarios that run at once
    #[arg(long, default_value = "1")]
    jobs: NonZeroUsize,
    #[command(flatten)]
    paths: Paths,
}

#[derive(Args)]
struct SoakArgs {
    /// Seed of the scenario
    #[arg(long)]
    seed: u32,
    /// Number of daemons [default: two for each CPU, from 4 to 32]
    #[arg(long)]
    nodes: Option<usize>,
    /// Time in which there are faults
    #[arg(long, value_name = "SECONDS", default_value = "900")]
    duration: u32,
    /// Only print the scenario, which the simulator can also run
    #[arg(long)]
    print: bool,
    #[command(flatten)]
    paths: Paths,
}

#[derive(Args)]
struct Paths {
    /// The daemon [default: $PEERMON, or the one beside this program]
    #[arg(long, value_name = "PATH")]
    peermon: Option<PathBuf>,
    /// Save each case's scenario, records and logs below this directory
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Run(args) => run(args),
        Command::Soak(args) => soak(args),
        Command::Judge {
            directory,
            timelines,
        } => judge_again(&directory, timelines),
    }
}

fn run(args: RunArgs) -> Result<()> {
    let length = if args.short {
        Length::Short
    } else {
        Length::Full
    };
    let seeds = args.seeds.into_iter().flatten();
    let mut cases = Vec::from_iter(seeds.map(|seed| Case::seed(seed, length)));
    for path in &args.files {
        cases.push(Case::read(path)?);
    }

    suite(args.paths, args.jobs.get())?.check(&cases)
}

fn soak(args: SoakArgs) -> Result<()> {
    let cpus = std::thread::available_parallelism()?.get();
    let soak = Soak {
        seed: args.seed,
        nodes: args.nodes.unwrap_or_else(|| Soak::nodes_for(cpus)),
        duration: args.duration,
    };
    if args.print {
        print!("{}", soak.scenario()?.to_toml());
        return Ok(());
    }

    println!(
        "soak: NODES={} DURATION={} SEED={}",
        soak.nodes, soak.duration, soak.seed
    );
    suite(args.paths, 1)?.check(&[Case::soak(soak)?])?;
    println!("PASSED");
    Ok(())
}

fn suite(paths: Paths, jobs: usize) -> Result<Suite> {
    Ok(Suite {
        peermon: std::path::absolute(paths.peermon.map_or_else(find_peermon, Ok)?)?,
        jobs,
        keep: paths.keep,
    })
}

fn judge_again(directory: &Path, prints_timelines: bool) -> Result<()> {
    let (case, outcome) = Case::load(directory)?;
    case.verdict(&outcome, |side, scenario, record, finding| {
        println!("{side}: {}", finding.difference());
        if prints_timelines {
            println!("{}", judge::timeline(scenario, record, finding, Vec::new()));
        }
    })
}
