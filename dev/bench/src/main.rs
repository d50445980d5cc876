//! The benchmark runner, which `make bench NAME=...` builds and runs.

#![cfg_attr(test, allow(clippy::unwrap_used))]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "benchmarks print their results"
)]

mod alerts;
mod comparison;
mod diagnosis;
mod footprint;
mod gossip;
mod large;
mod load;
mod papers;
mod path;
mod placement;
mod plot;
mod query;
mod rig;
mod scale;
mod site;
mod synthetic;
mod working_set;

use anyhow::Result;
use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};
use peermon_bench::table;
use std::num::{NonZeroU64, ParseIntError};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Compares peermon with other programs, or repeats a measurement of one of its papers
#[derive(Parser)]
#[command(after_help = "Example: make bench NAME=site OPTIONS='--targets 50 --seconds 60'")]
struct Cli {
    /// Binary to measure
    #[arg(long, global = true, default_value = "target/release/peermon")]
    #[arg(value_parser = |path: &str| std::path::absolute(path))]
    peermon: PathBuf,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// The results of PeerMon, CoDeeN, dproc and MonALISA, beside ours (root for some)
    Papers(papers::Options),
    /// Targets, rules and queries on three daemons, against Prometheus (root)
    Site(site::Options),
    /// CPU and writes of an idle member, against Netdata, gmond and node_exporter (root)
    Footprint(footprint::Options),
    /// Memory charged to a member, against node_exporter with Prometheus (root)
    WorkingSet(working_set::Options),
    /// Queries over a day, against Prometheus and VictoriaMetrics, and on many daemons
    Query(query::Options),
    /// A large exporter and a large host, against Prometheus and VictoriaMetrics
    Large(large::Options),
    /// The delay of alerts, against Prometheus and Alertmanager
    Alerts(Length<30>),
    /// The throughput of path tests, against iperf3 (root)
    Path(Length<60>),
    /// Gossip of real daemons, against chitchat and Serf (root)
    #[command(disable_help_flag = true)]
    Comparisons(Forwarded),
    /// Two users' waiting jobs, against Slurm with fair share (root)
    #[command(disable_help_flag = true)]
    Jobs(Forwarded),
    /// Planted causes of slow jobs, and what `peermon why` names (root, QEMU)
    #[command(disable_help_flag = true)]
    Why(Forwarded),
    /// Real daemons, against the simulator
    Scale {
        /// Cluster size
        #[arg(long, default_value_t = 300, value_parser = within(2..=1000))]
        nodes: usize,
        #[command(flatten)]
        length: Length<30>,
    },
    /// Simulated gossip, against other protocols; updates docs/internals
    Gossip(gossip::Options),
    /// Simulated jobs under each placement policy; updates docs/internals
    Placement(placement::Options),
    /// The findings of path tests under random faults (root)
    Diagnosis(diagnosis::Options),
    /// Serve the API of a large synthetic cluster
    Table(synthetic::Options),
    #[command(hide = true)]
    SpeedupWorker(Forwarded),
}

#[derive(Args)]
struct Length<const DEFAULT: u64> {
    /// Seconds to measure for
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<Duration>,
}

impl<const DEFAULT: u64> Length<DEFAULT> {
    fn get(&self) -> Duration {
        self.seconds.unwrap_or(Duration::from_secs(DEFAULT))
    }
}

#[derive(Args)]
struct Forwarded {
    #[arg(allow_hyphen_values = true)]
    args: Vec<String>,
}

fn main() -> Result<()> {
    let Cli { peermon, benchmark } = Cli::parse();
    match benchmark {
        Benchmark::Papers(options) => papers::run(&options),
        Benchmark::Site(options) => rig::isolated(move || site::run(&peermon, &options)),
        Benchmark::Footprint(options) => rig::isolated(move || footprint::run(&peermon, &options)),
        Benchmark::WorkingSet(options) => {
            rig::isolated(move || working_set::run(&peermon, &options))
        }
        Benchmark::Query(options) => query::run(&options),
        Benchmark::Large(options) => large::run(&options),
        Benchmark::Alerts(length) => alerts::run(&peermon, length.get()),
        Benchmark::Path(length) => path::run(&peermon, length.get()),
        Benchmark::Comparisons(Forwarded { args }) => run_comparisons(&peermon, &args),
        Benchmark::Jobs(Forwarded { args }) => run_script("jobs.py", &peermon, &args),
        Benchmark::Why(Forwarded { args }) => run_script("why/run.py", &peermon, &args),
        Benchmark::Scale { nodes, length } => scale::run(&peermon, nodes, length.get()),
        Benchmark::Gossip(options) => gossip::run(&options),
        Benchmark::Placement(options) => placement::run(&options),
        Benchmark::Diagnosis(options) => diagnosis::run(&options),
        Benchmark::Table(options) => synthetic::run(&options),
        Benchmark::SpeedupWorker(Forwarded { args }) => papers::run_worker(args.into_iter()),
    }
}

/// Builds and runs `dev/bench/comparisons`, which keeps chitchat out of this workspace.
fn run_comparisons(peermon: &Path, args: &[String]) -> Result<()> {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/comparisons/Cargo.toml");
    let mut cargo = Command::new("cargo");
    cargo.args(["run", "--release", "--locked", "--manifest-path", manifest]);
    cargo.args(["--", "--peermon"]).arg(peermon).args(args);
    Err(cargo.exec().into())
}

fn run_script(name: &str, peermon: &Path, args: &[String]) -> Result<()> {
    let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
    script.arg("--peermon").arg(peermon).args(args);
    Err(script.exec().into())
}

/// Returns a parser for a number in `range`.
fn within(range: RangeInclusive<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

fn parse_seconds(text: &str) -> Result<Duration, ParseIntError> {
    Ok(Duration::from_secs(text.parse::<NonZeroU64>()?.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_commands_are_accepted() {
        let pages = [
            include_str!("../../../docs/benchmarks.md"),
            include_str!("../../../docs/explanation/origins.md"),
            include_str!("../../../docs/sizing.md"),
        ];
        for rest in pages.concat().split("make bench NAME=").skip(1) {
            let line = rest.split(['`', '#', '\n']).next().unwrap();
            let line = format!("bench {}", line.replace("OPTIONS=", "").replace('"', ""));
            if let Err(error) = Cli::try_parse_from(line.split_whitespace()) {
                assert!(!error.use_stderr(), "{line}: {error}");
            }
        }
    }
}
