//! The state of the connection to the daemon, and how often it is polled.

use peermon_model::Instant;
use std::time::Duration;

/// The refresh intervals that `+` and `-` step through, in seconds. Polling faster than the
/// shortest would return no new values.
pub const REFRESH_INTERVALS: [f64; 8] = [0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0];
/// Time after which a pending request is reported as unanswered. A healthy daemon responds within
/// milliseconds.
pub(crate) const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);

/// The progress of the requests for the cluster table.
#[derive(Debug)]
pub(crate) struct Connection {
    endpoint: String,
    /// An index into [`REFRESH_INTERVALS`].
    refresh: usize,
    paused: bool,
    /// Time of the last response, or of startup if there was none.
    last_response: Instant,
    /// Start time of the request in flight.
    pending_since: Option<Instant>,
    /// Error message of the last request and the time of the retry.
    failed: Option<(String, Instant)>,
}

/// The seconds for which the daemon has been unavailable and, if a request failed, the error and
/// the seconds until the retry.
pub(crate) type Outage<'a> = (f64, Option<(&'a str, f64)>);

impl Connection {
    /// `refresh` is in seconds, and is rounded up to one of [`REFRESH_INTERVALS`].
    pub(crate) fn new(endpoint: String, refresh: f64, now: Instant) -> Connection {
        let refresh = REFRESH_INTERVALS.iter().position(|r| *r >= refresh);
        Connection {
            endpoint,
            refresh: refresh.unwrap_or(REFRESH_INTERVALS.len() - 1),
            paused: false,
            last_response: now,
            pending_since: None,
            failed: None,
        }
    }

    /// Returns the description of the daemon's endpoint.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_secs_f64(REFRESH_INTERVALS[self.refresh])
    }

    /// Moves by `delta` places in [`REFRESH_INTERVALS`].
    pub(crate) fn step_interval(&mut self, delta: isize) {
        let refresh = self.refresh.saturating_add_signed(delta);
        self.refresh = refresh.min(REFRESH_INTERVALS.len() - 1);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    pub(crate) fn toggle_pause(&mut self) {
        self.paused = !self.paused;
    }

    pub(crate) fn handle_request(&mut self, now: Instant) {
        self.pending_since = Some(now);
    }

    pub(crate) fn handle_response(&mut self, now: Instant) {
        self.last_response = now;
        self.pending_since = None;
        self.failed = None;
    }

    pub(crate) fn handle_failure(&mut self, error: String, retry_at: Instant) {
        self.pending_since = None;
        self.failed = Some((error, retry_at));
    }

    /// Returns `None` if the daemon is responding.
    pub(crate) fn outage(&self, now: Instant) -> Option<Outage<'_>> {
        match (&self.failed, self.pending_since) {
            (Some((error, retry_at)), _) => {
                let since = (now - self.last_response).as_secs_f64();
                Some((since, Some((error, retry_at.since(now).as_secs_f64()))))
            }
            (None, Some(sent_at)) if now - sent_at >= UNRESPONSIVE_AFTER => {
                Some(((now - sent_at).as_secs_f64(), None))
            }
            _ => None,
        }
    }
}
