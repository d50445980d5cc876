//! The state that all simulated machines share.

pub(crate) mod process;

use parking_lot::Mutex;
use peermon_model::Sample;
use peermon_platform::{BoxFuture, HttpRequest};
use peermon_scenario::random::Random;
use process::Process;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What is around the daemons.
pub trait Site: Send + Sync {
    /// Answers a request of `node` to a target or receiver. See [`peermon_platform::Machine::http`].
    fn http(&self, node: usize, request: HttpRequest) -> BoxFuture<io::Result<(u16, Vec<u8>)>>;

    /// Returns what the collectors of `node` measure now.
    fn host_samples(&self, node: usize) -> Vec<Sample>;
}

/// The faults of one machine. They outlast restarts of its daemon.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// The nodes that do not get its packets.
    pub cut_from: BTreeSet<usize>,
    /// The percentage of the packets to it that are lost.
    pub loss_percent: u32,
    /// The names that it can resolve.
    pub hosts: std::collections::BTreeMap<String, std::net::IpAddr>,
    /// The seconds by which its wall clock is ahead.
    pub clock_error: i64,
    /// Nothing runs, and no packet arrives.
    pub is_suspended: bool,
    /// The daemon pauses for up to 3 s at a time.
    pub is_starved: bool,
    /// The delay of its TCP segments, in both directions.
    pub call_delay: Duration,
    /// Its TCP segments are held back, in both directions.
    pub calls_hang: bool,
    /// Writes fail.
    pub is_disk_full: bool,
    /// Synchronising a file waits.
    pub disk_hangs: bool,
}

pub(crate) struct World {
    pub(crate) site: Arc<dyn Site>,
    /// The machines by their number. That of 0 is unused.
    pub(crate) machines: watch::Sender<Vec<MachineState>>,
    pub(crate) random: Mutex<Random>,
}

#[derive(Clone, Default)]
pub(crate) struct MachineState {
    pub(crate) conditions: Conditions,
    pub(crate) has_power: bool,
    pub(crate) process: Option<Arc<Process>>,
}

impl World {
    pub(crate) async fn wait_until(&self, holds: impl Fn(&[MachineState]) -> bool) {
        self.machines
            .subscribe()
            .wait_for(|machines| holds(machines))
            .await
            .ok();
    }

    pub(crate) fn milliseconds(&self, range: std::ops::RangeInclusive<u32>) -> Duration {
        Duration::from_millis(self.random.lock().integer(range).into())
    }
}

/// Returns the address of a node's gossip and peer connections.
pub(crate) fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, node as u8], 19810).into()
}

/// Returns the node that has `address`, or 0.
pub(crate) fn node_at(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[..3] == [10, 0, 0] => ip.octets()[3].into(),
        _ => 0,
    }
}
