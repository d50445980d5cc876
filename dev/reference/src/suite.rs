//! Runs several scenarios at once, and judges them against the list of known differences.

use crate::reduce;
use crate::run::{CLIENTS_LOG, Outcome, run};
use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use peermon_scenario::judge::{self, Finding, SUITE, Tally};
use peermon_scenario::record::Record;
use peermon_scenario::{Length, Scenario, Soak};
use peermon_testbed::{TestDir, report};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The pause between the starts of two jobs, because starting takes more CPU than running.
const STAGGER: Duration = Duration::from_secs(7);

/// A scenario that real daemons can run, and its name in the list of known differences.
#[derive(Clone, Debug)]
pub struct Case {
    name: String,
    scenario: Scenario,
    soak: Option<Soak>,
}

/// How to run cases.
#[derive(Clone, Debug)]
pub struct Suite {
    /// The daemon's executable.
    pub peermon: PathBuf,
    /// The number of scenarios that run at once.
    pub jobs: usize,
    /// A directory in which to keep each case's scenario, records and logs.
    pub keep: Option<PathBuf>,
}

impl Suite {
    /// Runs and judges `cases`, and reports on each as it ends.
    ///
    /// # Errors
    ///
    /// Names the cases that could not be run, or whose [verdict](Case::verdict) is an error.
    pub fn check(&self, cases: &[Case]) -> Result<()> {
        let queue = Mutex::new(cases.iter());
        let failed = Mutex::new(Vec::new());
        let work = |delay| {
            std::thread::sleep(delay);
            for case in std::iter::from_fn(|| queue.lock().next()) {
                if let Err(error) = self.check_case(case) {
                    report(&format!("{}: FAILED: {error:#}", case.name));
                    failed.lock().push(case.name.as_str());
                }
            }
        };
        std::thread::scope(|scope| {
            for job in 0..self.jobs.min(cases.len()) as u32 {
                scope.spawn(move || work(STAGGER * job));
            }
        });

        let failed = failed.into_inner();
        ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
        Ok(())
    }

    fn check_case(&self, case: &Case) -> Result<()> {
        let directory = TestDir::new()?;
        let outcome = run(&case.scenario, case.soak, &self.peermon, &directory);
        if let Some(keep) = &self.keep {
            let kept = keep.join(case.name.replace(' ', "-"));
            case.save(outcome.as_ref().ok(), directory.path(), &kept)?;
        }
        case.verdict(&outcome?, |_, _, _, _| {})
    }
}

impl Case {
    /// Returns a generated case, and reports what it leaves out. A short one is named `real seed N`.
    pub fn seed(seed: u32, length: Length) -> Case {
        let name = match length {
            Length::Short => format!("real seed {seed}"),
            Length::Full => format!("real long seed {seed}"),
        };
        Case::new(name, Scenario::generate(seed, length))
    }

    /// Returns the case `soak seed N`, which also has a workload and checks of resources.
    ///
    /// # Errors
    ///
    /// See [`Soak::scenario`].
    pub fn soak(soak: Soak) -> Result<Case> {
        Ok(Case {
            soak: Some(soak),
            ..Case::new(format!("soak seed {}", soak.seed), soak.scenario()?)
        })
    }

    /// Returns the case `real FILE` of a scenario file, and reports what it leaves out.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or is invalid.
    pub fn read(path: &Path) -> Result<Case> {
        let name = format!("real {}", path.file_name().unwrap_or_default().display());
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read {}", path.display()))?;
        let scenario =
            Scenario::parse(&text).with_context(|| format!("{} is invalid", path.display()))?;
        Ok(Case::new(name, scenario))
    }

    /// Reads a directory that [`Suite::keep`] has filled.
    ///
    /// # Errors
    ///
    /// Fails if it has no scenario or no records.
    pub fn load(directory: &Path) -> Result<(Case, Outcome)> {
        let scenario = Case::read(&directory.join("scenario.toml"))?.scenario;
        let bytes = std::fs::read(directory.join("records")).context("cannot read the records")?;
        let (name, outcome) = postcard::from_bytes(&bytes)?;
        Ok((Case::new(name, scenario), outcome))
    }

    /// Returns the name, scenario and record of the daemons, and then those of Prometheus.
    fn sides<'a>(&self, outcome: &'a Outcome) -> [(&'static str, Scenario, &'a Record); 2] {
        [
            ("peermon", self.scenario.clone(), &outcome.peermon),
            (
                "Prometheus",
                reduce::for_prometheus(&self.scenario),
                &outcome.prometheus,
            ),
        ]
    }

    /// Reports how much was judged, and which known differences occurred. `inspect` gets each difference, after the
    /// name, scenario and record of its side.
    ///
    /// # Errors
    ///
    /// Fails if the machine was overloaded, if Prometheus and Alertmanager differ from the oracle
    /// at all, if peermon disagrees with the list, or if a check of the soak test has failed.
    pub fn verdict(
        &self,
        outcome: &Outcome,
        inspect: impl Fn(&str, &Scenario, &Record, &Finding),
    ) -> Result<()> {
        for failure in &outcome.failures {
            report(&format!("{}: {failure}", self.name));
        }
        let [peermon, mut prometheus] = self.sides(outcome).map(|(side, scenario, record)| {
            let findings = judge::findings(&scenario, record);
            report(&format!("{}, {side}: {}", self.name, findings.coverage));
            for finding in &findings.list {
                inspect(side, &scenario, record, finding);
            }
            findings
        });
        let mut best_effort = Tally::default();
        best_effort.add(&peermon);
        report(&format!("{}: {best_effort}", self.name));
        outcome.stalls.check()?;

        let unlike = unlike_peermons_messages(&outcome.prometheus);
        prometheus.list.retain(|finding| {
            let is_needless = ["false-message", "duplicate-message"].contains(&&*finding.check);
            !(is_needless && unlike.contains(&finding.time))
        });
        let (peermon, prometheus) = (peermon.differences(), prometheus.differences());
        ensure!(
            prometheus.is_empty(),
            "the oracle is wrong, because Prometheus and Alertmanager differ from it:\n  {}",
            Vec::from_iter(prometheus.iter().map(ToString::to_string)).join("\n  ")
        );

        for id in peermon_differences::judge(SUITE, &self.name, &peermon)? {
            report(&format!("{}: known difference {id}", self.name));
        }
        ensure!(
            outcome.failures.is_empty(),
            "checks of features or resources failed; see above"
        );
        Ok(())
    }

    fn new(name: String, mut scenario: Scenario) -> Case {
        for part in reduce::for_daemons(&mut scenario) {
            report(&format!(
                "{name}: leaving out {part}, which only the simulator supports"
            ));
        }
        Case {
            name,
            scenario,
            soak: None,
        }
    }

    fn save(&self, outcome: Option<&Outcome>, files: &Path, kept: &Path) -> Result<()> {
        // A run that fails must not be mixed up with the records of an earlier one.
        std::fs::remove_file(kept.join("records")).ok();
        std::fs::create_dir_all(kept)?;
        std::fs::write(kept.join("scenario.toml"), self.scenario.to_toml())?;
        if let Some(outcome) = outcome {
            std::fs::write(
                kept.join("records"),
                postcard::to_vec(&(&self.name, outcome))?,
            )?;
        }
        for entry in std::fs::read_dir(files)? {
            let entry = entry?;
            // A daemon's log is in its directory, and a server's is beside those.
            for (log, extension) in [
                (entry.path().join("log"), "log"),
                (entry.path().with_extension("log"), "log"),
                (entry.path().join(CLIENTS_LOG), CLIENTS_LOG),
            ] {
                if log.exists() {
                    std::fs::copy(log, kept.join(entry.file_name()).with_extension(extension))?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the daemon to test: `$PEERMON`, or else the one that Cargo built beside this program.
///
/// # Errors
///
/// Fails if there is neither.
pub fn find_peermon() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("PEERMON") {
        return Ok(path.into());
    }
    // Tests are further down, in `build/CRATE/HASH/out`.
    let program = std::env::current_exe()?;
    let directories = program.ancestors().skip(1).take(5);
    let mut candidates = directories.map(|directory| directory.join("peermon"));
    let found = candidates.find(|path| path.is_file());
    found.context("peermon not found: run `cargo build`, or set PEERMON")
}

/// Returns the times of Alertmanager's messages that the oracle may take for needless, because of a deliberate difference:
///
/// - `resolutions-are-sent-once`: the message repeats a resolution.
/// - `announced-alerts-are-resolved`: the message has a new episode of an alert whose end a silence has hidden.
fn unlike_peermons_messages(record: &Record) -> BTreeSet<u32> {
    let mut last_mentions = BTreeMap::new();
    let mut times = BTreeSet::new();
    for message in &record.notifications {
        for alert in &message.alerts {
            let Some(last) = last_mentions.insert((&message.receiver, &alert.labels), alert) else {
                continue;
            };
            let is_same_episode = last.starts_at == alert.starts_at;
            let repeats_end = is_same_episode && !last.is_firing && !alert.is_firing;
            let skips_end = !is_same_episode && last.is_firing && alert.is_firing;
            if repeats_end || skips_end {
                times.insert(message.time);
            }
        }
    }
    times
}
