//! Detects excessive system CPU time, which indicates thrashing or an interrupt storm even when the
//! load is low.
//!
//! The check comes from CoDeeN. It evaluates collected samples, so it has no scheduled targets.

use crate::probe::Kind;
use peermon_model::{Outcome, ProbeResult, Samples, Severity};
use std::time::Duration;

/// Threshold for `cpu.system.max3m`, from CoDeeN.
const SYSTEM_CPU_MAX: f64 = 0.95;

pub(crate) const KIND: Kind = Kind {
    name: "cpu",
    discover: |_| Vec::new(),
};

/// Checks the peak system CPU usage. Returns `None` if the round does not include it.
pub fn system_cpu(samples: &Samples) -> Option<ProbeResult> {
    let peak = samples.value("cpu.system.max3m")?;
    let (outcome, message) = if peak > SYSTEM_CPU_MAX {
        (
            Outcome::Failed,
            "system CPU usage exceeded 95% in the last 3 minutes",
        )
    } else {
        (Outcome::Good, "")
    };

    Some(ProbeResult {
        probe: KIND.name,
        instance: None,
        outcome,
        severity: Severity::Avoid,
        elapsed: Duration::ZERO,
        message: message.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Sample, vitals};

    #[test]
    fn usage_above_threshold_fails() {
        let metric = &vitals::find("cpu.system.max3m").expect("a vital").metric;
        for (ratio, expected) in [(0.5, Outcome::Good), (0.96, Outcome::Failed)] {
            let list = vec![Sample::new(metric, ratio)];
            let result = system_cpu(&Samples {
                list,
                ..Samples::default()
            })
            .expect("a value");
            assert_eq!(
                (result.outcome, result.message.is_empty()),
                (expected, expected == Outcome::Good)
            );
        }
        assert_eq!(system_cpu(&Samples::default()), None);
    }
}
