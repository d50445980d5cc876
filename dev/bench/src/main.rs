//! Benchmarks of real daemons and simulated clusters, run by the `make bench-*` targets.

#![cfg_attr(test, allow(clippy::unwrap_used))]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "benchmarks print their results"
)]

mod alert_storm;
mod alerts;
mod channels;
mod diagnosis;
mod footprint;
mod gossip;
mod history;
mod hybrid;
mod large;
mod loaded;
mod modules;
mod path;
mod placement;
mod query;
mod read;
mod scale;
mod services;
mod settings;
mod snmp;
mod sources;
mod speedup;
mod synthetic;

use anyhow::{Context, Result, bail, ensure};
use clap::builder::RangedU64ValueParser;
use peermon_bench::table;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str = "\
usage: peermon-bench BENCHMARK [--peermon FILE] [--seconds N] [--nodes N]

Benchmarks:
  footprint  CPU and memory at 1 Hz, compared with node_exporter, gmond and Netdata
  loaded     Latency with 8 busy loops per core, with and without real-time priority (needs root)
  read       Shared memory, FUSE and the API compared with /proc/loadavg (needs root)
  channels   Latency, throughput and cost of subscriptions, compared with bare TCP (60 s)
  alerts     Alert latency and the cost of rules, compared with Prometheus and Alertmanager
  storm      10,000 alerts at once, and the cost of a notification after 100,000 (needs root)
  modules    Cost per sample of the example WebAssembly modules
  sources    Loss and cost of 50,000 StatsD or ApMon datagrams per second
  snmp       Cost of polling 500 SNMP targets (130 s, needs root)
  services   Gossip traffic with and without ten services per node, and time to appear
  settings   Time for a cluster setting to reach every daemon
  scale      Real daemons compared with the simulator; two cores can run 300
  history    Size, ingestion and queries, compared with Prometheus and VictoriaMetrics
  hybrid     One real daemon in simulated clusters of 500 and 2,200 nodes
  path       Throughput of path tests compared with iperf3 (needs root)
  diagnosis  Findings of path tests under random faults (needs root; see diagnosis --help)
  large      Many series, a large host and churn, compared with others (see large --help)
  query      PromQL on one node and on many, compared with others (see query --help)
  gossip     Simulated gossip compared with other protocols (see gossip --help)
  placement  Job slowdown under each placement policy (see placement --help)
  speedup    Real jobs placed by `best` and at random (see speedup --help, needs root)
  table      Serve the API of a large synthetic cluster (see table --help)

Options:
  --peermon FILE  Binary to measure [default: target/release/peermon]
  --store DIR     For history: use the samples in the store of a stopped daemon
  --seconds N     Duration [default: footprint 60, loaded 20, hybrid 120, others 30]
  --nodes N       Cluster size, 2 to 1000, or up to 10000 for hybrid [default: 100, scale 300]";

/// The most daemons that are practical on one machine.
const NODES_MAX: u64 = 1000;
/// The design size of a single zone.
const HYBRID_NODES_MAX: u64 = 10_000;

/// Command-line options.
struct Options {
    peermon: PathBuf,
    store: Option<PathBuf>,
    seconds: Option<u64>,
    nodes: Option<usize>,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("peermon-bench: {e:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns a parser for a number in `range`.
fn within(range: RangeInclusive<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

fn run() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let bench = args.next().unwrap_or_default();
    match bench.as_str() {
        "diagnosis" => return diagnosis::run(args),
        "gossip" => return gossip::run(args),
        "large" => return large::run(args),
        "placement" => return placement::run(args),
        "query" => return query::run(args),
        "speedup" => return speedup::run(args),
        "speedup-worker" => return speedup::run_worker(args),
        "table" => return synthetic::run(args),
        _ if std::env::args().any(|arg| arg == "--help") => {
            println!("{USAGE}");
            return Ok(());
        }
        "modules" => return modules::run(),
        _ => {}
    }

    let mut options = Options {
        peermon: "target/release/peermon".into(),
        store: None,
        seconds: None,
        nodes: None,
    };
    while let Some(arg) = args.next() {
        let value = args
            .next()
            .with_context(|| format!("{arg} needs a value\n{USAGE}"))?;
        let number = || {
            value
                .parse::<u64>()
                .ok()
                .filter(|n| *n > 0)
                .with_context(|| format!("{arg} {value:?} is not a positive integer"))
        };
        match arg.as_str() {
            "--peermon" => options.peermon = value.into(),
            "--store" => options.store = Some(value.into()),
            "--seconds" => options.seconds = Some(number()?),
            "--nodes" => {
                let n = number()?;
                let max = if bench == "hybrid" {
                    HYBRID_NODES_MAX
                } else {
                    NODES_MAX
                };
                ensure!(
                    (2..=max).contains(&n),
                    "--nodes {n}: must be from 2 to {max}"
                );
                options.nodes = Some(n as usize);
            }
            _ => bail!("unknown option {arg}\n{USAGE}"),
        }
    }

    let peermon = &options.peermon;
    // Use an absolute path, because the daemons run in other directories.
    options.peermon = peermon
        .canonicalize()
        .with_context(|| format!("{}: build it with `make build`", peermon.display()))?;

    let seconds = |default| Duration::from_secs(options.seconds.unwrap_or(default));
    match bench.as_str() {
        "footprint" => footprint::run(&options.peermon, seconds(60)),
        "path" => path::run(&options.peermon, seconds(60)),
        "channels" => channels::run(&options.peermon, seconds(60)),
        "history" => history::run(
            &options.peermon,
            options.nodes.unwrap_or(100),
            seconds(60),
            options.store.as_deref(),
        ),
        "alerts" => alerts::run(&options.peermon, seconds(30)),
        "storm" => alert_storm::run(&options.peermon),
        "sources" => sources::run(&options.peermon, seconds(30)),
        "snmp" => snmp::run(&options.peermon, seconds(60)),
        "loaded" => loaded::run(&options.peermon, seconds(20)),
        "read" => read::run(&options.peermon, seconds(30)),
        "services" => services::run(&options.peermon, options.nodes.unwrap_or(100), seconds(30)),
        "settings" => settings::run(&options.peermon, options.nodes.unwrap_or(100), seconds(30)),
        "scale" => scale::run(&options.peermon, options.nodes.unwrap_or(300), seconds(30)),
        "hybrid" => hybrid::run(
            &options.peermon,
            &options.nodes.map_or(vec![500, 2_200], |n| vec![n]),
            seconds(120),
        ),
        _ => bail!("{USAGE}"),
    }
}
