//! Checks that the system clock is synchronised. Clock skew breaks `make`, Kerberos and log
//! correlation.

use crate::expected;
use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_host::adjtimex::{self, ClockState};
use peermon_model::Severity;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// Smallest offset reported as a fault.
const OFFSET_MAX: Duration = Duration::from_secs(1);
const NTP_UNITS: [&str; 4] = [
    "systemd-timesyncd.service",
    "ntp.service",
    "ntpd.service",
    "ntpsec.service",
];
const CHRONY_UNITS: [&str; 2] = ["chrony.service", "chronyd.service"];
const CHRONY_FILES: [&str; 2] = ["etc/chrony.conf", "etc/chrony/chrony.conf"];

pub(crate) const KIND: Kind = Kind {
    name: "time",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        timeout_message: "reading the clock state is slow".into(),
        severity: Severity::Degraded,
        optional: !is_expected(context),
        make: Box::new(|| Box::new(Time)),
    }]
}

/// Returns whether a service is meant to mark the kernel's clock as synchronised.
fn is_expected(context: &ProbeContext) -> bool {
    let root = &context.root;
    let mut units = NTP_UNITS.to_vec();
    // chrony does that only with `rtcsync`.
    let mut chrony = CHRONY_FILES
        .iter()
        .filter_map(|file| std::fs::read_to_string(root.path(file)).ok());
    if chrony.any(|text| text.lines().any(|line| line.trim() == "rtcsync")) {
        units.extend(CHRONY_UNITS);
    }

    // The services of a container cannot set the clock.
    expected::is_enabled(root, &units)
        .filter(|_| !root.path("run/systemd/container").exists())
        .unwrap_or_else(|| expected::was_found(context, KIND.name))
}

struct Time;

impl Probe for Time {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        let state = adjtimex::read()?;
        if state.synchronised {
            expected::set_found(context, KIND.name);
        }
        evaluate(state)
    }
}

fn evaluate(state: ClockState) -> Option<ProbeOutcome> {
    if state.offset >= OFFSET_MAX {
        return ProbeOutcome::failed(Severity::Degraded, "the clock is off by more than a second");
    }
    if !state.synchronised {
        return ProbeOutcome::failed(Severity::Degraded, "the clock is not synchronised");
    }
    ProbeOutcome::good()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_and_lost_synchronisation_are_reported() {
        let check = |synchronised, offset_ms, expected: &str| {
            let state = ClockState {
                synchronised,
                offset: Duration::from_millis(offset_ms),
            };
            assert_eq!(
                evaluate(state).map(|t| t.message).as_deref(),
                Some(expected)
            );
        };
        check(true, 999, "");
        check(false, 0, "the clock is not synchronised");
        check(true, 1_200, "the clock is off by more than a second");
    }

    #[test]
    fn clock_state_is_readable() {
        assert!(adjtimex::read().is_some());
    }
}
