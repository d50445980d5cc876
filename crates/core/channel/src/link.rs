//! The subscriber's end of the stream from one source.

use crate::LEASE;
use crate::Sent;
use crate::frame::{Decoder, Frame, Status};
use peermon_model::{Backoff, Instant, Point};
use peermon_promql::Partial;
use std::collections::VecDeque;
use std::time::Duration;

/// A third of the lease, so that one lost renewal does no harm.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(LEASE.as_secs() / 3);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), BACKOFF_MAX);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// A stream that exceeded a limit is expensive to open, and likely to exceed it again.
const REFUSAL_BACKOFF: Backoff = Backoff::new(Duration::from_mins(1), BACKOFF_MAX);

/// Keeps a stream from one source open.
#[derive(Debug)]
pub struct Link {
    state: State,
    is_live: bool,
    backoff: Backoff,
    /// The last time at which the stream was known to work.
    heard: Instant,
    /// Whether a failure has been reported and the stream has not resumed.
    is_interrupted: bool,
    events: VecDeque<LinkEvent>,
}

#[derive(Debug)]
enum State {
    Waiting {
        until: Instant,
    },
    Open {
        decoder: Decoder,
        /// The memory of the latest partial results, which the caller keeps.
        partials_bytes: usize,
        sent_bytes: usize,
        renew_at: Instant,
        expires: Instant,
    },
    Closing,
}

/// What the caller must do for a [`Link`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Open a stream with a new lease.
    Open,
    /// Renew the lease.
    Renew,
    /// Drop the stream and any pending renewal.
    Close,
}

/// The output of a [`Link`].
#[derive(Clone, PartialEq, Debug)]
pub enum LinkEvent {
    /// Samples arrived.
    Points(Vec<Point>),
    /// New partial results arrived, for a [`Combination`](crate::Combination).
    Partials(Vec<Partial>),
    /// Their sent series have changed.
    Sent(Vec<Sent>),
    /// The stream opened, or the source's state changed.
    Status(Status),
    /// The stream failed for this reason. It is not repeated for each attempt.
    Interrupted(String),
    /// The stream works again after a gap of this length.
    Resumed(Duration),
}

impl Link {
    /// Creates a link that opens at once.
    pub fn new(now: Instant) -> Link {
        Link {
            state: State::Waiting { until: now },
            is_live: true,
            backoff: BACKOFF,
            heard: now,
            is_interrupted: false,
            events: VecDeque::new(),
        }
    }

    /// Records whether membership considers the source alive. A dead source is not dialled.
    pub fn handle_liveness(&mut self, now: Instant, is_live: bool) {
        match (std::mem::replace(&mut self.is_live, is_live), is_live) {
            (true, false) => self.handle_failure("the node is down, stopped or off"),
            (false, true) => {
                self.backoff = BACKOFF;
                if let State::Waiting { until } = &mut self.state {
                    *until = now;
                }
            }
            _ => {}
        }
    }

    /// Handles a frame of the current stream.
    pub fn handle_frame(&mut self, now: Instant, mut frame: Frame) {
        let State::Open {
            decoder,
            partials_bytes,
            sent_bytes,
            ..
        } = &mut self.state
        else {
            return;
        };
        let status = frame.status;
        let sent = frame.sent.take();
        if let Some(sent) = &sent {
            *sent_bytes = sent.iter().map(Sent::memory_bytes).sum();
        }
        let partials = frame.partials.take();
        if let Some(partials) = &partials {
            let series_bytes: usize = partials.iter().map(Partial::memory_bytes).sum();
            *partials_bytes = size_of_val(partials.as_slice()) + series_bytes;
        }
        let points = match decoder.decode(frame) {
            Ok(points) => points,
            Err(reason) => return self.handle_failure(reason),
        };

        if std::mem::take(&mut self.is_interrupted) {
            self.events.push_back(LinkEvent::Resumed(now - self.heard));
        }
        self.heard = now;
        self.events.extend(status.map(LinkEvent::Status));
        self.events.extend(sent.map(LinkEvent::Sent));
        self.events.extend(partials.map(LinkEvent::Partials));
        self.events.push_back(LinkEvent::Points(points));
    }

    /// Handles the response to a renewal. A source that has restarted does not know the lease.
    pub fn handle_renewal(&mut self, now: Instant, is_known: bool) {
        if !is_known {
            self.handle_failure("it no longer has the subscription");
        } else if let State::Open { expires, .. } = &mut self.state {
            *expires = now + LEASE;
            self.backoff = BACKOFF;
            if !self.is_interrupted {
                self.heard = now;
            }
        }
    }

    /// Handles the end of the stream, or a failure to open it.
    pub fn handle_failure(&mut self, reason: &str) {
        self.state = State::Closing;
        if !std::mem::replace(&mut self.is_interrupted, true) {
            self.events.push_back(LinkEvent::Interrupted(reason.into()));
        }
    }

    /// Like [`Link::handle_failure`], for a limit at either end. The next attempt is a minute later.
    pub fn handle_refusal(&mut self, reason: &str) {
        self.backoff = REFUSAL_BACKOFF;
        self.handle_failure(reason);
    }

    /// Estimates the memory of the series and partial results that the source has sent, in bytes.
    pub fn memory_bytes(&self) -> usize {
        match &self.state {
            State::Open {
                decoder,
                partials_bytes,
                sent_bytes,
                ..
            } => decoder.memory_bytes() + partials_bytes + sent_bytes,
            State::Waiting { .. } | State::Closing => 0,
        }
    }

    /// Returns the next action. Call it after every input and at [`Link::deadline`].
    pub fn poll_action(&mut self, now: Instant) -> Option<Action> {
        if now < self.deadline() {
            return None;
        }
        if matches!(self.state, State::Open { expires, .. } if now >= expires) {
            self.handle_failure("the lease could not be renewed");
        }

        Some(match &mut self.state {
            State::Waiting { .. } => {
                self.state = State::Open {
                    decoder: Decoder::default(),
                    partials_bytes: 0,
                    sent_bytes: 0,
                    renew_at: now + RENEWAL_INTERVAL,
                    expires: now + LEASE,
                };
                Action::Open
            }
            State::Open { renew_at, .. } => {
                *renew_at = now + RENEWAL_INTERVAL;
                Action::Renew
            }
            State::Closing => {
                self.state = State::Waiting {
                    until: now + self.backoff.next_delay(),
                };
                Action::Close
            }
        })
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Returns the time of the next action.
    pub fn deadline(&self) -> Instant {
        match self.state {
            State::Waiting { until } if self.is_live => until,
            State::Waiting { .. } => Instant::NEVER,
            State::Open {
                renew_at, expires, ..
            } => renew_at.min(expires),
            State::Closing => Instant::ZERO,
        }
    }
}
