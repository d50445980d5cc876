//! Scores the findings of `peermon path` on emulated paths with random faults.

mod lab;
mod scenario;
mod score;

use crate::within;
use anyhow::{Context, Result, anyhow, ensure};
use clap::Parser;
use peermon_diagnosis::Measurements;
use peermon_testbed::Testbed;
use scenario::{Cause, Kind, Scenario};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The default number of scenarios that run at once.
const JOBS: usize = 2;

/// Runs path tests with zero, one or two random faults, and prints a confusion matrix.
///
/// Every third path is tested by a visitor with a ticket, and the others between members.
#[derive(Parser)]
pub(crate) struct Options {
    /// Binary to measure
    #[arg(from_global)]
    peermon: PathBuf,
    /// Seed of the first scenario; each further one adds 1
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// Number of scenarios, each of which takes about 33 s
    #[arg(long, default_value_t = 48, value_parser = within(1..=10_000))]
    scenarios: usize,
    /// Scenarios that run at once; each needs most of a core
    #[arg(long, default_value_t = JOBS, value_parser = within(1..=64))]
    jobs: usize,
    /// Inject these one or two faults instead of random ones
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Run `peermon path --quick`
    #[arg(long)]
    quick: bool,
    /// Save each scenario's faults and measurements in this directory
    #[arg(long, value_name = "DIR")]
    record: Option<PathBuf>,
    /// Apply the current rules to the recordings in this directory instead (no root needed)
    #[arg(long, value_name = "DIR", conflicts_with = "record")]
    replay: Option<PathBuf>,
}

/// What was injected and what was measured.
#[derive(Serialize, Deserialize)]
struct Recording {
    scenario: String,
    causes: Vec<Cause>,
    /// The time that the test took.
    seconds: f64,
    measurements: Measurements,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let recordings = match &options.replay {
        Some(directory) => replay(directory)?,
        None => measure(options)?,
    };
    score::summarise(&recordings)
}

/// Tests `count` scenarios with consecutive seeds, and returns how many meet each criterion.
pub(crate) fn sample(peermon: &Path, seed: u32, count: usize) -> Result<Vec<score::Share>> {
    let options = Options {
        peermon: peermon.into(),
        seed,
        scenarios: count,
        jobs: JOBS,
        faults: Vec::new(),
        quick: false,
        record: None,
        replay: None,
    };
    Ok(score::shares(&measure(&options)?))
}

fn replay(directory: &Path) -> Result<Vec<Recording>> {
    let entries = std::fs::read_dir(directory)
        .with_context(|| format!("cannot read {}", directory.display()))?;
    let mut files: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|suffix| suffix == "json"));
    files.sort();
    ensure!(
        !files.is_empty(),
        "{} has no recordings",
        directory.display()
    );

    let read = |file: &PathBuf| {
        let recording = serde_json::from_slice(&std::fs::read(file)?)
            .with_context(|| format!("{} is not a recording", file.display()))?;
        println!("{}", score::describe(&recording));
        Ok(recording)
    };
    files.iter().map(read).collect()
}

fn measure(options: &Options) -> Result<Vec<Recording>> {
    Testbed::available().map_err(anyhow::Error::msg)?;
    let peermon = options
        .peermon
        .canonicalize()
        .with_context(|| format!("{}: build it with `make build`", options.peermon.display()))?;
    if let Some(directory) = &options.record {
        std::fs::create_dir_all(directory)?;
    }

    let next = AtomicU64::new(options.seed.into());
    let end = u64::from(options.seed) + options.scenarios as u64;
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let seeds = seeds.take_while(|seed| *seed < end);
        let recordings = seeds.map(|seed| measure_one(&peermon, options, seed));
        recordings.collect::<Result<Vec<_>>>()
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        let mut recordings = Vec::new();
        for worker in workers {
            recordings.extend(worker.join().map_err(|_| anyhow!("a worker panicked"))??);
        }
        Ok(recordings)
    })
}

fn measure_one(peermon: &Path, options: &Options, seed: u64) -> Result<Recording> {
    let scenario = Scenario::draw(seed, &options.faults)?;
    let (measurements, time) =
        lab::run(peermon, &scenario, options.quick).with_context(|| scenario.to_string())?;
    let recording = Recording {
        scenario: format!("{scenario}{}", if options.quick { "; quick" } else { "" }),
        causes: scenario.causes(),
        seconds: time.as_secs_f64(),
        measurements,
    };
    eprintln!("{}", score::describe(&recording));

    if let Some(directory) = &options.record {
        let mut json = serde_json::to_value(&recording)?;
        shorten(&mut json);
        std::fs::write(
            directory.join(format!("{seed:04}.json")),
            format!("{json}\n"),
        )?;
    }
    Ok(recording)
}

/// Removes what no rule reads, and digits that are only noise.
fn shorten(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            fields.retain(|name, value| !value.is_null() && name != "histogram");
            fields.values_mut().for_each(shorten);
        }
        Value::Array(items) => items.iter_mut().for_each(shorten),
        Value::Number(number) if number.is_f64() => {
            let rounded = number.as_f64().map(|number| (number * 1e6).round() / 1e6);
            *json = rounded.into();
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_faults_and_no_others_are_named() -> Result<()> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("recordings");
        for recording in replay(&directory)? {
            ensure!(score::is_exact(&recording), score::describe(&recording));
        }
        Ok(())
    }

    #[test]
    fn seeds_draw_zero_one_or_two_faults() -> Result<()> {
        let mut counts = [0; 3];
        for seed in 0..200 {
            counts[Scenario::draw(seed, &[])?.causes().len()] += 1;
        }
        assert!(counts.iter().all(|count| *count > 20), "{counts:?}");
        Ok(())
    }
}
