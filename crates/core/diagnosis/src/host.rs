//! What is recorded about the host at each end of a path.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// One end of a path.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// The node or host name.
    pub name: String,
    /// The node ID, or the stable ID of a standalone client.
    pub id: Option<String>,
    /// Whether the host is outside the cluster.
    pub external: bool,
    /// Whether the host came to A's port for tickets, and opened every connection itself.
    pub visitor: bool,
    /// Whether that visitor is a browser or the small client, which sends no probes and measures nothing.
    pub http_only: bool,
    /// The address and port under test.
    pub address: Option<SocketAddr>,
    /// The address that would have been tested if the host had answered there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unanswered_address: Option<std::net::IpAddr>,
    /// Who looks after the host.
    pub contact: Option<String>,
    /// Who looks after its network.
    pub network_contact: Option<String>,
    /// Hardware and settings.
    pub facts: HostFacts,
    /// Activity by sub-test, such as `idle` or `tcp_forward`.
    pub usage: BTreeMap<String, Usage>,
    /// The reverse lookup of the other end's address.
    pub dns: Option<Dns>,
    /// Sequential read speed.
    pub disk_read_bits_per_second: Option<f64>,
    /// Sequential write speed.
    pub disk_write_bits_per_second: Option<f64>,
}

/// Hardware and settings that affect transfers.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFacts {
    /// The operating system and its version.
    pub system: String,
    /// Logical CPUs.
    pub cpus: Option<usize>,
    /// The CPU frequency governor.
    pub governor: Option<String>,
    /// The interface that leads to the other end.
    pub interface: String,
    /// Its driver.
    pub driver: Option<String>,
    /// Its firmware version.
    pub firmware: Option<String>,
    /// Its MTU.
    pub mtu: Option<u32>,
    /// Its negotiated speed.
    pub link_bits_per_second: Option<f64>,
    /// Whether it reports half duplex.
    pub half_duplex: bool,
    /// The number of its receive and transmit queues.
    pub queues: Option<usize>,
    /// Its PCIe link.
    pub pcie: Option<PcieLink>,
    /// Its queueing disciplines.
    pub qdiscs: Vec<Qdisc>,
    /// Kernel settings by name.
    pub sysctls: BTreeMap<String, String>,
    /// The maximum clock error, if the clock is synchronised.
    pub clock_error_seconds: Option<f64>,
}

impl HostFacts {
    /// Returns the last number of a setting, which is the maximum for buffer sizes.
    pub fn sysctl(&self, name: &str) -> Option<f64> {
        self.sysctls
            .get(name)?
            .split_whitespace()
            .last()?
            .parse()
            .ok()
    }
}

/// A queueing discipline, or one class of it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Qdisc {
    /// Its name in `tc`, such as `fq_codel` or `tbf`.
    pub kind: String,
    /// The IFB device that holds it, if it handles incoming traffic.
    pub ingress_device: Option<String>,
    /// The rate to which it limits traffic.
    pub limit_bits_per_second: Option<f64>,
}

/// The negotiated and the best possible PCIe link of a network card.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct PcieLink {
    /// Lanes in use.
    pub lanes: f64,
    /// Speed of each lane in GT/s.
    pub gigatransfers: f64,
    /// Lanes that the card supports.
    pub max_lanes: f64,
    /// Speed that the card supports in GT/s.
    pub max_gigatransfers: f64,
}

impl PcieLink {
    /// Returns the bandwidth after line coding.
    pub fn bits_per_second(&self) -> f64 {
        let coding = if self.gigatransfers < 8.0 {
            0.8
        } else {
            128.0 / 130.0
        };
        self.lanes * self.gigatransfers * 1e9 * coding
    }
}

/// A host's activity during one sub-test.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The length of the recording.
    pub seconds: f64,
    /// The busy share of each core.
    pub core_busy: Vec<f64>,
    /// The largest share that any core spent on interrupts.
    pub interrupt_share: f64,
    /// Cores used by the daemon.
    pub daemon_cores: f64,
    /// Available memory at the end.
    pub memory_available_bytes: Option<u64>,
    /// Increases of kernel counters, without those that are zero.
    pub counters: BTreeMap<String, u64>,
}

impl Usage {
    /// Returns the increase of a counter, such as `rx_crc_errors`.
    pub fn count(&self, name: &str) -> f64 {
        self.counters.get(name).map_or(0.0, |count| *count as f64)
    }

    /// Returns the rate of a byte counter.
    pub fn bits_per_second(&self, name: &str) -> f64 {
        self.count(name) * 8.0 / self.seconds.max(1e-3)
    }

    /// Returns the busy share of the busiest core.
    pub fn busiest_core(&self) -> f64 {
        self.core_busy.iter().copied().fold(0.0, f64::max)
    }
}

/// The result of a name lookup.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Dns {
    /// The time spent waiting.
    pub seconds: f64,
    /// Whether a server answered, even if only to say that there is no name.
    pub answered: bool,
}

impl Endpoint {
    /// Returns whether the host runs sub-tests of its own.
    pub(crate) fn measures(&self) -> bool {
        !self.external || (self.visitor && !self.http_only)
    }

    /// Returns the increase of a counter over all sub-tests.
    pub(crate) fn total(&self, counter: &str) -> f64 {
        self.usage.values().map(|usage| usage.count(counter)).sum()
    }
}
