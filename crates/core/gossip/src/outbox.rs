//! The engine's output: events, and datagrams under a token bucket rate limit.

use crate::config::consts;
use crate::counters::Counters;
use peermon_model::{
    Incarnation, Instant, MemberState, NodeId, NodeName, Sequence, TokenBucket, ZoneName,
};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// The destination of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// A unicast address.
    Peer(SocketAddr),
    /// The multicast discovery group.
    Discovery,
}

/// A datagram to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transmit {
    /// The destination.
    pub to: Destination,
    /// The UDP payload.
    pub payload: Vec<u8>,
}

/// A notification from the engine, returned by [`crate::Engine::poll_event`].
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A sample is due. The caller should collect vitals and call [`crate::Engine::publish`].
    SampleDue,
    /// A member joined or changed state.
    Member {
        /// The member's id.
        id: NodeId,
        /// The member's name.
        name: NodeName,
        /// The new state.
        state: MemberState,
        /// The member's incarnation.
        incarnation: Incarnation,
    },
    /// A member published a new record.
    Record {
        /// The member's id.
        id: NodeId,
        /// The member's name.
        name: NodeName,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The record's sequence number.
        sequence: Sequence,
    },
    /// A remote zone became stale or recovered.
    Zone {
        /// The zone's name.
        name: ZoneName,
        /// Whether rows from the zone have stopped arriving.
        stale: bool,
    },

    /// The local incarnation was raised to supersede a conflicting record. The caller should
    /// persist it.
    Incarnation(Incarnation),
    /// A member acknowledged a probe.
    ProbeAcked {
        /// The member's id.
        id: NodeId,
        /// Arrival time of the acknowledgement.
        at: Instant,
        /// Round-trip time of the probe.
        rtt: Duration,
        /// Whether the probe was sent by [`crate::Engine::probe_large`].
        is_large: bool,
        /// Whether the member considers this node reachable, if it knows.
        reaches_local: Option<bool>,
    },
    /// A member has probed this node.
    Probed {
        /// The member's id.
        id: NodeId,
        /// Arrival time of the probe.
        at: Instant,
        /// Whether the member considers this node reachable, if it knows.
        reaches_local: Option<bool>,
        /// Whether it came from an address that the member does not have, as through NAT.
        is_translated: bool,
    },
    /// Another machine uses this node's key, typically from a cloned disk image. The caller should
    /// generate a new key.
    DuplicateId {
        /// The other machine's addresses.
        addresses: Vec<SocketAddr>,
    },
    /// Another machine with the cluster key has asked to join under this node's ID. It is told to
    /// generate a new key, and the caller should tell the administrator.
    Cloned {
        /// The other machine's address.
        address: SocketAddr,
    },
}

/// The reason a datagram could not be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendError {
    /// The datagram exceeds the path MTU (`EMSGSIZE`).
    TooBig,
    /// There is no route (`ENETUNREACH`, `EHOSTUNREACH` and similar).
    Unreachable,
    /// The send buffer is full (`ENOBUFS`, `EAGAIN`).
    NoBuffers,
}

/// The datagrams and events that the caller has yet to poll.
#[derive(Debug)]
pub(crate) struct Outbox {
    transmits: VecDeque<Transmit>,
    events: VecDeque<Event>,
    rate_max: f64,
    /// Token bucket for `rate_max`, in bytes.
    limit: TokenBucket,
}

impl Outbox {
    pub(crate) fn new(rate_max: f64, now: Instant) -> Self {
        Outbox {
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            rate_max,
            limit: TokenBucket::new(rate_max, rate_max * consts::BURST_SECONDS, now),
        }
    }

    pub(crate) fn transmit(&mut self, to: Destination, payload: Vec<u8>, counters: &mut Counters) {
        let bytes = payload.len() + consts::IP_UDP_HEADER_BYTES;
        // Cap the debt so that urgent traffic cannot block other traffic for long.
        let debt_max = consts::DEBT_SECONDS * self.rate_max;
        self.limit.charge(bytes as f64, debt_max);
        counters.tx_datagrams += 1;
        counters.tx_bytes += bytes as u64;
        self.transmits.push_back(Transmit { to, payload });
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push_back(event);
    }

    pub(crate) fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        if self.events.is_empty() && self.events.capacity() > consts::EVENTS_IDLE_CAPACITY {
            // Release the memory: a large partition produces thousands of events at once.
            self.events = VecDeque::new();
        }
        self.events.pop_front()
    }

    pub(crate) fn refill(&mut self, now: Instant) {
        self.limit.refill(now);
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.limit.tokens() < 0.0
    }

    /// Returns the bytes available beyond a reserve of `seconds` at the maximum rate.
    pub(crate) fn tokens_above(&self, seconds: f64) -> f64 {
        self.limit.tokens() - seconds * self.rate_max
    }
}
