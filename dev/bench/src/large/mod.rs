//! Many series, a large host and churn: the cost beside other monitors, and the memory limit.

mod acceptance;
mod background;
mod compare;
mod exporter;
mod host;
mod setup;

use crate::within;
use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// Compares peermon with other monitors at large sizes, or checks it under its memory limit.
#[derive(Parser)]
pub(crate) struct Options {
    /// Binary to measure
    #[arg(from_global)]
    peermon: PathBuf,
    /// Parts to run
    #[arg(long, value_delimiter = ',', default_value = "series,host")]
    only: Vec<Part>,
    /// Duration of each measurement in `series`, `host` and `scrape`
    #[arg(long, default_value_t = 60, value_parser = within(15..=86_400))]
    seconds: usize,
    /// Seconds before each measurement
    #[arg(long, default_value_t = 30, value_parser = within(1..=86_400))]
    warm_up: usize,
    /// Numbers of scraped series; `scrape` uses the largest
    #[arg(long, value_delimiter = ',', default_value = "10000,50000,100000", value_parser = within(100..=100_000))]
    series: Vec<usize>,
    /// Containers that come and go in `churn`
    #[arg(long, default_value_t = 50_000, value_parser = within(1..=10_000_000))]
    containers: usize,
    /// File systems in `mounts`
    #[arg(long, default_value_t = 1_000, value_parser = within(2..=20_000))]
    mounts: usize,
    /// Sleeping processes in `processes`
    #[arg(long, default_value_t = 10_000, value_parser = within(1..=100_000))]
    processes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// CPU and memory for scraped series, beside Prometheus and VictoriaMetrics
    Series,
    /// CPU and memory on a large host, beside node_exporter with Prometheus
    Host,
    /// In 256 MiB: scrape many series while clients list and query them (root)
    Scrape,
    /// In 256 MiB: record new metrics and free the memory after containers have gone (root)
    Churn,
    /// In 256 MiB: alert on one full file system among many (root)
    Mounts,
    /// In 256 MiB: find a growing process and a CPU hog among many (root)
    Processes,
}

impl Options {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds as u64)
    }

    fn warm_up(&self) -> Duration {
        Duration::from_secs(self.warm_up as u64)
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut failures = 0;
    for part in &options.only {
        let result = match part {
            Part::Series => compare::series(options),
            Part::Host => compare::host(options),
            Part::Scrape => acceptance::scrape(options),
            Part::Churn => acceptance::churn(options),
            Part::Mounts => acceptance::mounts(options),
            Part::Processes => acceptance::processes(options),
        };
        if let Err(error) = result {
            println!("\n{part:?} FAILED: {error:#}");
            failures += 1;
        }
    }
    ensure!(failures == 0, "{failures} of the parts failed");
    Ok(())
}
