//! SMART and NVMe health, from the privileged helper or from `smartctl` itself.

use super::{Collector, Round, Setup};
use crate::background::Background;
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use peermon_faults::drive_health::Health;
use peermon_faults::growth::Growth;
use peermon_faults::helper::{self, ReportFile};
use peermon_faults::kinds::{
    DRIVE_FAILING, DRIVE_GROWING, DRIVE_MEDIA, DRIVE_SELF_TEST, DRIVE_UNRESPONSIVE, DRIVE_WORN,
    Kind,
};
use peermon_faults::smartctl::{self, DriveReport, Poller, Survey};
use peermon_faults::{Fault, Faults, drives, wall_clock};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_model::Unit::{Celsius, Count, None as NoUnit, Ratio};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::BTreeMap;
use std::time::Duration;

metrics! {
    PASSED = &Metric::gauge("peermon_smart_passed", NoUnit,
        "1 if the drive passes its own health assessment, otherwise 0.")
        .with_labels(&["device"]);
    MEDIA_ERRORS = &Metric::gauge("peermon_smart_media_errors", Count,
        "Reads and writes that the drive could not complete in its life.")
        .with_labels(&["device"]);
    REMAPPED = &Metric::gauge("peermon_smart_remapped_sectors", Count,
        "Sectors or blocks that the drive has replaced with spares.")
        .with_labels(&["device"]);
    UNREADABLE = &Metric::gauge("peermon_smart_unreadable_sectors", Count,
        "Sectors that the drive cannot read now.")
        .with_labels(&["device"]);
    WORN = &Metric::gauge("peermon_smart_worn_ratio", Ratio,
        "Fraction of the drive's rated endurance that is used. It can exceed 1.")
        .with_labels(&["device"]);
    TEMPERATURE = &Metric::gauge("peermon_smart_temperature_celsius", Celsius,
        "Temperature of the drive when it was last queried.")
        .with_labels(&["device"]);
}

const CHECK: &str = "drive health";
/// The fraction of its endurance from which a drive should be replaced.
const WORN_OUT: f64 = 0.95;
/// Time without a new survey after which the helper counts as stuck.
const HELPER_SILENCE_MAX: Duration = Duration::from_mins(30);

struct Smart {
    root: Root,
    faults: Faults,
    helper: ReportFile<Survey>,
    helper_reported: Instant,
    poller: Background<Poller>,
    last_poll: Option<Instant>,
    is_polling: bool,
    /// The daemon's own survey.
    survey: Option<Survey>,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    let poll = |poller: &mut Poller, _: &()| poller.poll(std::time::Instant::now());
    Box::new(Smart {
        root: setup.root.clone(),
        faults: setup.faults.clone(),
        helper: ReportFile::new(&setup.root, helper::DRIVES_FILE),
        helper_reported: Instant::ZERO,
        poller: Background::new("peermon-smart", &setup.root, Poller::new(&setup.root), poll),
        last_poll: None,
        is_polling: false,
        survey: None,
    })
}

impl Collector for Smart {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let now = round.now;
        if self.helper.refresh() {
            self.helper_reported = now;
        }
        if let Some(survey) = self.helper.report() {
            if now.since(self.helper_reported) > HELPER_SILENCE_MAX {
                let detail = "not running: the helper has stopped reporting";
                self.faults
                    .set_check(CHECK, detail, Some("systemctl restart peermon-hardware"));
            } else {
                report(&self.faults, survey, true, out);
            }
        } else if self.root.is_host() {
            self.poll(now);
            match &self.survey {
                Some(survey) => report(&self.faults, survey, false, out),
                None => self.faults.set_check(CHECK, "waiting for smartctl", None),
            }
        }
        Ok(())
    }
}

impl Smart {
    fn poll(&mut self, now: Instant) {
        if !self.is_polling
            && self
                .last_poll
                .is_none_or(|at| now.since(at) >= smartctl::INTERVAL)
        {
            self.last_poll = Some(now);
            // A host without drives needs no thread.
            if drives::list(&self.root).is_empty() {
                self.survey = Some(Survey::default());
                return;
            }
            self.is_polling = true;
            self.poller.start();
        }
        if self.is_polling
            && let Some(poller) = self.poller.finished()
        {
            self.is_polling = false;
            self.survey = Some(poller.survey.clone());
        }
    }
}

fn report(faults: &Faults, survey: &Survey, is_from_helper: bool, out: &mut Vec<Sample>) {
    let now = wall_clock();
    let mut previous = faults.drive_growth();
    let mut growths = BTreeMap::new();
    let mut found = Vec::new();
    for (device, drive) in &survey.drives {
        if drive.is_unresponsive {
            let evidence = drive.error.as_deref().unwrap_or_default();
            let text = "has stopped answering";
            found.push(fault(&DRIVE_UNRESPONSIVE, device, drive, text, evidence));
        }
        let Some(health) = &drive.health else {
            continue;
        };
        if !drive.is_unresponsive {
            push_samples(device, health, out);
        }

        // A disk with two paths appears twice.
        let key = health.serial.as_ref().unwrap_or(device);
        let growth = growths
            .entry(key.clone())
            .or_insert_with(|| previous.remove(key).unwrap_or_else(|| Growth::new(now)));
        growth.update(now, health);
        for (kind, text, evidence, count) in judge(health, growth) {
            let evidence = format!("SMART: {evidence}");
            found.push(fault(kind, device, drive, &text, &evidence).with_count(count));
        }
    }

    // A drive that has not been read yet may be one of those with a history.
    let unread = survey.drives.values().filter(|d| d.health.is_none());
    growths.extend(previous.into_iter().take(unread.count()));
    faults.set_drive_growth(growths);

    let is_unknown = |device: &str| {
        let drive = survey.drives.get(device);
        drive.is_some_and(|drive| drive.health.is_none())
    };
    let kinds = [
        &DRIVE_FAILING,
        &DRIVE_MEDIA,
        &DRIVE_GROWING,
        &DRIVE_SELF_TEST,
        &DRIVE_WORN,
        &DRIVE_UNRESPONSIVE,
    ];
    faults.observe(&kinds, found, is_unknown);

    let (detail, fix) = describe(survey, is_from_helper);
    faults.set_check(CHECK, &detail, fix);
}

fn push_samples(device: &str, health: &Health, out: &mut Vec<Sample>) {
    let labels = LabelValues::from([device]);
    push_labelled(out, PASSED, &labels, health.failure.is_none());
    push_labelled_opt(out, MEDIA_ERRORS, &labels, health.media_errors);
    push_labelled_opt(out, REMAPPED, &labels, health.remapped);
    push_labelled_opt(out, UNREADABLE, &labels, health.unreadable);
    push_labelled_opt(out, WORN, &labels, health.worn);
    push_labelled_opt(out, TEMPERATURE, &labels, health.celsius);
}

/// Returns each fault's kind, what follows the drive's name in its reason, its evidence and its count.
fn judge(health: &Health, growth: &Growth) -> Vec<(&'static Kind, String, String, u64)> {
    let mut found = Vec::new();
    if let Some(failure) = &health.failure {
        let evidence = "the drive's own health status is FAILED".into();
        found.push((
            &DRIVE_FAILING,
            format!("is failing: {failure}"),
            evidence,
            0,
        ));
    }

    // Only ATA drives reliably say whether the sectors of past errors are still unreadable.
    let errors = health.media_errors.filter(|_| !health.is_ata);
    if let Some(count @ 1..) = health.unreadable {
        let evidence = format!("{count} sectors are waiting to be rewritten");
        found.push((
            &DRIVE_MEDIA,
            "has unreadable sectors".into(),
            evidence,
            count,
        ));
    } else if let Some(count @ 1..) = errors {
        let evidence = format!("{count} errors were not corrected");
        let text = "has failed to read or write data".into();
        found.push((&DRIVE_MEDIA, text, evidence, count));
    }

    if let Some((evidence, count)) = growth.finding() {
        found.push((&DRIVE_GROWING, "has new defects".into(), evidence, count));
    }
    if let Some(result) = &health.failed_self_test {
        let evidence = format!("its last self-test ended with \"{result}\"");
        found.push((
            &DRIVE_SELF_TEST,
            "has failed a self-test".into(),
            evidence,
            0,
        ));
    }
    if let Some(worn) = health.worn.filter(|worn| *worn >= WORN_OUT) {
        let evidence = format!("{:.0}% is used", 100.0 * worn);
        let text = "has used 95% of its rated endurance".into();
        found.push((&DRIVE_WORN, text, evidence, 0));
    }
    found
}

fn fault(
    kind: &'static Kind,
    device: &str,
    drive: &DriveReport,
    text: &str,
    evidence: &str,
) -> Fault {
    let reason = match drive.health.as_ref().and_then(|h| h.serial.as_ref()) {
        Some(serial) => format!("drive {device} {text} (serial {serial})"),
        None => format!("drive {device} {text}"),
    };
    Fault::new(kind, device, &reason, evidence)
}

/// Returns the state of the check, and its fix if it does not cover all drives.
fn describe(survey: &Survey, is_from_helper: bool) -> (String, Option<&'static str>) {
    let total = survey.drives.len();
    if total == 0 {
        return ("there is no physical drive".into(), None);
    }
    if survey.lacks_smartctl {
        let detail = "not running: smartctl is not installed";
        return (detail.into(), Some("install the package smartmontools"));
    }

    let failed = Vec::from_iter(survey.drives.values().filter(|d| d.error.is_some()));
    if let Some(drive) = failed.first()
        && let Some(error) = &drive.error
    {
        let fix = if drive.is_denied && !is_from_helper {
            helper::START
        } else {
            "try `smartctl -H` on the drive"
        };
        let detail = format!(
            "not running for {} of {total} drives: {error}",
            failed.len()
        );
        return (detail, Some(fix));
    }

    let read = survey
        .drives
        .values()
        .filter(|d| d.health.is_some())
        .count();
    let reader = if is_from_helper { "helper" } else { "daemon" };
    let others = if read < total {
        "; the others are asleep or have no SMART"
    } else {
        ""
    };
    (
        format!("{read} of {total} drives read by the {reader}{others}"),
        None,
    )
}
