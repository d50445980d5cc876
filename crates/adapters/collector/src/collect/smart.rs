//! SMART and NVMe health, from the privileged helper or from `smartctl` itself.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::background::Background;
use crate::faults::helper::{self, ReportFile};
use crate::faults::kinds::{DRIVE_FAILING, DRIVE_MEDIA, DRIVE_WORN};
use crate::faults::smartctl::{self, Health, Poller, Survey};
use crate::faults::{Fault, Faults, drives};
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use crate::root::Root;
use peermon_model::Unit::{Celsius, Count, None as NoUnit, Ratio};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::time::Duration;

metrics! {
    PASSED = &Metric::gauge("peermon_smart_passed", NoUnit,
        "1 if the drive passes its own health assessment, otherwise 0.")
        .with_labels(&["device"]);
    MEDIA_ERRORS = &Metric::gauge("peermon_smart_media_errors", Count,
        "Bad sectors of a disk, or media errors of an NVMe drive.")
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
    let mut found = Vec::new();
    for (device, drive) in &survey.drives {
        let Some(health) = &drive.health else {
            continue;
        };
        let labels = LabelValues::from([device]);
        push_labelled(out, PASSED, &labels, health.failure.is_none());
        push_labelled_opt(out, MEDIA_ERRORS, &labels, health.media_errors);
        push_labelled_opt(out, WORN, &labels, health.worn);
        push_labelled_opt(out, TEMPERATURE, &labels, health.celsius);
        find_faults(device, health, &mut found);
    }
    let is_unknown = |device: &str| {
        survey
            .drives
            .get(device)
            .is_some_and(|d| d.health.is_none())
    };
    faults.observe(
        &[&DRIVE_FAILING, &DRIVE_MEDIA, &DRIVE_WORN],
        found,
        is_unknown,
    );

    let (detail, fix) = describe(survey, is_from_helper);
    faults.set_check(CHECK, &detail, fix);
}

fn find_faults(device: &str, health: &Health, found: &mut Vec<Fault>) {
    let serial = health
        .serial
        .as_ref()
        .map(|serial| format!(" (serial {serial})"));
    let serial = serial.unwrap_or_default();
    let fault =
        |kind, text: &str| Fault::new(kind, device, &format!("drive {device} {text}{serial}"));

    if let Some(failure) = &health.failure {
        found.push(fault(&DRIVE_FAILING, &format!("is failing: {failure}")));
    }
    if let Some(count @ 1..) = health.media_errors {
        found.push(fault(&DRIVE_MEDIA, "has bad sectors or media errors").with_count(count));
    }
    if health.worn >= Some(WORN_OUT) {
        found.push(fault(&DRIVE_WORN, "has used 95% of its rated endurance"));
    }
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

    let errors = Vec::from_iter(survey.drives.values().filter_map(|d| d.error.as_ref()));
    if let Some(error) = errors.first() {
        let is_denied = error.contains("Permission denied") || error.contains("not permitted");
        let fix = if is_denied && !is_from_helper {
            helper::START
        } else {
            "try `smartctl -H` on the drive"
        };
        let detail = format!(
            "not running for {} of {total} drives: {error}",
            errors.len()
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
