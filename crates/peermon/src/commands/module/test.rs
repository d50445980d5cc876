use super::FileArgs;
use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::{Output, sanitise};
use crate::subscription::next_item;
use peermon_api::channels::{Watch, WatchSample};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_model::Timestamp;
use peermon_model::units::{self, parse_duration};
use peermon_modules::Trial;
use peermon_runtime::now;
use serde::Deserialize;
use std::fs::File;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often to check whether the module's periodic work is due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LINE_BYTES_MAX: usize = 64 << 10;

/// Run a module in this process and print what it emits
///
/// Nothing is published, and the daemon's limits apply. A WebAssembly module reads live samples, or
/// recorded ones without a daemon. An eBPF module needs root.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon module test anomaly.wasm --input load.1 --for 1m
  peermon watch cpu.busy --json --count 600 > cpu.jsonl
  peermon module test anomaly.wasm --samples cpu.jsonl --param threshold=3")]
pub(super) struct Args {
    #[command(flatten)]
    file: FileArgs,
    /// Node name, node set or group to read live samples from [default: this node]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// How long to run
    #[arg(long = "for", value_name = "DURATION", default_value = "10s")]
    #[arg(value_parser = parse_duration)]
    duration: Duration,
    /// Read the output of `peermon watch --json` from this file, or - for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "duration"])]
    samples: Option<PathBuf>,
}

pub(super) fn run(
    args: &Args,
    json: bool,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let FileArgs { input, param, .. } = &args.file;
    let params = param.iter().cloned().collect();
    let trial = Trial::start(&args.file.name(), &args.file.read()?, input, &params)
        .map_err(Failure::new)?;
    if !json {
        for param in &trial.manifest.params {
            let value = params.get(&param.name).unwrap_or(&param.default);
            output.hint(&format!("{}={value}: {}", param.name, param.help))?;
        }
    }

    let mut session = Session {
        trial,
        json,
        started: None,
    };
    match &args.samples {
        Some(path) => session.replay(path, output)?,
        None => session.follow(args, connection, output)?,
    }

    let usage = session.trial.usage();
    output.hint(&format!(
        "Samples read: {}, samples emitted: {}, events: {}, dropped: {}.",
        usage.samples_in, usage.samples_out, usage.events, usage.dropped
    ))
}

struct Session {
    trial: Trial,
    json: bool,
    /// The time of the first step, from which the printed times count.
    started: Option<Timestamp>,
}

impl Session {
    fn follow(
        &mut self,
        args: &Args,
        connection: &ConnectArgs,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let mut stream = None;
        if !self.trial.inputs.is_empty() {
            let daemon = connect(connection)?;
            stream = Some(
                daemon.subscribe(&Watch {
                    selector: self
                        .trial
                        .inputs
                        .iter()
                        .map(peermon_model::Selector::to_promql)
                        .collect(),
                    nodes: Some(match &args.nodes {
                        Some(nodes) => nodes.clone(),
                        None => daemon.call(&GetStatus {})?.name,
                    }),
                    ..Watch::default()
                })?,
            );
        }

        let started = Instant::now();
        while started.elapsed() < args.duration {
            let update = match &mut stream {
                Some(stream) => next_item(stream, Some(Instant::now() + POLL_INTERVAL))?,
                None => {
                    std::thread::sleep(POLL_INTERVAL);
                    None
                }
            };
            let update = update.unwrap_or_default();
            for notice in &update.notices {
                output.hint(&sanitise(&notice.message))?;
            }
            self.step(now(), update.samples, output)?;
            output.out.flush()?;
        }
        Ok(())
    }

    fn replay(&mut self, path: &Path, output: &mut Output<'_>) -> Result<(), Failure> {
        let failure = |e| Failure::new(format!("cannot read {}: {e}", path.display()));
        let input: Box<dyn Read> = match path.to_str() {
            Some("-") => Box::new(std::io::stdin()),
            _ => Box::new(File::open(path).map_err(failure)?),
        };

        let mut input = peermon_model::text::Decoded::new(input);
        for number in 1_u64.. {
            let mut line = String::new();
            let mut limited = input.by_ref().take(LINE_BYTES_MAX as u64);
            let unreadable = |e| {
                Failure::new(format!(
                    "cannot read line {number} of {}: {e}",
                    path.display()
                ))
            };
            if limited.read_line(&mut line).map_err(unreadable)? == 0 {
                break;
            }
            let sample = parse_line(&line).map_err(|error| {
                Failure::new(format!(
                    "line {number} is not a sample from `peermon watch --json`: {error}"
                ))
            })?;
            if let Some(sample) = sample {
                self.step(sample.time, vec![sample], output)?;
            }
        }
        Ok(())
    }

    fn step(
        &mut self,
        time: Timestamp,
        samples: Vec<WatchSample>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let points = samples.into_iter().map(|sample| self.trial.point(sample));
        let points: Vec<_> = points.collect::<Result<_, _>>().map_err(Failure::new)?;
        let result = self.trial.advance(time);
        let result = result.and_then(|()| self.trial.feed(&points));

        let elapsed = time.since(*self.started.get_or_insert(time)).as_secs_f64();
        let print = |node: &str, text: &str, output: &mut Output<'_>| {
            output.line(&sanitise(&format!("{elapsed:6.1}s  {node}  {text}")))
        };
        let emitted = self.trial.take_emitted();
        for point in emitted.points.iter().filter(|point| !point.is_end()) {
            let key = &point.series.key;
            let unit = point.series.unit;
            if self.json {
                output.json_line(&WatchSample {
                    node: key.target.clone(),
                    metric: key.metric.clone(),
                    labels: key.labels.to_map(),
                    time: point.time,
                    value: point.value,
                    unit,
                })?;
            } else {
                let value = units::format(unit, point.value);
                print(&key.target, &format!("{key}  {value}"), output)?;
            }
        }
        for event in emitted.events {
            match self.json {
                true => output.json_line(&event)?,
                false => print(&event.node, &format!("event: {}", event.message), output)?,
            }
        }
        result.map_err(|reason| Failure::new(format!("the module would be disabled: {reason}")))
    }
}

/// Returns `None` for blank lines and for notices of gaps.
fn parse_line(line: &str) -> Result<Option<WatchSample>, serde_json::Error> {
    if line.trim().is_empty() {
        return Ok(None);
    }
    let value: serde_json::Value = serde_json::from_str(line)?;
    let is_sample = value.get("event").is_none();
    is_sample
        .then(|| WatchSample::deserialize(value))
        .transpose()
}
