//! The gossip state machine, which routes inputs and timers to the protocol components and their
//! results to each other.

mod commands;
mod idle;
mod membership;
mod receive;
#[cfg(test)]
mod tests;
mod timers;
mod view;

use crate::config::Config;
use crate::context::Context;
use crate::ids::LinkId;
use crate::keys::{Keys, secret};
use crate::link::Link;
use crate::outbox::{Event, SendError, Transmit};
use crate::protocol::anti_entropy::{self, AntiEntropy};
use crate::protocol::claims::Claims;
use crate::protocol::detector::Detector;
use crate::protocol::join::Joiner;
use crate::protocol::packets::PacketBuilder;
use crate::protocol::probes::Probes;
use crate::protocol::publisher::{Deadbands, Publisher};
use crate::protocol::records::Records;
use crate::protocol::trees::Trees;
use crate::rng::Rng;
use crate::time::{ClusterTime, Version};
use crate::wire::rows::Row;
use peermon_model::{Instant, Record};
use peermon_trust::{CookieKey, Keyring, NodeKey};
use std::net::SocketAddr;
use std::time::Duration;

pub use view::{ClockInfo, LinkInfo, LinkRole, MemberRef, TableStamp};

/// The gossip state machine of one node.
///
/// The engine does no I/O and never blocks. The `now` passed to its methods must be monotonic.
/// After each `handle_*` call, drain [`Engine::poll_transmit`] and [`Engine::poll_event`], and
/// arrange to call [`Engine::handle_timeout`] at [`Engine::deadline`].
#[derive(Debug)]
pub struct Engine {
    cx: Context,
    records: Records,
    joiner: Joiner,
    detector: Detector,
    trees: Trees,
    anti_entropy: AntiEntropy,
    publisher: Publisher,
    claims: Claims,
    probes: Probes,
    packets: PacketBuilder,
    housekeep_at: Instant,
    /// Scratch buffer for received rows.
    row_batch: Vec<Row>,
}

impl Engine {
    /// Creates an engine whose table contains only the local node.
    ///
    /// The id, salt, sequence and flags of `record` are overwritten. `seed` must be
    /// cryptographically random, because salts, nonces and cookies derive from it.
    pub fn new(
        config: Config,
        key: NodeKey,
        keyring: Keyring,
        record: Record,
        deadbands: Deadbands,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let rng = Rng::new(u64::from_le_bytes(secret(&seed, b"rng", 0)));
        let cookie_key = CookieKey::new(&secret::<32>(&seed, b"cookies", 0));
        Engine {
            joiner: Joiner::new(&config.seeds, cookie_key, now),
            cx: Context::new(config, Keys::new(key, keyring, seed), record, rng, now),
            records: Records::new(now),
            detector: Detector::new(now),
            trees: Trees::default(),
            anti_entropy: AntiEntropy::default(),
            publisher: Publisher::new(deadbands),
            claims: Claims::new(now),
            probes: Probes::new(now),
            packets: PacketBuilder::default(),
            housekeep_at: now,
            row_batch: Vec::new(),
        }
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.cx.outbox.poll_transmit()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.cx.outbox.poll_event()
    }

    /// Records a failed send. [`SendError::TooBig`] lowers the payload limit for that peer.
    pub fn handle_send_error(&mut self, _now: Instant, to: SocketAddr, error: SendError) {
        match error {
            SendError::NoBuffers => self.cx.counters.send_no_buffers += 1,
            SendError::Unreachable => self.cx.counters.send_unreachable += 1,
            SendError::TooBig => {
                self.cx.counters.send_too_big += 1;
                let links = self.cx.links.iter_mut().filter(|l| l.addr() == to);
                links.for_each(|l| l.recovery_mut().reduce_payload());
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn claims(&self) -> &Claims {
        &self.claims
    }

    fn flush(&mut self, now: Instant, link_id: LinkId) {
        self.packets.flush(&mut self.cx, &self.claims, now, link_id);
    }

    /// Publishes the latest sample with the current time as its version.
    fn republish(&mut self, now: Instant) {
        self.publish_version(now, self.cx.now_version(now));
    }

    fn publish_version(&mut self, now: Instant, version: Version) {
        let hash = anti_entropy::hash_section(&self.cx);
        let cx = &mut self.cx;
        if !self.publisher.publish_version(cx, now, version, &hash) {
            return;
        }
        for link_id in self.cx.links.ids() {
            if self.cx.links[link_id].is_flush_due(now) {
                if self.cx.links[link_id].is_stalled() {
                    // If both ends have stalled, only a ping can restart the link.
                    self.cx.ping(now, link_id);
                }
                self.flush(now, link_id);
            }
        }
    }

    /// Steps the cluster clock forward if a peer's is far ahead.
    fn step_clock(&mut self, now: Instant, peer_time: ClusterTime) {
        let step = peer_time.0.saturating_sub(self.cx.clock.at(now).0);
        if self.cx.clock.step_to(peer_time, now) {
            self.cx.counters.clock_steps += 1;
            self.publisher.on_clock_step();
            let step = Duration::from_micros(step);
            self.reset_versions_after_gap(step);
            self.cx.links.skip_counters(step);
            if step > self.cx.config.remove_after {
                // Either a suspended VM has resumed or two clusters have merged. Advertise members
                // again only after hearing from them.
                self.cx.members.mark_unconfirmed(now);
            }
            self.cx.links.iter_mut().for_each(Link::on_clock_step);
            self.cx.schedule_wave(now, Duration::ZERO);
            self.republish(now);
        }
    }

    /// Discards all stored versions after a clock step or pause of about six months, because serial
    /// numbers compare only within half their range.
    fn reset_versions_after_gap(&mut self, gap: Duration) {
        if gap < VERSION_GAP_MAX {
            return;
        }

        self.cx.members.reset_versions();
        self.trees.invalidate_oldest();
        self.cx.zones.reset_versions();
        self.cx.links.iter_mut().for_each(Link::reset_peer_versions);
    }
}

/// Time gap (2^30 ticks) beyond which old and new versions are no longer safely comparable.
const VERSION_GAP_MAX: Duration = Duration::from_micros((1 << 30) * 15_625);
