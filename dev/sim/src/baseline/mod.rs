//! PeerMon's gossip protocol, used as a baseline in benchmarks.
//!
//! The baseline is a sans-IO state machine that implements [`Protocol`]. [`BaselineCluster`] runs
//! it over the same [`crate::Network`] as peermon. The comparison favours the baseline: its
//! clocks are perfectly synchronised, and its datagrams are neither encrypted nor signed.
//!
//! ```
//! use peermon_sim::baseline::{BaselineCluster, PeerMon, PeerMonOptions};
//! use std::time::Duration;
//!
//! let options = PeerMonOptions::new(Duration::from_secs(1));
//! let mut cluster = BaselineCluster::<PeerMon>::new(1, options);
//! cluster.start_cluster(10);
//! cluster.run_for(Duration::from_secs(10));
//! assert!(cluster.is_converged());
//! ```

mod cluster;
mod peermon;

pub use cluster::{BaselineCluster, BaselineHost};
pub use peermon::{Options as PeerMonOptions, PeerMon};

use crate::Rng;
use peermon_model::Instant;

/// A host index, which baselines use in place of an address.
pub type Peer = u32;

/// A node running a baseline protocol.
pub trait Protocol {
    /// Configuration shared by all nodes.
    type Options: Clone;

    /// Creates a node that initially knows only `seeds`.
    fn new(options: &Self::Options, me: Peer, seeds: Vec<Peer>, rng: Rng, now: Instant) -> Self;

    /// Handles a received datagram, ignoring malformed input.
    fn handle_datagram(&mut self, now: Instant, from: Peer, payload: &[u8]);

    /// Runs expired timers.
    fn handle_timeout(&mut self, now: Instant);

    /// Returns the time at which [`Protocol::handle_timeout`] must be called next.
    fn deadline(&self) -> Instant;

    /// Returns the destination and payload of the next datagram to send.
    fn poll_transmit(&mut self) -> Option<(Peer, Vec<u8>)>;

    /// Returns the next membership change, as a peer and whether it is now up.
    fn poll_transition(&mut self) -> Option<(Peer, bool)>;

    /// Returns the sample time of the row held for `peer`, if any.
    fn sampled_at(&self, peer: Peer) -> Option<Instant>;

    /// Returns `true` if this node considers `peer` to be running.
    fn is_up(&self, peer: Peer) -> bool;

    /// Returns the row counters since the node started.
    fn rows(&self) -> RowCounters;
}

/// Counts of the rows that a node has exchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RowCounters {
    /// Rows sent.
    pub sent: u64,
    /// Size of the rows sent, excluding headers.
    pub sent_bytes: u64,
    /// Rows received.
    pub received: u64,
    /// Received rows that were newer than the stored row.
    pub new: u64,
}

/// Encodes a sample time as milliseconds of world time. Baselines send this in place of real
/// metrics, so that the age of any row can be measured.
fn stamp(now: Instant) -> u32 {
    u32::try_from(now.as_micros() / 1000).unwrap_or(u32::MAX)
}
