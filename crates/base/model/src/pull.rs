//! When to fetch a member's data, in copying by digest and pull.
//!
//! A member advertises a digest of its data, and whoever wants the data fetches it when the digest
//! changes. Cluster settings, services and alerts are copied in this way.

use crate::{Backoff, Instant};
use std::time::Duration;

/// Concurrent requests for one kind of data, which bounds the connections that are opened at once.
pub const PULLS_MAX: usize = 64;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The state of the copy from one member, whose digests have the type `D`.
#[derive(Clone, Debug)]
pub struct Pull<D> {
    copied: Option<D>,
    requested: Option<D>,
    failing_since: Option<Instant>,
    retry_at: Instant,
    backoff: Backoff,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The copy is at least as new as the digest for which it was requested.
    Complete,
    /// More pages remain.
    Partial,
    /// There was no valid response.
    Failed,
}

impl<D: PartialEq> Pull<D> {
    /// Returns the digest for which the last complete pull was started.
    pub fn copied(&self) -> Option<&D> {
        self.copied.as_ref()
    }

    /// Returns whether a request is in progress.
    pub fn is_pulling(&self) -> bool {
        self.requested.is_some()
    }

    /// Returns since when all requests have failed.
    pub fn failing_since(&self) -> Option<Instant> {
        self.failing_since
    }

    /// Returns whether no request is in progress, and the wait after a failure is over.
    pub fn may_start(&self, now: Instant) -> bool {
        !self.is_pulling() && now >= self.retry_at
    }

    /// Returns whether to start a request while the member advertises `digest`.
    pub fn is_due(&self, now: Instant, digest: &D) -> bool {
        self.may_start(now) && (self.failing_since.is_some() || self.copied() != Some(digest))
    }

    /// Notes the start of a request.
    pub fn start(&mut self, digest: D) {
        self.requested = Some(digest);
    }

    /// Notes the end of the request.
    pub fn finish(&mut self, now: Instant, progress: Progress) {
        let requested = self.requested.take();
        if progress == Progress::Failed {
            self.failing_since.get_or_insert(now);
            self.retry_at = now + self.backoff.next_delay();
        } else {
            *self = Pull {
                copied: requested.filter(|_| progress == Progress::Complete),
                ..Pull::default()
            };
        }
    }
}

impl<D> Default for Pull<D> {
    fn default() -> Self {
        Pull {
            copied: None,
            requested: None,
            failing_since: None,
            retry_at: Instant::ZERO,
            backoff: RETRY,
        }
    }
}
