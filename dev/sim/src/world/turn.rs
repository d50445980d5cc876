//! What one host does by itself, without a look at the rest of the world: so hosts can take their turns side by side.

use super::{Host, SOCKET_BUFFER, offset};
use crate::network::{DropReason, HEADERS};
use peermon_gossip::Version;
use peermon_model::{Incarnation, Instant, MemberState, NodeId, Vitals};
use peermon_node::{Event, Node, Transmit};
use std::net::SocketAddr;

/// What comes to a host.
#[derive(Debug)]
pub(super) enum Input {
    Datagram {
        from: SocketAddr,
        payload: Vec<u8>,
    },
    /// Its node may have something due, or a stopped one goes on.
    Wake,
}

/// What follows from it for the world.
#[derive(Debug)]
pub(super) enum Deed {
    /// A datagram never reached the node.
    Dropped(DropReason),
    /// The node told of a member.
    Told {
        id: NodeId,
        incarnation: Incarnation,
        state: MemberState,
    },
    /// It published a row, with its cluster clock so many microseconds ahead of the world's.
    Published {
        life: u32,
        version: Version,
        row: Vitals,
        offset: i64,
    },
    Sent(Transmit),
    /// It wants to be woken then.
    Waits(Instant),
}

impl Host {
    pub(super) fn take(&mut self, now: Instant, input: Input, deeds: &mut Vec<Deed>) {
        match input {
            Input::Datagram { from, payload } => self.receive(now, from, payload, deeds),
            Input::Wake => self.wake(now, deeds),
        }
    }

    fn receive(&mut self, now: Instant, from: SocketAddr, mut payload: Vec<u8>, deeds: &mut Vec<Deed>) {
        let stopped = self.stopped_until > now;
        let dropped = match &mut self.node {
            None => DropReason::NoDaemon,
            Some(_) if stopped && self.asleep => DropReason::Asleep,
            Some(_) if stopped && self.waiting.len() >= SOCKET_BUFFER => DropReason::BufferFull,
            Some(_) if stopped => return self.waiting.push((from, payload)),
            Some(node) => {
                self.rx_bytes += (payload.len() + HEADERS) as u64;
                self.rx_datagrams += 1;
                node.handle_datagram(self.clock.at(now), from, &mut payload);
                return self.drain(now, deeds);
            }
        };
        deeds.push(Deed::Dropped(dropped));
    }

    fn wake(&mut self, now: Instant, deeds: &mut Vec<Deed>) {
        if self.stopped_until > now {
            // it wakes when it goes on
            return;
        }
        for (from, payload) in std::mem::take(&mut self.waiting) {
            self.receive(now, from, payload, deeds);
        }
        let Some(node) = self.node.as_mut().filter(|_| self.wake_at <= now) else { return };
        self.wake_at = Instant::NEVER;
        let local = self.clock.at(now);
        if node.deadline() <= local {
            node.handle_timeout(local);
            assert!(node.deadline() > local, "{} has something due again at once: it would spin", self.address);
            assert!(self.was_stopped || node.engine().counters().stalls == 0, "{} believes that it was stopped", self.address);
        }
        self.drain(now, deeds);
    }

    /// Takes what the node has to say, and plans its next wake-up.
    pub(super) fn drain(&mut self, now: Instant, deeds: &mut Vec<Deed>) {
        let local = self.clock.at(now);
        while let Some(event) = self.node.as_mut().and_then(Node::poll_event) {
            match event {
                Event::SampleDue => {
                    let row = self.machine.sample();
                    self.node.as_mut().expect("it just spoke").handle_row(local, &row);
                }
                Event::Member { id, state, incarnation, .. } => deeds.push(Deed::Told { id, incarnation, state }),
                Event::Keyring(keyring) => self.keyring = keyring,
                Event::Incarnation(n) => self.incarnation = n.0,
                Event::Record { .. } | Event::DuplicateId { .. } | Event::Zone { .. } => {}
                Event::Answered { .. } | Event::Probed { .. } => unreachable!("the node keeps these"),
            }
        }
        let Some(node) = &mut self.node else { return };
        if node.engine().own_version() != self.published {
            let (version, row) = node.engine().own_row();
            self.published = version;
            deeds.push(Deed::Published { life: self.incarnation, version, row, offset: offset(node, local, now) });
        }
        while let Some(t) = node.poll_transmit() {
            self.tx_bytes += (t.payload.len() + HEADERS) as u64;
            self.tx_datagrams += 1;
            deeds.push(Deed::Sent(t));
        }
        let at = self.clock.when(node.deadline()).max(now);
        if at < self.wake_at {
            self.wake_at = at;
            deeds.push(Deed::Waits(at));
        }
    }
}
