//! Connectionless reachability probes: one datagram to any member, and one acknowledgement, like
//! the direct probes of SWIM (Das et al., 2002). They measure paths and do not affect membership.

use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL};
use crate::outbox::{Destination, Event};
use crate::time::ticks;
use crate::wire::packet::{Kind, ProbePacket};
use peermon_model::{Instant, NodeId};
use peermon_trust::TAG_BYTES;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of unacknowledged probes: enough for several per second.
const PENDING_MAX: usize = 64;
/// Maximum difference between a probe's timestamp and the local clock. Anything more is treated as
/// a replay.
const VALIDITY: Duration = Duration::from_secs(3);
/// Time after which an unacknowledged probe is discarded.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// Probes to one member within this window count as retries.
const RETRY_WINDOW: Duration = Duration::from_millis(1_500);
/// The size of a large probe's datagram, which fills a 1,280-byte IPv6 packet.
const LARGE_BYTES: usize = 1_232;

#[derive(Clone, Copy, Debug)]
struct PendingProbe {
    id: NodeId,
    token: u64,
    sent_at: Instant,
    to: SocketAddr,
    is_large: bool,
}

/// Outstanding probes, and rate limiting and replay protection for received ones.
#[derive(Debug)]
pub(crate) struct Probes {
    pending: VecDeque<PendingProbe>,
    /// Start of the current one-second window, and the probes received in it.
    ack_window: (Instant, u32),
    /// Arrival times and tokens of recent probes, to detect replays.
    seen: VecDeque<(Instant, u64)>,
}

impl Probes {
    pub(crate) fn new(now: Instant) -> Self {
        Probes {
            pending: VecDeque::new(),
            ack_window: (now, 0),
            seen: VecDeque::new(),
        }
    }

    /// Sends a probe. A large one is padded with zeros, which receivers ignore.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context,
        now: Instant,
        id: &NodeId,
        reachable: Option<bool>,
        is_large: bool,
    ) {
        if cx.leaving || cx.config.listen_only {
            return;
        }
        let Some(handle) = cx.members.handle(id.nid()) else {
            return;
        };
        let Some(to) = self.probe_address(cx, now, handle, is_large) else {
            return;
        };

        let token = u64::from_le_bytes(cx.keys.next_secret(b"probe"));

        self.pending.retain(|p| now - p.sent_at <= ACK_TIMEOUT);
        if self.pending.len() >= PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(PendingProbe {
            id: *id,
            token,
            sent_at: now,
            to,
            is_large,
        });
        cx.counters.probes += 1;

        let key_id = cx.keys.ring().sending();
        let packet = ProbePacket {
            tag: cx.keys.tag(),
            token,
            reachable,
            to: cx.members.at(handle).tag(),
            at: cx.now_version(now),
        };
        let to = Destination::Peer(to);
        cx.send_connectionless(to, key_id, Kind::Probe, |out| {
            packet.write(out);
            if is_large {
                out.resize(LARGE_BYTES - TAG_BYTES, 0);
            }
        });
    }

    /// Chooses the destination of a probe.
    ///
    /// Retries use other advertised addresses, since some may be unroutable. An address known to
    /// work gets two of three attempts, to tolerate a lost packet.
    fn probe_address(
        &self,
        cx: &mut Context,
        now: Instant,
        handle: Handle,
        is_large: bool,
    ) -> Option<SocketAddr> {
        let linked = cx.links.to_member(handle).map(|l| cx.links[l].addr());
        let member = cx.members.at(handle);
        let id = member.record().id;
        let is_retry = |p: &&PendingProbe| {
            !is_large && !p.is_large && p.id == id && now - p.sent_at < RETRY_WINDOW
        };
        let tried: Vec<_> = self.pending.iter().filter(is_retry).map(|p| p.to).collect();

        let index = cx.members.probe_status(handle).address_index();
        let last_responding = index.and_then(|i| member.record().addresses.get(i).copied());
        let known = linked.or(last_responding.filter(|a| cx.is_usable(a)));
        let mut alternatives = cx.addresses(handle);
        let preferred = known.or(alternatives.first().copied())?;

        let use_alternative = tried.len() == 1 || (tried.len() > 1 && known.is_none());
        alternatives.retain(|a| use_alternative && *a != preferred && !tried.contains(a));
        Some(cx.rng.choose(&alternatives).unwrap_or(preferred))
    }

    /// Handles a decrypted probe or probe acknowledgement.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context,
        now: Instant,
        from: SocketAddr,
        kind: Kind,
        key_id: u8,
        body: &[u8],
    ) {
        let Ok(packet) = ProbePacket::read(body) else {
            cx.counters.dropped_malformed += 1;
            return;
        };

        if kind == Kind::ProbeAck {
            let position = self.pending.iter().position(|p| p.token == packet.token);
            let Some(probe) = position.and_then(|i| self.pending.remove(i)) else {
                cx.counters.dropped_cookie += 1;
                return;
            };
            cx.members.set_responding(probe.id.nid(), probe.to);
            return cx.outbox.emit(Event::ProbeAcked {
                id: probe.id,
                at: now,
                rtt: now - probe.sent_at,
                is_large: probe.is_large,
                reaches_local: packet.reachable,
            });
        }

        let local_tag = cx.keys.tag();
        let is_old = packet.at.ticks_since(cx.now_version(now)).unsigned_abs() > ticks(VALIDITY);
        self.seen.retain(|(at, _)| now - *at <= 2 * VALIDITY);
        let is_seen = self.seen.iter().any(|(_, token)| *token == packet.token);
        if packet.to != local_tag || is_old || is_seen {
            cx.counters.dropped_replayed += 1;
            return;
        }

        // Acknowledge unknown senders too: they have the cluster key, and may be unexported members
        // of another zone.
        let sender = cx.members.with_tag(packet.tag).find(|h| *h != LOCAL);
        if now - self.ack_window.0 >= Duration::from_secs(1) {
            self.ack_window = (now, 0);
        }
        self.ack_window.1 += 1;
        if self.ack_window.1 > consts::HELLOS_PER_SECOND {
            cx.counters.dropped_hello_rate += 1;
            return;
        }

        self.seen.push_back((now, packet.token));
        let reachable = sender.and_then(|h| {
            let member = cx.members.at(h);
            cx.outbox.emit(Event::Probed {
                id: member.record().id,
                at: now,
                reaches_local: packet.reachable,
                is_translated: !member.record().has_address(from.ip().to_canonical()),
            });
            cx.members.probe_status(h).reachable()
        });
        let ack = ProbePacket {
            tag: local_tag,
            token: packet.token,
            reachable,
            to: packet.tag,
            at: cx.now_version(now),
        };
        let to = Destination::Peer(from);
        cx.send_connectionless(to, key_id, Kind::ProbeAck, |out| ack.write(out));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Datagram, add_peer, address, context, context_of, events, secs, sent};

    const START: Instant = Instant::ZERO;

    /// Probes node 1, which must be a member.
    fn probe(probes: &mut Probes, cx: &mut Context, now: Instant) -> Datagram {
        probes.send(cx, now, &context_of(1).record().id, Some(true), false);
        sent(cx).remove(0)
    }

    /// Delivers a datagram twice, and returns the responses.
    fn receive_twice(
        probes: &mut Probes,
        cx: &mut Context,
        now: Instant,
        datagram: &Datagram,
    ) -> Vec<Datagram> {
        let key_id = cx.keys.ring().sending();
        for _ in 0..2 {
            probes.receive(cx, now, address(0), datagram.kind, key_id, &datagram.body);
        }
        sent(cx)
    }

    #[test]
    fn probe_reports_round_trip_time_and_reachability_once() {
        let mut cx = context();
        let mut probes = Probes::new(START);
        let mut peer = context_of(1);
        add_peer(&mut cx, 1);
        add_peer(&mut peer, 0);
        peer.members
            .set_reachable(cx.record().id.nid(), Some(false));

        let request = probe(&mut probes, &mut cx, START);
        let acks = receive_twice(&mut Probes::new(START), &mut peer, START, &request);
        receive_twice(&mut probes, &mut cx, START + secs(2), &acks[0]);

        let probed = Event::Probed {
            id: cx.record().id,
            at: START,
            reaches_local: Some(true),
            is_translated: false,
        };
        assert_eq!(events(&mut peer), [probed]);
        let acked = Event::ProbeAcked {
            id: peer.record().id,
            at: START + secs(2),
            rtt: secs(2),
            is_large: false,
            reaches_local: Some(false),
        };
        assert_eq!(events(&mut cx), [acked]);
    }

    #[test]
    fn replayed_probe_is_not_acknowledged() {
        let mut cx = context();
        add_peer(&mut cx, 1);
        let request = probe(&mut Probes::new(START), &mut cx, START);
        for (node, delay, expected) in [
            (1, VALIDITY, 1),
            (1, VALIDITY + secs(1), 0),
            (2, secs(0), 0),
        ] {
            let mut peer = context_of(node);
            let mut probes = Probes::new(START);
            let acks = receive_twice(&mut probes, &mut peer, START + delay, &request);
            assert_eq!(acks.len(), expected, "node {node} after {delay:?}");
        }
    }

    #[test]
    fn only_the_first_retry_avoids_the_address_of_the_link() {
        let mut cx = context();
        let mut probes = Probes::new(START);
        let (peer, link_id) = add_peer(&mut cx, 1);
        let mut record = cx.members.at(peer).record().clone();
        record.addresses.push(address(2));
        cx.members.replace_record(peer, context_of(1).sign(record));
        cx.links[link_id].set_addr(address(9));
        for (millis, expected) in [(0, true), (2_000, true), (2_100, false), (2_200, true)] {
            let request = probe(&mut probes, &mut cx, Instant::from_millis(millis));
            let uses_link = request.to == Destination::Peer(address(9));
            assert_eq!(uses_link, expected, "at {millis} ms");
        }
    }
}
