//! Gives a peermon store and Prometheus the same old samples, and compares queries over them while
//! the store's tiers expire. See `dev/docs/reference-tests.md`.

mod backfill;
mod circumstances;
mod queries;
mod samples;
mod store;

use crate::api::Api;
use crate::compare::{Mismatch, Verdict, mismatches};
use crate::http::Endpoint;
use anyhow::{Context, Result, ensure};
use peermon_differences::Difference;
use peermon_scenario::random::Random;
use peermon_scenario::record::Answer;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, free_address, wait_for};
use samples::Samples;
use std::fmt;
use std::path::Path;
use std::time::Duration;
use store::{AgedStore, Tier};

/// Times and durations in this module are milliseconds.
const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// The end of all samples, in October 2024. It is two days into a block of hourly rollups, which
/// covers eight, so that even a short case has two such blocks.
const END: i64 = 20_002 * DAY;
/// Enough for a debug build on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The size of a generated case. The seed decides everything else.
#[derive(Clone, Debug)]
pub struct Case {
    /// The seed.
    pub seed: u64,
    /// The days that have samples.
    pub days: u32,
    /// The scrape interval of each target in seconds, up to 120.
    pub intervals: Vec<u32>,
    /// The hours in a block of samples. The daemon uses 1, and more make a long case load faster.
    pub block_hours: u32,
    /// The days of samples, of 1-minute rollups and of 1-hour rollups that remain after expiry.
    pub kept_days: [u32; 3],
    /// The number of queries.
    pub queries: usize,
}

impl Case {
    /// Slower samples take less space than their 1-minute rollups, and stay as long as those would.
    fn has_minute_rollups(&self) -> bool {
        self.intervals.iter().any(|seconds| *seconds <= 5)
    }
}

/// The result of a case.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The wrong answers.
    pub differences: Vec<Difference>,
    /// The verdicts before anything has expired, and after each tier has.
    pub stages: Vec<Tally>,
}

/// The number of answers with each verdict.
#[derive(Debug, Default)]
pub struct Tally {
    /// What has expired.
    pub stage: &'static str,
    /// Equal to Prometheus's answer, which has points.
    pub equal: usize,
    /// Empty, or an error, like Prometheus's answer.
    pub empty: usize,
    /// Different, with a note that it is approximate.
    pub approximate: usize,
    /// Lacking points, with a warning.
    pub partial: usize,
    /// Refused, because the query needs samples that have expired.
    pub refused: usize,
    /// Anything else.
    pub wrong: usize,
}

/// Runs `case` with the peermon program `binary`.
///
/// # Errors
///
/// Fails if a program cannot be run or does not answer, or if the store cannot be prepared.
pub fn run(case: &Case, binary: &Path) -> Result<Outcome> {
    let directory = TestDir::new()?;
    let mut random = Random::new(case.seed);
    let samples = Samples::generate(case, &mut random);
    let requests = queries::generate(case, &samples, &mut random);

    let prometheus = backfill::serve(&directory.path().join("prometheus"), &samples)?;
    let expected = requests
        .iter()
        .map(|query| query.send(&Api::prometheus(&prometheus)));
    let expected = expected.collect::<Result<Vec<_>>>()?;
    drop(prometheus);

    let mut store = AgedStore::load(&directory.path().join("store"), case, &samples)?;
    let mut outcome = Outcome::default();
    for (stage, tier) in [
        ("nothing expired", None),
        ("samples expired", Some(Tier::Samples)),
        ("minutes expired", Some(Tier::Minutes)),
        ("hours expired", Some(Tier::Hours)),
    ] {
        if tier == Some(Tier::Samples) && !case.has_minute_rollups() {
            continue;
        }
        if let Some(tier) = tier {
            store.expire(tier, END - i64::from(case.kept_days[tier as usize]) * DAY)?;
        }
        let server = Server::start(binary, &store)?;
        let mut tally = Tally {
            stage,
            ..Tally::default()
        };
        for (request, expected) in requests.iter().zip(&expected) {
            // Prometheus would have deleted these samples too.
            if tier == Some(Tier::Hours) && store.finest(request.first_time()).is_none() {
                continue;
            }
            let actual = request.send(&server.api)?;
            // Once hours expire, the last block of them lacks some minutes, and is read in place of its samples.
            let has_samples = tier != Some(Tier::Hours)
                && store.finest(request.first_time()) == Some(Tier::Samples);
            let error = actual.error.as_deref().unwrap_or_default();
            if !has_samples && error.contains("needs single samples") {
                tally.refused += 1;
                continue;
            }
            let wrong = tally.judge(expected, &actual);
            let found = circumstances::describe(stage, request, &wrong, &samples, &store);
            outcome.differences.extend(found);
        }
        outcome.stages.push(tally);
    }
    ensure!(outcome.stages[0].equal > 0, "no answer is equal");
    Ok(outcome)
}

impl Tally {
    /// Counts an answer, and returns its mismatches if it is wrong. Both sides had the same
    /// samples, so there is no tolerance.
    fn judge(&mut self, expected: &Answer, actual: &Answer) -> Vec<Mismatch> {
        let mut notes = actual.warnings.iter().chain(&actual.infos);
        let is_approximate = notes.any(|note| note.contains("approximate"));
        match Verdict::of(mismatches(expected, actual), actual) {
            Verdict::Equal if expected.series.is_empty() => self.empty += 1,
            Verdict::Equal => self.equal += 1,
            Verdict::Partial => self.partial += 1,
            Verdict::Wrong(_) if is_approximate && expected.error.is_none() => {
                self.approximate += 1;
            }
            Verdict::Wrong(wrong) => {
                self.wrong += 1;
                return wrong;
            }
        }
        Vec::new()
    }
}

impl fmt::Display for Case {
    /// Writes the name of the case in the list of known differences.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} days, seed {}", self.days, self.seed)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} equal, {} empty on both sides, {} approximate, {} partial, {} refused, {} wrong",
            self.stage,
            self.equal,
            self.empty,
            self.approximate,
            self.partial,
            self.refused,
            self.wrong
        )
    }
}

/// A daemon that serves a copy of the store. It deletes nothing, so today's date has no effect.
struct Server {
    api: Api,
    _daemon: Daemon,
    _directory: TestDir,
}

impl Server {
    fn start(binary: &Path, store: &AgedStore) -> Result<Server> {
        let directory = TestDir::new()?;
        let history = directory.path().join("history");
        store.copy_to(&history)?;

        let address = free_address()?;
        let spec = DaemonSpec::loopback("reader")?
            .with_http(address)
            .without_probes()
            .with_config(&format!(
                "history.directory = {history:?}\n\
                 history.retention = {{ raw = '10000d', minute = '10000d', hour = '10000d' }}\n"
            ));
        let daemon = Daemon::start(binary, None, &directory, spec)?;

        let host = None;
        let api = Api::peermon(Endpoint { host, address });
        let answers = || match api.instant(samples::GAUGE, END - SECOND) {
            Ok(answer) if !answer.series.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        };
        wait_for("the daemon to read its store", START_TIMEOUT, answers)
            .with_context(|| daemon.log())?;
        Ok(Server {
            api,
            _daemon: daemon,
            _directory: directory,
        })
    }
}
