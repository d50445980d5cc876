//! Repeats the measurements of the four original systems, and prints them beside the published ones.
//!
//! The results go to standard output as Markdown, for `docs/explanation/origins.md`. Progress goes
//! to standard error.

mod delay;
mod diagnosis;
mod estimate;
mod fanout;
mod faults;
mod pair;
mod reads;
mod services;
mod sizes;
mod slowdown;
mod speedups;
mod throughput;
mod weight;

use crate::table::Table;
use anyhow::{Result, ensure};
use clap::builder::PossibleValue;
use clap::{Parser, ValueEnum};
use peermon_testbed::Testbed;
use std::path::PathBuf;
use std::time::Instant;

pub(crate) use speedups::run_worker;

const PARTS: [Part; 10] = [
    speedups::PART,
    fanout::PART,
    sizes::PART,
    faults::PART,
    reads::PART,
    delay::PART,
    throughput::PART,
    slowdown::PART,
    diagnosis::PART,
    services::PART,
];

#[derive(Parser)]
pub(crate) struct Options {
    /// Binary to measure
    #[arg(from_global)]
    peermon: PathBuf,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<Part>,
    /// Repetitions, as a percentage of the usual number; 0 measures everything once
    #[arg(long, default_value_t = 100, value_name = "PERCENT", value_parser = crate::within(0..=1000))]
    effort: usize,
    /// Write the plot of the part `fanout` to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

impl Options {
    /// Returns how often to repeat a measurement that is usually made `usual` times.
    fn repetitions(&self, usual: usize) -> usize {
        (usual * self.effort).div_ceil(100).max(1)
    }
}

/// One experiment.
#[derive(Clone)]
struct Part {
    name: &'static str,
    title: &'static str,
    /// What the original authors report.
    published: &'static str,
    needs_root: bool,
    /// Returns the results. The table's title is printed below it, as a note.
    run: fn(&Options) -> Result<Table>,
}

impl ValueEnum for Part {
    fn value_variants<'a>() -> &'a [Part] {
        &PARTS
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let root = if self.needs_root { " (root)" } else { "" };
        Some(PossibleValue::new(self.name).help(format!("{}{root}", self.title)))
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(
        options.peermon.is_file(),
        "cannot find {}; build it with `make build`",
        options.peermon.display()
    );
    warn_if_busy()?;

    let mut parts = match options.only.as_slice() {
        [] => PARTS.to_vec(),
        only => only.to_vec(),
    };
    let mut skipped = None;
    if parts.iter().any(|part| part.needs_root)
        && let Err(reason) = Testbed::available()
    {
        let privileged = parts.extract_if(.., |part| part.needs_root);
        let names: Vec<_> = privileged.map(|part| part.name).collect();
        let message = format!("Skipped {}: {reason}.", names.join(", "));
        eprintln!("{message}");
        skipped = Some(message);
    }

    println!("A figure after ± is half the width of a 95% confidence interval.");
    let mut failed = Vec::new();
    for part in &parts {
        if let Err(error) = run_part(part, options) {
            println!("Failed: {error:#}");
            failed.push(part.name);
        }
    }

    if let Some(message) = skipped {
        println!("\n{message}");
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

fn run_part(part: &Part, options: &Options) -> Result<()> {
    println!("\n## {} (`{}`)\n", part.title, part.name);
    println!("Published: {}\n", part.published);

    let started = Instant::now();
    let table = (part.run)(options)?;
    println!("{}\n{}", table.markdown(), table.title);
    eprintln!("{} took {} s", part.name, started.elapsed().as_secs());
    Ok(())
}

fn warn_if_busy() -> Result<()> {
    let averages = std::fs::read_to_string("/proc/loadavg")?;
    let load: f64 = averages.split(' ').next().unwrap_or_default().parse()?;
    if load > std::thread::available_parallelism()?.get() as f64 / 2.0 {
        eprintln!("warning: the load average is {load}, and only `fanout` suits a busy machine");
    }
    Ok(())
}
