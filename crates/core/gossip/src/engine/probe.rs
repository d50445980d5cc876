//! Connectionless reachability probes: one datagram to any member, and one acknowledgement.

use super::members::{Handle, ProbeStatus};
use super::{Destination, Engine, Event, consts};
use crate::wire::packet::{HELLO_HEADER, Header, Kind, ProbePacket};
use peermon_model::{Instant, NodeId};
use peermon_trust::HelloKey;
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

#[derive(Clone, Copy, Debug)]
struct PendingProbe {
    id: NodeId,
    token: u64,
    sent_at: Instant,
    to: SocketAddr,
}

/// Outstanding probes, and rate limiting and replay protection for received ones.
#[derive(Debug)]
pub(crate) struct ProbeState {
    pending: VecDeque<PendingProbe>,
    /// Start of the current one-second window, and the probes received in it.
    ack_window: (Instant, u32),
    /// Arrival times and tokens of recent probes, to detect replays.
    seen: VecDeque<(Instant, u64)>,
}

impl ProbeState {
    pub(crate) fn new(now: Instant) -> Self {
        ProbeState {
            pending: VecDeque::new(),
            ack_window: (now, 0),
            seen: VecDeque::new(),
        }
    }
}

impl Engine {
    /// Sends a probe to a member. `reachable` is this node's current view of that member.
    ///
    /// The acknowledgement is reported as [`Event::ProbeAcked`].
    pub fn probe(&mut self, now: Instant, id: &NodeId, reachable: Option<bool>) {
        if self.leaving || self.config.listen_only {
            return;
        }
        let Some(handle) = self.members.handle(id.nid()) else {
            return;
        };
        let Some(to) = self.probe_address(now, handle) else {
            return;
        };

        self.secrets_used += 1;
        let mut token = [0; 8];
        token
            .copy_from_slice(&super::derive_secret(&self.secret, b"probe", self.secrets_used)[..8]);
        let token = u64::from_le_bytes(token);

        while self.probes.pending.len() >= PENDING_MAX
            || self
                .probes
                .pending
                .front()
                .is_some_and(|p| now - p.sent_at > ACK_TIMEOUT)
        {
            self.probes.pending.pop_front();
        }
        self.probes.pending.push_back(PendingProbe {
            id: *id,
            token,
            sent_at: now,
            to,
        });
        self.counters.probes += 1;

        let key_id = self.keyring.sending();
        let receiver = self.members.at(handle).tag();
        let packet = ProbePacket {
            tag: super::members::tag(&self.identity.salt),
            token,
            reachable,
            to: receiver,
            at: self.now_version(now),
        };
        self.send_probe_packet(to, key_id, Kind::Probe, packet);
    }

    /// Chooses the destination of a probe.
    ///
    /// Retries use other advertised addresses, since some may be unroutable. An address known to
    /// work gets two of three attempts, to tolerate a lost packet.
    fn probe_address(&mut self, now: Instant, handle: Handle) -> Option<SocketAddr> {
        let linked = self
            .link_to_member(handle)
            .and_then(|l| self.links[l].as_ref())
            .map(|l| l.addr);
        let member = self.members.at(handle);
        let id = member.record().id;
        let tried: Vec<_> = self
            .probes
            .pending
            .iter()
            .filter(|p| p.id == id && now - p.sent_at < RETRY_WINDOW)
            .map(|p| p.to)
            .collect();

        let advertised = &member.record().addresses;
        let last_responding = self
            .members
            .probe_status(handle)
            .address_index()
            .and_then(|i| advertised.get(i))
            .copied();
        let known = linked.or(last_responding.filter(|a| self.is_usable(a)));
        let preferred = known.or_else(|| advertised.iter().copied().find(|a| self.is_usable(a)))?;

        let alternatives: Vec<_> = advertised
            .iter()
            .filter(|a| self.is_usable(a) && **a != preferred && !tried.contains(a))
            .copied()
            .collect();
        let use_alternative =
            !alternatives.is_empty() && (tried.len() == 1 || (tried.len() > 1 && known.is_none()));
        Some(if use_alternative {
            alternatives[self.rng.below(alternatives.len())]
        } else {
            preferred
        })
    }

    /// Sets the reachability to report to a member when acknowledging its probes.
    pub fn set_reachable(&mut self, id: &NodeId, reachable: Option<bool>) {
        if let Some(handle) = self.members.handle(id.nid()) {
            self.members.set_probe_status(
                handle,
                ProbeStatus::new(reachable, self.members.probe_status(handle).address_index()),
            );
        }
    }

    /// Returns each ring neighbour's id and the packets sent and lost since the last call.
    pub fn take_loss_stats(&mut self) -> Vec<(NodeId, u32, u32)> {
        let ring = self
            .links
            .iter_mut()
            .flatten()
            .filter(|l| l.ring && l.member.is_some() && l.ever_heard);
        ring.map(|l| {
            (
                l.peer.id,
                std::mem::take(&mut l.packets_sent),
                std::mem::take(&mut l.packets_lost),
            )
        })
        .collect()
    }

    fn send_probe_packet(&mut self, to: SocketAddr, key_id: u8, kind: Kind, packet: ProbePacket) {
        let Some(cluster_key) = self.keyring.key(key_id) else {
            return;
        };
        let hello_key = HelloKey::derive(cluster_key);
        let nonce = self.next_nonce();
        let mut payload = Vec::new();
        Header::Hello {
            kind,
            key_id,
            nonce,
        }
        .write(&mut payload);
        packet.write(&mut payload);
        hello_key.seal(nonce, &mut payload, HELLO_HEADER);
        self.transmit(Destination::Peer(to), payload);
    }

    /// Handles a decrypted probe or probe acknowledgement.
    pub(super) fn handle_probe_packet(
        &mut self,
        now: Instant,
        from: SocketAddr,
        kind: Kind,
        key_id: u8,
        body: &[u8],
    ) {
        let Ok(packet) = ProbePacket::read(body) else {
            self.counters.dropped_malformed += 1;
            return;
        };

        if kind == Kind::ProbeAck {
            let Some(i) = self
                .probes
                .pending
                .iter()
                .position(|p| p.token == packet.token)
            else {
                self.counters.dropped_cookie += 1;
                return;
            };
            if let Some(probe) = self.probes.pending.remove(i) {
                if let Some(handle) = self.members.handle(probe.id.nid()) {
                    let member = self.members.at(handle);
                    let address_index = member
                        .record()
                        .addresses
                        .iter()
                        .position(|a| *a == probe.to);
                    self.members.set_probe_status(
                        handle,
                        ProbeStatus::new(
                            self.members.probe_status(handle).reachable(),
                            address_index,
                        ),
                    );
                }
                self.events.push_back(Event::ProbeAcked {
                    id: probe.id,
                    at: now,
                    rtt: now - probe.sent_at,
                    reaches_local: packet.reachable,
                });
            }
            return;
        }

        let local_tag = super::members::tag(&self.identity.salt);
        let is_old = packet.at.ticks_since(self.now_version(now)).unsigned_abs()
            > crate::time::ticks(VALIDITY);
        while self
            .probes
            .seen
            .front()
            .is_some_and(|(at, _)| now - *at > 2 * VALIDITY)
        {
            self.probes.seen.pop_front();
        }
        if packet.to != local_tag
            || is_old
            || self
                .probes
                .seen
                .iter()
                .any(|(_, token)| *token == packet.token)
        {
            self.counters.dropped_replayed += 1;
            return;
        }

        // Acknowledge unknown senders too: they have the cluster key, and may be unexported members
        // of another zone.
        let sender = self
            .members
            .with_tag(packet.tag)
            .find(|h| *h != super::members::LOCAL);
        if now - self.probes.ack_window.0 >= Duration::from_secs(1) {
            self.probes.ack_window = (now, 0);
        }
        self.probes.ack_window.1 += 1;
        if self.probes.ack_window.1 > consts::HELLOS_PER_SECOND {
            self.counters.dropped_hello_rate += 1;
            return;
        }

        self.probes.seen.push_back((now, packet.token));
        let reachable = sender.and_then(|h| {
            let member = self.members.at(h);
            self.events.push_back(Event::Probed {
                id: member.record().id,
                at: now,
                reaches_local: packet.reachable,
            });
            self.members.probe_status(h).reachable()
        });
        let ack = ProbePacket {
            tag: local_tag,
            token: packet.token,
            reachable,
            to: packet.tag,
            at: self.now_version(now),
        };
        self.send_probe_packet(from, key_id, Kind::ProbeAck, ack);
    }
}
