//! Checks that the system clock is synchronised. Clock skew breaks `make`, Kerberos and log
//! correlation.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_host::adjtimex::{self, ClockState};
use peermon_model::Severity;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// Smallest offset reported as a fault.
const OFFSET_MAX: Duration = Duration::from_secs(1);

pub(crate) const KIND: Kind = Kind {
    name: "time",
    discover,
};

fn discover(_: &ProbeContext) -> Vec<TargetSpec> {
    vec![TargetSpec {
        instance: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        timeout_message: "reading the clock state is slow".into(),
        severity: Severity::Degraded,
        optional: true,
        make: Box::new(|| Box::new(Time)),
    }]
}

struct Time;

impl Probe for Time {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        evaluate(adjtimex::read()?)
    }
}

fn evaluate(state: ClockState) -> Option<ProbeOutcome> {
    if state.offset >= OFFSET_MAX {
        return ProbeOutcome::failed(Severity::Degraded, "the clock is off by more than a second");
    }
    if !state.synchronised {
        return ProbeOutcome::failed(Severity::Degraded, "the clock is no longer synchronised");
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
        check(false, 0, "the clock is no longer synchronised");
        check(true, 1_200, "the clock is off by more than a second");
    }

    #[test]
    fn clock_state_is_readable() {
        assert!(adjtimex::read().is_some());
    }
}
