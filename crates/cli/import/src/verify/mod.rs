//! `peermon import --verify`: compares the cluster with a running Prometheus and its Alertmanagers.
//!
//! The two sides scrape and evaluate at different times. So a comparison is repeated while it has
//! differences that can be transient, and only those that were in every round are reported.

mod alerts;
mod findings;
mod notification;
mod report;
mod rules;
mod series;
mod sides;
mod site;
mod targets;

use super::prometheus::Prometheus;
use findings::{Findings, Round, Subjects};
use peermon_api::Connection;
use peermon_terminal::Failure;
use peermon_terminal::output::{Output, seconds};
use report::Report;
use sides::Sides;
use site::Site;
use std::time::{Duration, Instant};

/// The time for a change that was made just before the command to reach the pollers. Until then, a
/// target that was removed or changed is listed as it was.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// Differences may last this many scrape or evaluation intervals, within the next two limits.
const PATIENCE_INTERVALS: u32 = 3;
const PATIENCE_MIN: Duration = Duration::from_secs(6);
const PATIENCE_MAX: Duration = Duration::from_mins(1);
/// The same if only alerts differ. peermon closes an alert 30 s after its series has ended.
const ALERT_PATIENCE: Duration = Duration::from_secs(45);
/// The rounds after the first within that time.
const RETRIES: u32 = 5;

type Compare = fn(&Sides<'_>, &Site, &Subjects) -> Result<Round, Failure>;

/// The parts of the comparison. The others depend on the first.
const PARTS: [(&str, Compare); 7] = [
    ("targets", targets::compare),
    ("series", series::compare),
    ("rules", rules::compare),
    ("receivers", notification::compare_configuration),
    ("senders", notification::check_senders),
    ("silences", notification::compare_silences),
    ("alerts", alerts::compare),
];

/// Prints the differences between the cluster and `prometheus`.
///
/// # Errors
///
/// Fails unless it is safe to switch.
pub(super) fn run(
    prometheus: &Prometheus,
    alertmanager: Option<&str>,
    daemon: &dyn Connection,
    json: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let report = compare(&Sides::new(prometheus, alertmanager, daemon), output)?;
    let printed = match json {
        true => output.json(&report),
        false => report.print(prometheus.address(), output),
    };
    // A closed pipe alone would give the exit status 0.
    report.verdict().and(printed)
}

fn compare(sides: &Sides<'_>, output: &mut Output<'_>) -> Result<Report, Failure> {
    std::thread::sleep(SETTLING_TIME);

    let mut parts = PARTS.map(|_| Findings::default());
    let mut first_ended = None;
    loop {
        let site = Site::read(sides)?;
        run_round(sides, &site, &mut parts);
        if parts.iter().all(Findings::is_settled) {
            break;
        }

        let usual = (site.interval * PATIENCE_INTERVALS).clamp(PATIENCE_MIN, PATIENCE_MAX);
        let [others @ .., _alerts] = &parts;
        let patience = match others.iter().all(Findings::is_clean) {
            true => usual.max(ALERT_PATIENCE),
            false => usual,
        };
        if first_ended.is_none() {
            let time = seconds(patience.as_secs_f64());
            let text = format!("Some differences may be transient; comparing again for {time} ...");
            output.hint(&text).ok();
        }
        if first_ended.get_or_insert_with(Instant::now).elapsed() >= patience {
            break;
        }
        std::thread::sleep(usual / RETRIES);
    }
    Ok(Report::new(
        PARTS.map(|(name, _)| name).into_iter().zip(parts),
    ))
}

fn run_round(sides: &Sides<'_>, site: &Site, parts: &mut [Findings; PARTS.len()]) {
    let site_gaps = sides.take_gaps();
    let failing_targets = parts[0].blocking().count();
    for (index, (_, compare)) in PARTS.iter().enumerate() {
        // What a target adds once it works has not been compared yet.
        if index > 0 && parts[0].blocking().count() < failing_targets {
            parts[index] = Findings::default();
        }
        let findings = &mut parts[index];
        if findings.is_settled() {
            continue;
        }

        let result = compare(sides, site, &findings.open_subjects());
        let mut gaps = &site_gaps | &sides.take_gaps();
        let round = result.unwrap_or_else(|error| {
            gaps.insert(error.to_string());
            Round::default()
        });
        findings.update(round, gaps);
    }
}
