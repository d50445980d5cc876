//! The failure detector's state for one peer: its last packet and its unanswered pings.

use crate::config::consts;
use peermon_model::Instant;

#[derive(Debug)]
pub(crate) struct Liveness {
    ping_at: Instant,
    last_heard: Instant,
    opened: Instant,
    ever_heard: bool,
    pings: u8,
    silent_waves: u8,
}

impl Liveness {
    pub(super) fn new(now: Instant) -> Self {
        Liveness {
            ping_at: Instant::NEVER,
            last_heard: now,
            opened: now,
            ever_heard: false,
            pings: 0,
            silent_waves: 0,
        }
    }

    pub(crate) fn ping_at(&self) -> Instant {
        self.ping_at
    }

    pub(crate) fn last_heard(&self) -> Instant {
        self.last_heard
    }

    pub(crate) fn opened(&self) -> Instant {
        self.opened
    }

    pub(crate) fn ever_heard(&self) -> bool {
        self.ever_heard
    }

    pub(super) fn on_packet_received(&mut self, now: Instant) {
        self.last_heard = now;
        self.ever_heard = true;
        self.silent_waves = 0;
        self.stop_pings();
    }

    /// Starts a series of pings, unless one is running.
    pub(crate) fn start_pings(&mut self, now: Instant) {
        if self.ping_at == Instant::NEVER {
            self.ping_at = now;
        }
    }

    pub(crate) fn stop_pings(&mut self) {
        self.pings = 0;
        self.ping_at = Instant::NEVER;
    }

    /// Returns the number of the next ping, or ends the series after `max` pings.
    pub(crate) fn next_ping(&mut self, now: Instant, max: u8) -> Option<u8> {
        if self.pings >= max {
            self.stop_pings();
            return None;
        }
        self.pings += 1;
        self.ping_at = now + consts::PING_INTERVAL;
        Some(self.pings)
    }

    /// Counts a wave without a response, and returns the number in a row.
    pub(crate) fn count_silent_wave(&mut self) -> u8 {
        self.silent_waves = (self.silent_waves + 1).min(3);
        self.silent_waves
    }

    pub(crate) fn on_refuted(&mut self) {
        self.silent_waves = 0;
    }
}
