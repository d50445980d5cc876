//! One attempt to send a message to a receiver.

use std::time::Duration;

/// The time limit for one attempt to deliver a message.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Identifies one attempt of a running daemon to send a message.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct AttemptId(pub(crate) u64);

/// What became of a message or a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The receiver accepted the request.
    Accepted,
    /// The request was sent and may have arrived, but the receiver did not answer.
    Unconfirmed,
    /// No connection to the receiver could be made.
    Unreachable,
    /// The receiver cannot accept requests now, and may have said how long to wait.
    TryLater(Option<Duration>),
    /// The receiver had an error, which the content may or may not have caused.
    Failed,
    /// The receiver does not take a message of this size.
    TooLarge,
    /// The receiver does not take a message with this content.
    Refused,
}
