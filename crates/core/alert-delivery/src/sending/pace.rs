//! Limits the rate, concurrency and size of this node's messages to one receiver.

use crate::attempt::SendOutcome;
use crate::view::View;
use peermon_model::Instant;
use std::ops::Range;
use std::time::Duration;

/// The maximum number of concurrent messages to one receiver.
const MESSAGES_MAX: usize = 16;
/// The maximum size of one message's alerts as JSON. A webhook's body then stays below the 1 MiB that common proxies
/// accept.
const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// How long a reduced message size applies after the receiver has rejected a message as too large.
const LIMIT_MEMORY: Duration = Duration::from_mins(10);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// The time between probes of a receiver.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// How long a node in a minority may send messages after a successful probe of the receiver. See [`PathCheck`].
const PROBE_VALIDITY: Duration = Duration::from_secs(8);
/// How long a node in a minority may send messages after the receiver answered a probe with an error. The error may
/// come from the same outage as the partition. The time is short, so that the outage is unlikely to end between the
/// probe and the message, which would let a false alert through.
const ERROR_VALIDITY: Duration = Duration::from_millis(1_500);
/// How long a node keeps probing the receiver after finding itself in a minority, even if it has nothing to send.
const PROBING: Duration = Duration::from_mins(1);
/// The time allowed for gossip to find the other nodes after a partition ends. [`PathCheck::handle_probe`] adds the
/// interval between gossip's attempts to reconnect, which starts at [`RECONNECT_MIN`] and doubles with each minute of
/// the outage, up to [`RECONNECT_MAX`].
const REJOIN: Duration = Duration::from_secs(10);
const RECONNECT_MIN: Duration = Duration::from_secs(2);
const RECONNECT_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(crate) struct Pace {
    failures: u32,
    retry_at: Instant,
    /// How far the concurrency limit is below [`MESSAGES_MAX`]. As in TCP, the limit halves when the receiver is
    /// overloaded, and grows by one with each success.
    restraint: usize,
    /// If the receiver has rejected a message as too large: the size limit that replaces [`MESSAGE_BYTES_MAX`], and the
    /// time of that rejection.
    bytes_max: Option<(usize, Instant)>,
}

impl Pace {
    pub(crate) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Returns how many messages may start in addition to the `in_progress` ones, and how many of those may be retries.
    /// While the receiver is failing, only one retry runs at a time, which is enough to notice its recovery.
    pub(crate) fn openings(&self, now: Instant, in_progress: usize) -> (usize, usize) {
        let messages = (MESSAGES_MAX - self.restraint).saturating_sub(in_progress);
        match self.failures {
            _ if now < self.retry_at => (0, 0),
            0 => (messages, messages),
            _ => (
                messages.min(2_usize.saturating_sub(in_progress)),
                usize::from(in_progress == 0),
            ),
        }
    }

    pub(crate) fn bytes_max(&self, now: Instant) -> usize {
        let learnt = self
            .bytes_max
            .filter(|(_, time)| now - *time < LIMIT_MEMORY);
        learnt.map_or(MESSAGE_BYTES_MAX, |(bytes, _)| bytes)
    }

    /// Resets the count of failures, because no message is due. `retry_at` is kept, so that any wait that the receiver
    /// asked for still applies.
    pub(crate) fn handle_idle(&mut self) {
        self.failures = 0;
    }

    /// Adapts the limits to the outcome of a message. `bytes` is the message's size, or `None` if it cannot be split.
    pub(crate) fn handle_outcome(
        &mut self,
        now: Instant,
        outcome: SendOutcome,
        bytes: Option<usize>,
    ) {
        match outcome {
            SendOutcome::Accepted => self.restraint = self.restraint.saturating_sub(1),
            SendOutcome::TryLater(_) => self.restraint += (MESSAGES_MAX - self.restraint) / 2,
            _ => {}
        }

        match outcome {
            SendOutcome::Accepted | SendOutcome::Refused => self.failures = 0,
            SendOutcome::TooLarge => {
                self.failures = 0;
                if let Some(bytes) = bytes {
                    let smaller = if bytes > 32 << 10 {
                        bytes / 4
                    } else {
                        bytes / 2
                    };
                    self.bytes_max = Some((smaller.min(self.bytes_max(now)), now));
                }
            }
            SendOutcome::TryLater(Some(wait)) => {
                self.failures = self.failures.max(1);
                self.retry_at = self.retry_at.max(now + wait);
            }
            // If a backoff is already running, this message was in transit together with the one that started the
            // backoff. Count both as one failure, and do not extend the wait.
            _ if now < self.retry_at => self.failures = self.failures.max(1),
            _ => {
                let backoff = Duration::from_secs(2_u64.saturating_pow(self.failures));
                self.retry_at = now + backoff.min(BACKOFF_MAX);
                self.failures += 1;
            }
        }
    }
}

/// Keeps a node in a minority from sending false alerts just as a partition ends.
///
/// Example: an unplugged node sees all its peers as down. Once plugged in, it can reach the receiver before gossip
/// finds the peers. The node therefore sends such alerts only while probes reach the receiver, and after a failed probe
/// it first waits for gossip to reconnect.
#[derive(Debug, Default)]
pub(crate) struct PathCheck {
    is_probing: bool,
    next_probe: Instant,
    /// The period in which the path to the receiver counts as open, so that this node may send although it is in a
    /// minority. Each probe that reaches the receiver sets a new end.
    open: Range<Instant>,
    unreachable_since: Option<Instant>,
    /// Whether the last probe was answered with an error.
    has_error: bool,
    /// The number of members that were up when a message failed, if this node was then cut off but not in a minority.
    /// Example: an unplugged workstation takes the other workstations to be switched off, and not lost.
    cut_off_among: Option<usize>,
}

impl PathCheck {
    /// Returns whether this node may send alerts for which the other side of a partition could have newer data.
    pub(crate) fn is_open(&self, view: &View<'_>) -> bool {
        !self.applies(view) || self.open.contains(&view.now())
    }

    /// Returns whether other nodes may be running out of this node's sight.
    fn applies(&self, view: &View<'_>) -> bool {
        if view.is_minority() {
            return true;
        }
        let has_waited = self.unreachable_since.is_none() && view.now() >= self.open.start;
        !has_waited
            && self
                .cut_off_among
                .is_some_and(|count| members_up(view) <= count)
    }

    /// Notes that the receiver did not answer a message, which matters only if this node may have lost its network.
    pub(crate) fn handle_unanswered_message(&mut self, view: &View<'_>) {
        if view.is_minority() {
            self.handle_unreachable(view.now());
        } else if view.is_cut_off {
            tracing::debug!(
                "this node is cut off; messages that others may have sent wait until it has rejoined"
            );
            self.cut_off_among = Some(members_up(view));
            self.handle_unreachable(view.now());
        }
    }

    /// Returns whether to start a probe. `is_needed` says whether a message depends on the probe.
    pub(crate) fn poll_probe(&mut self, view: &View<'_>, is_needed: impl FnOnce() -> bool) -> bool {
        let now = view.now();
        if !self.applies(view) {
            *self = PathCheck {
                is_probing: self.is_probing,
                ..PathCheck::default()
            };
            return false;
        }
        let is_recent = view
            .minority_since
            .is_some_and(|since| now - since < PROBING);
        let is_due = !self.is_probing
            && now >= self.next_probe
            && (is_recent || self.unreachable_since.is_some() || is_needed());
        if is_due {
            self.is_probing = true;
            self.next_probe = now + PROBE_INTERVAL;
        }
        is_due
    }

    pub(crate) fn handle_probe(&mut self, now: Instant, outcome: SendOutcome) {
        self.is_probing = false;
        if outcome == SendOutcome::Unreachable {
            return self.handle_unreachable(now);
        }

        // An error response still allows sending, because some receivers reject all probes but accept messages. If the
        // errors stop, however, the receiver was really down, perhaps in the outage that caused the partition. In that
        // case, or if the receiver was unreachable until now, delay sending until gossip has had time to reconnect.
        let had_error = std::mem::replace(&mut self.has_error, outcome != SendOutcome::Accepted);
        let outage = self.unreachable_since.take().map(|since| now - since);
        if outage.is_some() || (had_error && !self.has_error) {
            let minutes = outage.unwrap_or_default().as_secs() / 60;
            let reconnect = RECONNECT_MIN.saturating_mul(2_u32.saturating_pow(minutes as u32));
            self.open.start = self
                .open
                .start
                .max(now + REJOIN + reconnect.min(RECONNECT_MAX));
        }
        self.open.end = now
            + if self.has_error {
                ERROR_VALIDITY
            } else {
                PROBE_VALIDITY
            };
    }

    /// Notes that the receiver did not answer a probe or a message. This ends the period (`open`) in which this node
    /// may send despite being in a minority.
    fn handle_unreachable(&mut self, now: Instant) {
        self.open.end = now;
        self.unreachable_since.get_or_insert(now);
    }
}

fn members_up(view: &View<'_>) -> usize {
    let nodes = view.snapshot.table.nodes.iter();
    nodes.filter(|node| node.state.is_live()).count()
}

#[cfg(test)]
mod tests;
