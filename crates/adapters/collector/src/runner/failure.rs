//! Why a collector has no valid samples, and when that is logged.

use crate::executor::NotRun;
use crate::limits::{COLLECTOR_TIMEOUT, HUNG_COLLECTORS_MAX, LATE_SAMPLES_MAX};
use peermon_host::CollectError;
use peermon_model::Instant;
use std::fmt;
use std::time::Duration;

/// Time without a failure after which a collector counts as recovered. One that fails in every
/// other run is then logged only once.
const RECOVERY_TIME: Duration = Duration::from_mins(1);

/// Why a collector failed in a round.
pub(super) enum Failure {
    Error(CollectError),
    Panic,
    TimedOut,
    /// A run that timed out has still not returned after this time.
    Blocked(Duration),
    BackingOff,
    Skipped(NotRun),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Error(error) => write!(f, "{error}"),
            Failure::Panic => f.write_str(
                "collector panicked; please report this bug and include the daemon's log",
            ),
            Failure::TimedOut => write!(f, "timed out after {} ms", COLLECTOR_TIMEOUT.as_millis()),
            Failure::Blocked(time) => write!(
                f,
                "timed out and still blocked after {} s; will retry once it returns",
                time.as_secs()
            ),
            Failure::BackingOff => f.write_str("backing off after a timeout"),
            Failure::Skipped(NotRun::DeadlineExceeded) => {
                f.write_str("skipped: earlier collectors used up the round's time limit")
            }
            Failure::Skipped(NotRun::TooManyStuck) => {
                write!(
                    f,
                    "skipped: {HUNG_COLLECTORS_MAX} other collectors are hung"
                )
            }
            Failure::Skipped(NotRun::SpawnFailed(error)) => {
                write!(f, "skipped: cannot spawn a thread: {error}")
            }
        }
    }
}

/// Logs when a collector starts failing, hangs or recovers.
#[derive(Default)]
pub(super) struct FailureLog {
    has_logged_error: bool,
    has_logged_hang: bool,
    last_failure: Option<Instant>,
}

impl FailureLog {
    /// Takes the collector's state at the end of a round.
    pub(super) fn update(&mut self, now: Instant, collector: &str, failure: Option<&Failure>) {
        match self.change(now, failure) {
            Some(Change::Failing(error)) => {
                tracing::warn!(collector, %error, "collector is failing");
            }
            Some(Change::Hung(time)) => {
                tracing::warn!(collector, seconds = time.as_secs(), "collector is hung");
            }
            Some(Change::Recovered) => tracing::info!(collector, "collector has recovered"),
            None => {}
        }
    }

    fn change<'a>(&mut self, now: Instant, failure: Option<&'a Failure>) -> Option<Change<'a>> {
        let Some(failure) = failure else {
            self.last_failure
                .take_if(|at| now.since(*at) >= RECOVERY_TIME)?;
            let was_logged = self.has_logged_error || self.has_logged_hang;
            *self = FailureLog::default();
            return was_logged.then_some(Change::Recovered);
        };

        self.last_failure = Some(now);
        match failure {
            Failure::Error(_) | Failure::Panic if !self.has_logged_error => {
                self.has_logged_error = true;
                Some(Change::Failing(failure))
            }
            Failure::Blocked(time) if *time > LATE_SAMPLES_MAX && !self.has_logged_hang => {
                self.has_logged_hang = true;
                Some(Change::Hung(*time))
            }
            // Short delays are normal on a saturated host, and a skipped collector is not at fault.
            _ => None,
        }
    }
}

enum Change<'a> {
    Failing(&'a Failure),
    Hung(Duration),
    Recovered,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_state_are_logged() {
        let blocked = |seconds| Some(Failure::Blocked(Duration::from_secs(seconds)));
        let mut log = FailureLog::default();
        for (second, failure, expected) in [
            (0, Some(Failure::TimedOut), ""),
            (100, None, ""),
            (101, Some(Failure::Panic), "failing"),
            (102, None, ""),
            (103, Some(Failure::Panic), ""),
            (104, blocked(1), ""),
            (114, blocked(11), "hung"),
            (115, blocked(12), ""),
            (174, None, ""),
            (175, None, "recovered"),
            (176, None, ""),
            (177, Some(Failure::Panic), "failing"),
        ] {
            let now = Instant::from_millis(second * 1000);
            let logged = match log.change(now, failure.as_ref()) {
                Some(Change::Failing(_)) => "failing",
                Some(Change::Hung(_)) => "hung",
                Some(Change::Recovered) => "recovered",
                None => "",
            };
            assert_eq!(logged, expected, "at {second} s");
        }
    }
}
