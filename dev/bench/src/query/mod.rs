//! PromQL: a dashboard compared with Prometheus and VictoriaMetrics, and a sum over a cluster.

mod agreement;
mod cluster;
mod dashboard;
mod panels;
mod samples;
mod server;

use crate::comparison::median;
use crate::within;
use anyhow::Result;
use clap::{Parser, ValueEnum};
use peermon_bench::process::ProcessMonitor;
use std::path::PathBuf;
use std::time::Duration;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// Seconds between the steps of a query over a day, as in a panel that is 1,000 pixels wide.
const DAY_STEP: i64 = 120;
const TIMEOUT: Duration = Duration::from_mins(1);

/// Measures PromQL queries over a generated day of samples.
#[derive(Parser)]
pub(crate) struct Options {
    /// Binary to measure
    #[arg(from_global)]
    peermon: PathBuf,
    /// Parts to run
    #[arg(long, value_delimiter = ',', default_value = "dashboard,cluster")]
    only: Vec<Part>,
    /// The JSON of Node Exporter Full, from rfmoz/grafana-dashboards [default: one query for each
    /// of its metrics]
    #[arg(long)]
    dashboard: Option<PathBuf>,
    /// Daemons in `cluster`
    #[arg(long, default_value_t = 100, value_parser = within(2..=128))]
    nodes: usize,
    /// CPUs of each node in `cluster`, which runs once for each number
    #[arg(long, value_delimiter = ',', default_value = "2,8", value_parser = within(1..=256))]
    cpus: Vec<usize>,
    /// Timed runs, of which the median is reported
    #[arg(long, default_value_t = 5, value_parser = within(1..=100))]
    repeats: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// Time and results of a dashboard's queries, beside Prometheus and VictoriaMetrics
    Dashboard,
    /// Time and traffic of one aggregation over many daemons
    Cluster,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    options.only.iter().try_for_each(|part| match part {
        Part::Dashboard => dashboard::run(options),
        Part::Cluster => cluster::run(options),
    })
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// Runs `work`, and also returns the seconds of CPU time that each process used meanwhile.
fn with_cpu_seconds<T>(pids: &[u32], work: impl FnOnce() -> Result<T>) -> Result<(T, Vec<f64>)> {
    let mut monitors = Vec::new();
    for &pid in pids {
        let mut monitor = ProcessMonitor::new(pid);
        let before = monitor.sample()?;
        monitors.push((monitor, before));
    }

    let result = work()?;

    let mut seconds = Vec::new();
    for (mut monitor, before) in monitors {
        let after = monitor.sample()?;
        seconds.push(before.rates_until(&after).cpu * before.seconds_until(&after));
    }
    Ok((result, seconds))
}

/// Waits until the processes have finished their background work, such as compaction.
fn wait_until_idle(pids: &[u32]) -> Result<()> {
    const IDLE_CPU_SECONDS: f64 = 0.2;
    peermon_testbed::wait_for("background work to end", TIMEOUT, || {
        let pause = || {
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        };
        let ((), used) = with_cpu_seconds(pids, pause).map_err(|error| error.to_string())?;
        let is_idle = used.iter().all(|seconds| *seconds < IDLE_CPU_SECONDS);
        is_idle.then_some(()).ok_or(format!("CPU use: {used:.2?}"))
    })?;
    Ok(())
}
