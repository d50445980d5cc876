//! `peermon import --history`, which copies the samples of a Prometheus to the daemon's node.

mod plan;
mod server;

use super::prometheus::Prometheus;
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_history::import::api::{
    FinishImport, ImportBatch, ImportPeriod, ImportState, ImportStateQuery, ImportTotals,
};
use peermon_model::Timestamp;
use peermon_terminal::Failure;
use peermon_terminal::clock::format_time;
use peermon_terminal::output::{self, Output, Progress};
use peermon_terminal::period::PeriodArgs;
use plan::Plan;
use serde::Serialize;
use server::{Contents, Server};
use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The size at which a request to the daemon is full. Decoding multiplies that of the labels.
const REQUEST_BYTES: usize = 512 << 10;
/// A size limit that is suggested has this many times the estimate, which can be too low.
const SIZE_MARGIN: f64 = 1.5;
const DAY: u64 = 86_400;
const MIB: u64 = 1 << 20;

// The options that only `--history` has.
#[derive(clap::Args, Debug, Default)]
#[group(id = "history-options")]
pub(super) struct Options {
    #[command(flatten)]
    period: PeriodArgs,
    /// Accept that history older than history.retention.raw may be kept only as rollups
    #[arg(long, requires = "history")]
    allow_rollups: bool,
    /// Import the rest if Prometheus has native histograms, which peermon cannot store
    #[arg(long, requires = "history")]
    skip_native_histograms: bool,
    /// Name under which the node remembers what it has imported [default: the URL]
    #[arg(long, value_name = "NAME", requires = "history")]
    origin: Option<String>,
}

/// One run of the command.
pub(super) struct Import<'a> {
    pub(super) prometheus: &'a Prometheus,
    pub(super) client: &'a Client,
    pub(super) options: &'a Options,
    pub(super) dry_run: bool,
    pub(super) json: bool,
}

/// The estimate and the result, as `--json` prints them.
#[derive(Serialize)]
struct Report {
    origin: String,
    node: String,
    /// What Prometheus has of the chosen period, in Unix seconds.
    #[serde(flatten)]
    period: ImportPeriod,
    /// The part of it that the node lacked.
    missing_seconds: u32,
    estimated_samples: u64,
    estimated_bytes: u64,
    free_bytes: u64,
    /// The Unix second before which the node may keep only rollups, if the import is affected.
    rollups_before: Option<u32>,
    fits: bool,
    /// Why it does not fit, each with the next step.
    problems: Vec<String>,
    /// Null unless the copy was made.
    imported: Option<Copied>,
}

#[derive(Default, Serialize)]
struct Copied {
    samples: u64,
    bytes: u64,
    seconds: f64,
    /// The metrics whose native histograms were left out.
    skipped_histograms: BTreeSet<String>,
    /// The nodes whose queries may not find the series yet.
    unconfirmed_nodes: Vec<String>,
}

impl Import<'_> {
    pub(super) fn run(&self, output: &mut Output<'_>) -> Result<(), Failure> {
        let origin = self.origin().into();
        let state = self.client.call(&ImportStateQuery { origin })?;
        let server = Server::open(self.prometheus, self.options.skip_native_histograms)?;
        let now = server.now()?;
        let started = Instant::now();
        let period = self.choose_period(&server, now)?;

        let plan = Plan::new(&server, self.client, period, &state)?;
        let mut report = self.assess(&plan, period, &state, now as u32);
        if !self.json {
            print_estimate(&report, output)?;
        }
        if report.fits && !self.dry_run {
            // A scrape that is still running will add samples with the time of its start.
            let age = Duration::from_secs_f64((now - f64::from(period.to)).max(0.0));
            let settled = started + server.settling_time.saturating_sub(age);
            report.imported = Some(self.copy(&server, &plan, settled, output)?);
        }

        if self.json {
            output.json(&report)?;
        }
        match &report.imported {
            Some(copied) => self.print_result(copied, output),
            None if report.fits => Ok(()),
            None => Err(Failure::new(report.problems.join("\n"))),
        }
    }

    fn origin(&self) -> &str {
        self.options
            .origin
            .as_deref()
            .unwrap_or(self.prometheus.address())
    }

    /// Returns what the server has of the period that the options describe.
    fn choose_period(&self, server: &Server<'_>, now: f64) -> Result<ImportPeriod, Failure> {
        let start = self.options.period.start;
        let until = self.options.period.end();
        let to = until.map_or(now, Timestamp::as_seconds).min(now);
        let from = match (start.since, start.last) {
            (Some(since), _) => since.as_seconds(),
            (None, last) => last.map_or(0.0, |last| to - last),
        };
        if from >= to {
            let message = "the period is empty; start it before its end, and in the past";
            return Err(Failure::new(message));
        }

        let period = ImportPeriod {
            from: from as u32,
            to: to.ceil() as u32,
        };
        server.narrow(period)?.ok_or_else(|| {
            Failure::new(format!(
                "{} has no samples in that period; check the URL, --since and --until",
                self.prometheus.address()
            ))
        })
    }

    /// Compares a plan with the limits of the node at the Unix second `now`.
    fn assess(&self, plan: &Plan, period: ImportPeriod, state: &ImportState, now: u32) -> Report {
        let node = &state.node;
        let age = plan
            .periods
            .first()
            .map_or(0, |first| u64::from(now.saturating_sub(first.from)));
        let [raw, _, hour] = state.retention;
        let days = age / DAY + 1;
        let mut problems = Vec::new();
        if age > raw && !self.options.allow_rollups {
            problems.push(format!(
                "{node} keeps samples for {}, but the history is up to {} old; raise \
                 history.retention.raw to {days}d or more and restart it, import less with --last, \
                 or accept rollups for the older part with --allow-rollups",
                output::seconds(raw as f64),
                output::seconds(age as f64),
            ));
        } else if age > hour {
            problems.push(format!(
                "{node} deletes all history after {}, but this is up to {} old; raise \
                 history.retention.hour to {days}d or more and restart it, or import less with --last",
                output::seconds(hour as f64),
                output::seconds(age as f64),
            ));
        }

        let estimated_bytes = plan.bytes(state, now);
        if estimated_bytes > state.free_bytes {
            let lacking = (estimated_bytes as f64 * SIZE_MARGIN) as u64 - state.free_bytes;
            problems.push(format!(
                "the history needs about {}, but {node} has room for {}; raise history.size_max \
                 to {}MiB or more and restart it, or import less with --last",
                output::bytes(estimated_bytes as f64),
                output::bytes(state.free_bytes as f64),
                (state.size_max + lacking).div_ceil(MIB),
            ));
        }

        Report {
            origin: self.origin().into(),
            node: node.clone(),
            period,
            missing_seconds: plan.seconds(),
            estimated_samples: plan.samples(),
            estimated_bytes,
            free_bytes: state.free_bytes,
            rollups_before: (age > raw).then(|| now - raw as u32),
            fits: problems.is_empty(),
            problems,
            imported: None,
        }
    }

    /// Copies the periods. The newest is read only once it has `settled`.
    fn copy(
        &self,
        server: &Server<'_>,
        plan: &Plan,
        settled: Instant,
        output: &mut Output<'_>,
    ) -> Result<Copied, Failure> {
        let started = Instant::now();
        let mut copied = Copied::default();
        let mut progress = Progress::new(true);
        let total = plan.periods.len();
        progress.show(0, total, "periods", output)?;

        let result = std::thread::scope(|scope| {
            // The next period is read while this one is sent.
            let (sender, receiver) = mpsc::sync_channel(0);
            scope.spawn(move || read_all(server, plan, settled, &sender));
            for (done, contents) in (1..).zip(receiver) {
                let contents = contents?;
                let saved = self.send(&contents)?;
                copied.samples += saved.samples;
                copied.bytes += saved.bytes;
                copied.skipped_histograms.extend(contents.histograms);
                let label = format!("periods, {} samples", copied.samples);
                progress.show(done, total, &label, output)?;
            }
            Ok(self.client.call(&FinishImport {})?)
        });
        progress.hide(output)?;

        let finished = result.map_err(|failure: Failure| {
            Failure::new(format!(
                "{failure}\n{} samples have been saved; run the command again to resume",
                copied.samples
            ))
        })?;
        copied.unconfirmed_nodes = finished.unconfirmed;
        copied.seconds = started.elapsed().as_secs_f64();
        Ok(copied)
    }

    /// Sends one period, and returns once the node has saved it.
    fn send(&self, contents: &Contents) -> Result<ImportTotals, Failure> {
        let mut saved = ImportTotals::default();
        let mut offset = 0;
        let mut rest = contents.series.iter().peekable();
        while rest.peek().is_some() {
            let mut series = Vec::new();
            let mut bytes = 0;
            while let Some(next) = rest.next_if(|_| bytes < REQUEST_BYTES) {
                bytes += next.request_bytes();
                series.push(next.to_request());
            }
            let count = series.len() as u64;
            saved = self.client.call(&ImportBatch {
                origin: self.origin().into(),
                period: contents.period,
                offset,
                is_last: rest.peek().is_none(),
                series,
            })?;
            offset += count;
        }
        Ok(saved)
    }

    fn print_result(&self, copied: &Copied, output: &mut Output<'_>) -> Result<(), Failure> {
        if !self.json {
            output.paragraph(&match copied.samples {
                0 => "There was nothing new to import.".into(),
                samples => format!(
                    "Imported {samples} samples in {}.",
                    output::seconds(copied.seconds)
                ),
            })?;
        }
        if !copied.skipped_histograms.is_empty() {
            let names = Vec::from_iter(copied.skipped_histograms.iter().map(String::as_str));
            output.hint(&format!(
                "Left out the native histograms of {}.",
                names.join(", ")
            ))?;
        }
        if !copied.unconfirmed_nodes.is_empty() {
            output.hint(&format!(
                "warning: queries on {} may not find the history yet; see `peermon nodes`",
                copied.unconfirmed_nodes.join(", ")
            ))?;
        }
        Ok(())
    }
}

/// Reads the periods oldest first, until one fails or the receiver has gone.
fn read_all(
    server: &Server<'_>,
    plan: &Plan,
    settled: Instant,
    sender: &mpsc::SyncSender<Result<Contents, Failure>>,
) {
    let end = plan.periods.last().map_or(0, |last| last.to);
    for period in &plan.periods {
        let lead = Duration::from_secs((end - period.to).into());
        let remaining = settled.saturating_duration_since(Instant::now());
        std::thread::sleep(remaining.saturating_sub(lead));

        let contents = server.read(*period).map_err(Failure::from);
        let has_failed = contents.is_err();
        if sender.send(contents).is_err() || has_failed {
            return;
        }
    }
}

fn print_estimate(report: &Report, output: &mut Output<'_>) -> Result<(), Failure> {
    let time = |second: u32| format_time(Timestamp::from_seconds(second.into()));
    let length = |seconds: u32| output::seconds(seconds.into());
    let ImportPeriod { from, to } = report.period;

    output.line(&format!("History of {}", report.origin))?;
    let seconds = report.period.seconds();
    let period = format!("{} to {} ({})", time(from), time(to), length(seconds));
    output.entry("period", &period)?;
    if report.missing_seconds < seconds {
        let done = length(seconds - report.missing_seconds);
        output.entry("imported", &format!("{done} of it, which is skipped"))?;
    }
    output.entry("samples", &format!("about {}", report.estimated_samples))?;
    let size = format!(
        "about {}; {} has room for {}",
        output::bytes(report.estimated_bytes as f64),
        report.node,
        output::bytes(report.free_bytes as f64)
    );
    output.entry("size", &size)?;
    if let Some(second) = report.rollups_before {
        output.entry(
            "retention",
            &format!("rollups can replace the samples before {}", time(second)),
        )?;
    }
    output.entry("fits", if report.fits { "yes" } else { "no" })?;
    Ok(output.out.flush()?)
}
