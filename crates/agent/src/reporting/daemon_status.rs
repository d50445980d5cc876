//! What the event loop reports about itself.

use crate::process::budget::CpuBudget;
use peermon_model::{Facts, NodeId, Timestamp};
use peermon_node::PaceInfo;
use std::net::SocketAddr;
use std::time::Duration;

/// The daemon's status, refreshed about once a second.
#[derive(Clone, Debug)]
pub(crate) struct DaemonStatus {
    /// When the counters were read.
    pub(crate) time: Timestamp,
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) facts: Facts,
    pub(crate) incarnation: u32,
    pub(crate) pace: PaceInfo,
    pub(crate) listen: Vec<SocketAddr>,
    pub(crate) counters: Vec<(&'static str, u64)>,
    pub(crate) links: Vec<LinkStatus>,
    pub(crate) clock_locked: bool,
    pub(crate) clock_error_seconds: f64,
    pub(crate) seeds_waiting: Vec<String>,
    pub(crate) cpu_ratio: Option<f64>,
    pub(crate) budget: CpuBudget,
    /// Cluster keys, oldest first.
    pub(crate) keys: Vec<KeyStatus>,
    /// The advertised addresses.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Addresses that may use a different gossip key.
    pub(crate) unreached: Vec<SocketAddr>,
}

impl DaemonStatus {
    /// Returns a placeholder for use until the event loop publishes a status.
    pub(crate) fn initial(id: NodeId) -> Self {
        DaemonStatus {
            time: Timestamp::default(),
            id,
            name: String::new(),
            facts: Facts::default(),
            incarnation: 0,
            pace: PaceInfo::default(),
            listen: Vec::new(),
            counters: Vec::new(),
            links: Vec::new(),
            clock_locked: false,
            clock_error_seconds: 0.0,
            seeds_waiting: Vec::new(),
            cpu_ratio: None,
            budget: CpuBudget::new(None),
            keys: Vec::new(),
            addresses: Vec::new(),
            unreached: Vec::new(),
        }
    }
}

/// Status of the link to one peer.
#[derive(Clone, Debug)]
pub(crate) struct LinkStatus {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) rtt: Option<Duration>,
    pub(crate) role: &'static str,
}

/// Status of one cluster key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyStatus {
    pub(crate) id: u8,
    pub(crate) sending: bool,
    pub(crate) fingerprint: String,
}
