//! Decays a claim as its job appears in the node's metrics, so that the job is not counted twice.

use crate::reservation::{Claimed, Reservation};
use peermon_model::Resources;
use std::time::Duration;

/// The one-minute load average approaches a new load as `1 - exp(-t / 60 s)`. See
/// `kernel/sched/loadavg.c` in Linux.
const LOAD_TIME_CONSTANT_SECONDS: f64 = 60.0;
/// Time until a job appears in CPU usage and the run queue: one second each to log in, start the
/// job and publish the metrics.
const CPU_PENDING_SECONDS: f64 = 3.0;

/// Returns the part of a claim that still applies at `age`.
///
/// - Claimed load decays as `exp(-t / 60 s)`, which complements the rise of the load average.
/// - Claimed CPUs are added to CPU usage and the run queue for the first 3 s.
/// - Memory decays linearly over `ttl`, because it is unknown when the job allocates it.
/// - GPUs do not decay.
pub(crate) fn remaining(resources: &Resources, age: Duration, ttl: Duration) -> Reservation {
    let age = age.as_secs_f64();
    let ttl = ttl.as_secs_f64();
    if age >= ttl {
        return Reservation::default();
    }

    let ttl_ratio = 1.0 - age / ttl;
    let cpus = resources.cpus * (-age / LOAD_TIME_CONSTANT_SECONDS).exp();
    let pending_cpus = if age < CPU_PENDING_SECONDS {
        resources.cpus
    } else {
        0.0
    };
    let cpus_without_memory = if resources.mem > 0.0 {
        0.0
    } else {
        resources.cpus * ttl_ratio
    };
    Reservation {
        explicit: Claimed {
            cpus,
            mem: resources.mem * ttl_ratio,
            gpus: resources.gpus,
        },
        pending_cpus,
        cpus_without_memory,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decayed_claim_complements_load_average() {
        let resources = Resources {
            cpus: 4.0,
            mem: 8e9,
            gpus: 2.0,
        };
        let check = |age: f64, cpus: f64, pending_cpus: f64, mem: f64, gpus: f64| {
            let Reservation {
                explicit: claimed,
                pending_cpus: busy,
                ..
            } = super::remaining(
                &resources,
                Duration::from_secs_f64(age),
                Duration::from_secs(60),
            );
            assert!(
                (claimed.cpus - cpus).abs() < 0.01 && (claimed.mem - mem).abs() < 1e6,
                "{age}: {claimed:?}"
            );
            assert_eq!((claimed.gpus, busy), (gpus, pending_cpus), "{age}");
        };

        check(0.0, 4.0, 4.0, 8e9, 2.0);
        check(2.9, 3.81, 4.0, 7.613e9, 2.0);
        check(3.0, 3.80, 0.0, 7.6e9, 2.0);
        check(30.0, 2.43, 0.0, 4e9, 2.0);
        check(59.9, 1.47, 0.0, 0.0133e9, 2.0);
        check(60.0, 0.0, 0.0, 0.0, 0.0);

        // Replay the kernel's fixed-point update, which runs every 5 s with EXP_1 = 1884 / 2048.
        let mut load = 0.0;
        for step in 1..12 {
            load = (load * 1884.0 + 4.0 * (2048.0 - 1884.0)) / 2048.0;
            let claimed = super::remaining(
                &resources,
                Duration::from_secs(5 * step),
                Duration::from_secs(60),
            )
            .explicit;
            assert!(
                (load + claimed.cpus - 4.0).abs() < 0.01,
                "after {} s: {load} and {}",
                5 * step,
                claimed.cpus
            );
        }
    }
}
