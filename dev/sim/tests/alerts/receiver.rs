//! The service that notifications are sent to.

use peermon_alert::{Notification, SEND_TIMEOUT, SendOutcome};
use std::time::Duration;

/// The name of the one receiver in the settings.
pub(crate) const RECEIVER: &str = "hook";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Receiver {
    /// Whether it answers every request with an error.
    pub(crate) is_down: bool,
    /// The time between taking a message and answering.
    pub(crate) delay: Duration,
    /// The size above which it refuses a body.
    pub(crate) body_bytes_max: Option<usize>,
    /// A node whose alerts it cannot process, and its answer to a message that has one.
    pub(crate) chokes_on: Option<(&'static str, Outcome)>,
}

/// What became of an attempt to send a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Accepted,
    /// The receiver took the message, but the sender gave up before the answer.
    Unconfirmed,
    TooLarge,
    /// The receiver answered that the content is invalid.
    Refused,
    /// The receiver answered with an error.
    Failed,
    /// The connection was refused.
    NoRoute,
    /// A partition dropped the packets.
    Dropped,
}

impl Receiver {
    /// Returns whether it accepts a small message in time.
    pub(crate) fn is_working(&self) -> bool {
        !self.is_down && self.delay < SEND_TIMEOUT
    }

    pub(crate) fn answer(&self, notification: &Notification) -> Outcome {
        let is_too_large = |bytes_max| body_bytes(notification) > bytes_max;
        let has_node =
            |(node, _): &(&str, _)| notification.alerts.iter().any(|n| n.alert.node == *node);
        if self.is_down {
            Outcome::Failed
        } else if let Some((_, outcome)) = self.chokes_on.filter(has_node) {
            outcome
        } else if self.body_bytes_max.is_some_and(is_too_large) {
            Outcome::TooLarge
        } else if self.delay >= SEND_TIMEOUT {
            Outcome::Unconfirmed
        } else {
            Outcome::Accepted
        }
    }

    /// Returns how long the sender waits for this outcome.
    pub(crate) fn time_until(&self, outcome: Outcome) -> Duration {
        match outcome {
            Outcome::Accepted => self.delay,
            Outcome::Unconfirmed | Outcome::Dropped => SEND_TIMEOUT,
            Outcome::TooLarge | Outcome::Refused | Outcome::Failed | Outcome::NoRoute => {
                Duration::ZERO
            }
        }
    }
}

impl Outcome {
    /// Returns what the sender learns.
    pub(crate) fn as_seen(self) -> SendOutcome {
        match self {
            Outcome::Accepted => SendOutcome::Accepted,
            Outcome::Unconfirmed => SendOutcome::Unconfirmed,
            Outcome::TooLarge => SendOutcome::TooLarge,
            Outcome::Refused => SendOutcome::Refused,
            Outcome::Failed => SendOutcome::Failed,
            Outcome::NoRoute | Outcome::Dropped => SendOutcome::Unreachable,
        }
    }

    pub(crate) fn has_arrived(self) -> bool {
        matches!(self, Outcome::Accepted | Outcome::Unconfirmed)
    }
}

/// Returns the size of the alerts as JSON, which stands for that of the webhook's payload.
fn body_bytes(notification: &Notification) -> usize {
    let alerts = notification.alerts.iter().map(|notified| &notified.alert);
    let body = serde_json::to_vec(&Vec::from_iter(alerts));
    body.expect("alerts are serialisable").len()
}
