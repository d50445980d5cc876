//! Generates and runs scenarios of the differential test.

#![expect(clippy::print_stdout, reason = "this is a command-line tool")]

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, ValueEnum};
use peermon_reference::api::{Answer, format_labels};
use peermon_reference::judge;
use peermon_reference::record::{Message, Record};
use peermon_reference::run::Subject;
use peermon_reference::scenario::Scenario;
use peermon_reference::suite::{Case, Suite, find_peermon};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// Compares a peermon cluster with one Prometheus and one Alertmanager
#[derive(Parser)]
enum Command {
    /// Print the scenario of a seed
    Generate { seed: u32 },
    /// Run scenarios, and judge them against the list of known differences; needs root
    Run(RunArgs),
    /// Print every difference in a case that `run --keep` has saved, and judge it again
    Judge {
        /// Directory of the case
        directory: PathBuf,
        /// Also print the messages that the receivers got from both sides, and the lists of alerts
        #[arg(long)]
        messages: bool,
        /// Also print the scrapes and each node's samples of the series whose labels contain this text
        #[arg(long, value_name = "TEXT")]
        samples: Option<String>,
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
    /// What to compare with Prometheus
    #[arg(long, value_enum, default_value = "peermon")]
    subject: SubjectName,
    /// The daemon [default: $PEERMON, or the one beside this program]
    #[arg(long, value_name = "PATH")]
    peermon: Option<PathBuf>,
    /// Number of scenarios that run at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Save each case's scenario, record and logs below this directory
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum SubjectName {
    /// A cluster of daemons
    Peermon,
    /// A second Prometheus and Alertmanager, which must show no difference
    Prometheus,
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Generate { seed } => print!("{}", Scenario::generate(seed).to_toml()),
        Command::Run(args) => run(args)?,
        Command::Judge {
            directory,
            messages,
            samples,
        } => judge_again(&directory, messages, samples.as_deref())?,
    }
    Ok(())
}

fn run(args: RunArgs) -> Result<()> {
    let mut cases = Vec::from_iter(args.seeds.into_iter().flatten().map(Case::seed));
    for path in &args.files {
        cases.push(Case::read(path)?);
    }

    let subject = match args.subject {
        SubjectName::Peermon => Subject::Peermon(args.peermon.map_or_else(find_peermon, Ok)?),
        SubjectName::Prometheus => Subject::Control,
    };
    let suite = Suite {
        subject,
        jobs: args.jobs.into(),
        keep: args.keep,
    };
    suite.check(&cases)
}

fn judge_again(directory: &Path, prints_messages: bool, series: Option<&str>) -> Result<()> {
    let (case, record) = Case::load(directory)?;
    if prints_messages {
        print_messages("Alertmanager", &record.oracle.messages);
        print_messages("subject", &record.messages);
        print_listings(&record);
    }
    if let Some(text) = series {
        print_scrapes(&record, text);
        print_samples(&record, "Prometheus", &record.oracle.samples, text);
        for round in &record.rounds {
            let side = format!("node {} at {} s", round.node, round.time);
            for answer in &round.samples {
                print_samples(&record, &side, answer, text);
            }
        }
    }

    let findings = judge::findings(&case.scenario, &record);
    for difference in &findings.differences {
        println!("{difference}");
    }
    let stalls = &record.stalls;
    ensure!(!judge::is_overloaded(&record), "overloaded: {stalls:.1?}");
    case.verdict(&record, &findings)
}

fn print_messages(side: &str, messages: &[Message]) {
    for message in messages {
        let status = if message.is_firing {
            "firing"
        } else {
            "resolved"
        };
        let labels = format_labels(&message.labels);
        println!(
            "{:.1} s, {side} on host {} to {}: {status} {labels}",
            message.time, message.sender, message.receiver
        );
    }
}

fn print_listings(record: &Record) {
    for listing in &record.listings {
        for labels in &listing.firing {
            let labels = format_labels(labels);
            let time = listing.asked.start;
            println!("{time:.1} s, node {} lists {labels}", listing.node);
        }
    }
}

/// Prints the time and the poller of each scrape of the jobs that `text` names.
fn print_scrapes(record: &Record, text: &str) {
    let scrapes = record.scrapes.iter().filter(|one| text.contains(&one.job));
    let scrapes = scrapes.map(|one| format!("{:.1}:{}", one.time, one.poller));
    println!("scrapes: {}", Vec::from_iter(scrapes).join(" "));
}

fn print_samples(record: &Record, side: &str, answer: &Answer, text: &str) {
    for (labels, points) in &answer.series {
        let labels = format_labels(labels);
        if labels.contains(text) {
            let points = points.iter();
            let points =
                points.map(|(time, value)| format!("{:.1}={value}", record.time_of(*time)));
            let points = Vec::from_iter(points).join(" ");
            println!("{side}: {labels} {points} {:?}", answer.warnings);
        }
    }
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u32>> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    Ok(first.parse().context("the first seed")?..=last.parse().context("the last seed")?)
}
