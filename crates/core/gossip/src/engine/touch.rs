//! Light probes: one datagram to any member, one back. They say who answers whom, and need no link.

use super::members::{Handle, Probed};
use super::{Destination, Engine, Event, c};
use crate::wire::packet::{HELLO_HEADER, Header, Kind, Touch};
use peermon_model::{Instant, NodeId};
use peermon_trust::HelloKey;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// Probes whose answers are awaited: some a second, each for a few seconds.
const PROBING_MAX: usize = 64;
/// A probe from longer ago, or from so far ahead, is somebody else's copy. Clocks are much nearer once two nodes know each other.
const VALID: Duration = Duration::from_secs(3);
/// An answer later than this serves nobody.
const FORGET: Duration = Duration::from_secs(10);
/// Probes of one member that are no longer apart than this are tries of one question.
const QUESTION: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug)]
struct Probing {
    id: NodeId,
    token: u64,
    at: Instant,
    to: SocketAddr,
}

/// The engine's share of light probes.
#[derive(Debug)]
pub(crate) struct Touches {
    probing: VecDeque<Probing>,
    /// Probes answered in the second that began then.
    answered: (Instant, u32),
    /// When probes were taken, and their tokens: each counts once.
    taken: VecDeque<(Instant, u64)>,
}

impl Touches {
    pub(crate) fn new(now: Instant) -> Self {
        Touches { probing: VecDeque::new(), answered: (now, 0), taken: VecDeque::new() }
    }
}

impl Engine {
    /// Sends a light probe to a member, with what this node thinks of it.
    pub fn probe(&mut self, now: Instant, id: &NodeId, sees: Option<bool>) {
        if self.leaving || self.config.listen_only {
            return;
        }
        let Some(h) = self.members.handle(id.nid()) else { return };
        let Some(to) = self.way_to(now, h) else { return };
        self.secrets_used += 1;
        let mut token = [0; 8];
        token.copy_from_slice(&super::derived(&self.secret, b"probe", self.secrets_used)[..8]);
        let token = u64::from_le_bytes(token);
        while self.touches.probing.len() >= PROBING_MAX || self.touches.probing.front().is_some_and(|p| now - p.at > FORGET) {
            self.touches.probing.pop_front();
        }
        self.touches.probing.push_back(Probing { id: *id, token, at: now, to });
        self.counters.probes += 1;
        let key = self.keyring.sending();
        let receiver = self.members.at(h).tag();
        let touch = Touch { tag: super::members::tag(&self.me.salt), token, sees, to: receiver, at: self.now_version(now) };
        self.send_touch(to, key, Kind::Probe, touch);
    }

    /// Where a probe goes. Not every address of a machine leads there from here, so a try that follows another one goes elsewhere; once one
    /// has answered, two tries of three go there, since a single lost packet must not count against the member.
    fn way_to(&mut self, now: Instant, h: Handle) -> Option<SocketAddr> {
        let linked = self.link_of(h).and_then(|l| self.links[l].as_ref()).map(|l| l.addr);
        let member = self.members.at(h);
        let id = member.record().id;
        let tried: Vec<_> = self.touches.probing.iter().filter(|p| p.id == id && now - p.at < QUESTION).map(|p| p.to).collect();
        let told = &member.record().addresses;
        let answered = self.members.probed(h).answers_at().and_then(|i| told.get(i)).copied();
        let known = linked.or(answered.filter(|a| self.is_usable(a)));
        let main = known.or_else(|| told.iter().copied().find(|a| self.is_usable(a)))?;
        let others: Vec<_> = told.iter().filter(|a| self.is_usable(a) && **a != main && !tried.contains(a)).copied().collect();
        let elsewhere = !others.is_empty() && (tried.len() == 1 || (tried.len() > 1 && known.is_none()));
        Some(if elsewhere { others[self.rng.below(others.len())] } else { main })
    }

    /// What this node answers a member that probes it: whether it is viable.
    pub fn set_opinion(&mut self, id: &NodeId, sees: Option<bool>) {
        if let Some(h) = self.members.handle(id.nid()) {
            self.members.put_probed(h, Probed::new(sees, self.members.probed(h).answers_at()));
        }
    }

    /// Of each ring neighbour, the packets sent and given up as lost since the last call.
    pub fn exchanges(&mut self) -> Vec<(NodeId, u32, u32)> {
        let ring = self.links.iter_mut().flatten().filter(|l| l.ring && l.member.is_some() && l.ever_heard);
        ring.map(|l| (l.peer.id, std::mem::take(&mut l.sent_lately), std::mem::take(&mut l.lost_lately))).collect()
    }

    fn send_touch(&mut self, to: SocketAddr, key: u8, kind: Kind, touch: Touch) {
        let Some(cluster) = self.keyring.key(key) else { return };
        let hello_key = HelloKey::derive(cluster);
        let nonce = self.next_nonce();
        let mut payload = Vec::new();
        Header::Hello { kind, key, nonce }.write(&mut payload);
        touch.write(&mut payload);
        hello_key.seal(nonce, &mut payload, HELLO_HEADER);
        self.transmit(Destination::Peer(to), payload);
    }

    /// Takes a probe or an answer, opened.
    pub(super) fn touched(&mut self, now: Instant, from: SocketAddr, kind: Kind, key: u8, body: &[u8]) {
        let Ok(touch) = Touch::read(body) else {
            self.counters.dropped_malformed += 1;
            return;
        };
        if kind == Kind::Answer {
            let Some(i) = self.touches.probing.iter().position(|p| p.token == touch.token) else {
                self.counters.dropped_cookie += 1;
                return;
            };
            if let Some(p) = self.touches.probing.remove(i) {
                if let Some(h) = self.members.handle(p.id.nid()) {
                    let m = self.members.at(h);
                    let place = m.record().addresses.iter().position(|a| *a == p.to);
                    self.members.put_probed(h, Probed::new(self.members.probed(h).viable(), place));
                }
                self.events.push_back(Event::Answered { id: p.id, at: now, rtt: now - p.at, sees_me: touch.sees });
            }
            return;
        }
        let me = super::members::tag(&self.me.salt);
        let is_old = touch.at.ticks_since(self.now_version(now)).unsigned_abs() > crate::time::ticks(VALID);
        while self.touches.taken.front().is_some_and(|(at, _)| now - *at > 2 * VALID) {
            self.touches.taken.pop_front();
        }
        if touch.to != me || is_old || self.touches.taken.iter().any(|(_, token)| *token == touch.token) {
            self.counters.dropped_replayed += 1;
            return;
        }
        // Who holds the cluster's key may be of another zone that does not tell of it: to itself this node is as good as any.
        let known = self.members.tagged(touch.tag).find(|h| *h != super::members::ME);
        if now - self.touches.answered.0 >= Duration::from_secs(1) {
            self.touches.answered = (now, 0);
        }
        self.touches.answered.1 += 1;
        if self.touches.answered.1 > c::HELLOS_PER_SECOND {
            self.counters.dropped_hello_rate += 1;
            return;
        }
        self.touches.taken.push_back((now, touch.token));
        let sees = known.and_then(|h| {
            let m = self.members.at(h);
            self.events.push_back(Event::Probed { id: m.record().id, at: now, sees_me: touch.sees });
            self.members.probed(h).viable()
        });
        let answer = Touch { tag: me, token: touch.token, sees, to: touch.tag, at: self.now_version(now) };
        self.send_touch(from, key, Kind::Answer, answer);
    }
}
