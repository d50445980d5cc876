//! Finds the alert that a receiver fails on, so that the others of its group still arrive.
//!
//! No status tells a receiver that is down from one that cannot handle one alert: a proxy answers 502 in both cases. So a
//! message that keeps failing is divided, whatever the failure. That costs a receiver that is down nothing, because
//! [`Pace`](super::pace::Pace) allows it one retry at a time, of any size. Once it accepts a part, the rest is tried as one
//! message again.

use super::leases::ALERTS_PER_MESSAGE_MAX;
use crate::attempt::SendOutcome;
use std::time::Duration;

/// The first wait before retrying an alert that fails alone. Each further failure doubles it.
const RETRY: Duration = Duration::from_secs(15);
/// The longest such wait after a refusal.
const REFUSED_RETRY_MAX: Duration = Duration::from_mins(5);
/// The longest after any other failure. It is short, because the receiver may merely be down.
const FAILED_RETRY_MAX: Duration = Duration::from_mins(1);
/// The number of refusals after which an episode that has ended is dropped.
const REFUSALS_MAX: u32 = 5;
/// For how many failures of an alert it counts that the receiver has accepted another message. After more, it may be down.
const FAILURES_AFTER_SUCCESS: u32 = 3;
/// The number of other failures after which an alert is tried without its annotations.
const FAILURES_IN_FULL: u32 = 3;

/// What the failures of its messages have shown about one alert.
#[derive(Clone, Debug, Default)]
pub(super) struct Search {
    /// The most alerts in a message with this one, if a larger message has failed.
    part: Option<usize>,
    /// Whether the next attempt ignores `part`, because the receiver may have been down until now.
    tries_whole: bool,
    /// Whether a message of the present size has already failed.
    has_failed: bool,
    /// The last failure, and how many messages the receiver had accepted by then.
    last: Option<(SendOutcome, u64)>,
    /// For how many more failures the receiver is known to accept others.
    works_for: u32,
    /// How often the alert has failed alone, once it was known that the receiver accepts others.
    failures_alone: u32,
    /// How often it was refused alone, and how many messages the receiver had accepted at the first refusal.
    refusals: Option<(u32, u64)>,
    is_shortened: bool,
}

/// What follows from a failure for one alert of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It is tried again as soon as the receiver may be.
    Retry,
    /// It is the cause, so it waits for this long, and the others need not.
    Wait(Duration),
    /// The receiver refuses it for good, although it accepts others.
    GiveUp(Duration),
}

impl Search {
    /// Returns the most alerts that a message with this one may have.
    pub(super) fn batch_max(&self) -> usize {
        let part = self.part.filter(|_| !self.tries_whole);
        part.unwrap_or(ALERTS_PER_MESSAGE_MAX)
    }

    /// Returns whether the alert is sent without annotations and evidence, because the full alert keeps failing.
    pub(super) fn is_shortened(&self) -> bool {
        self.is_shortened
    }

    /// Returns whether the alert was in a message that had to be divided.
    pub(super) fn is_suspect(&self) -> bool {
        self.part.is_some()
    }

    /// Returns whether the receiver certainly fails on this alert.
    pub(super) fn is_refused(&self) -> bool {
        self.refusals.is_some() || self.failures_alone > 1
    }

    /// Returns the search for the alert's next message. A receiver that fails on an alert will also fail on its end.
    pub(super) fn inherited(&self) -> Search {
        Search {
            part: self.is_cause().then_some(1),
            ..Search::default()
        }
    }

    /// Returns the size of the parts if the next message, of `alerts` alerts, hangs like the last one.
    pub(super) fn part_after_hang(&self, alerts: usize) -> Option<usize> {
        let (outcome, _) = self.last.filter(|_| !self.tries_whole)?;
        (outcome == SendOutcome::Unconfirmed).then(|| divide(alerts, outcome))
    }

    /// Continues another sender's search, which has come to parts of `size` alerts.
    pub(super) fn limit(&mut self, size: usize) {
        self.part = Some(size.clamp(1, self.part.unwrap_or(ALERTS_PER_MESSAGE_MAX)));
    }

    /// Notes that the receiver accepts messages again, after what may have been an outage.
    pub(super) fn handle_recovery(&mut self) {
        self.tries_whole = self.part.is_some() && !self.is_cause();
    }

    /// Notes the `outcome` of a failed message with `alerts` alerts, of which `changes` were due. The others are the first to
    /// be left out. The receiver has `accepted` that many messages so far.
    pub(super) fn handle_failure(
        &mut self,
        outcome: SendOutcome,
        (changes, alerts): (usize, usize),
        accepted: u64,
    ) -> Next {
        if matches!(outcome, SendOutcome::Unreachable | SendOutcome::Accepted) {
            return Next::Retry;
        }
        let before = self.last.replace((outcome, accepted));
        let was_whole = std::mem::take(&mut self.tries_whole);
        self.works_for = match before {
            Some((_, count)) if count < accepted => FAILURES_AFTER_SUCCESS,
            _ => self.works_for.saturating_sub(1),
        };

        match outcome {
            // `Pace` lowers the size limit.
            SendOutcome::TooLarge if alerts > 1 => {}
            _ if alerts > 1 && was_whole => {}
            _ if alerts > 1 => self.narrow(outcome, changes),
            SendOutcome::TooLarge | SendOutcome::Refused if !self.is_shortened => {
                self.is_shortened = true;
            }
            SendOutcome::TooLarge | SendOutcome::Refused => return self.handle_refusal(accepted),
            _ if self.works_for > 0 || self.is_cause() => return self.handle_lone_failure(outcome),
            _ => {}
        }
        Next::Retry
    }

    fn is_cause(&self) -> bool {
        self.refusals.is_some() || self.failures_alone > 0
    }

    /// Divides a message at its second failure, because most failures are brief. A part is divided at once, unless the
    /// receiver may be limiting the rate, which more messages would make worse.
    fn narrow(&mut self, outcome: SendOutcome, alerts: usize) {
        let is_conclusive = match outcome {
            SendOutcome::Refused => true,
            SendOutcome::TryLater(_) => self.has_failed,
            _ => self.has_failed || self.part.is_some(),
        };
        self.has_failed = !is_conclusive;
        if is_conclusive {
            self.limit(divide(alerts, outcome));
        }
    }

    fn handle_refusal(&mut self, accepted: u64) -> Next {
        let (count, accepted_before) = self.refusals.get_or_insert((0, accepted));
        let wait = backoff(*count).min(REFUSED_RETRY_MAX);
        *count += 1;
        self.part = Some(1);
        if *count >= REFUSALS_MAX && accepted > *accepted_before {
            Next::GiveUp(wait)
        } else {
            Next::Wait(wait)
        }
    }

    fn handle_lone_failure(&mut self, outcome: SendOutcome) -> Next {
        let wait = backoff(self.failures_alone).min(FAILED_RETRY_MAX);
        self.failures_alone += 1;
        self.is_shortened |= self.failures_alone >= FAILURES_IN_FULL;
        self.part = Some(1);
        match outcome {
            SendOutcome::TryLater(Some(asked)) => Next::Wait(wait.max(asked)),
            _ => Next::Wait(wait),
        }
    }
}

/// Returns the size of the parts of a message. Each attempt that hangs takes long, so such a message has more parts.
fn divide(alerts: usize, outcome: SendOutcome) -> usize {
    alerts.div_ceil(if outcome == SendOutcome::Unconfirmed {
        4
    } else {
        2
    })
}

fn backoff(failures: u32) -> Duration {
    RETRY.saturating_mul(2_u32.saturating_pow(failures))
}
