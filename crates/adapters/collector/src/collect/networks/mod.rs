//! TCP connection counts, round-trip times, throughput and retransmissions by remote network.
//!
//! The collector periodically dumps all connections and processes the dump incrementally, so its
//! cost per round is bounded regardless of the number of connections.

pub(crate) mod diag;

use super::{Collector, Round, Setup};
use crate::limits::{
    CONNECTIONS_PER_ROUND, NETWORKS_GATHERED_MAX, NETWORKS_PAUSE_FACTOR, TOP_NETWORKS,
    TRACKED_CONNECTIONS_MAX,
};
use crate::metrics::{metrics, push, push_labelled};
use diag::{Connection, Dump, TcpInfo};
use peermon_host::CollectError;
use peermon_model::Unit::{BytesPerSecond, Count, PerSecond, Ratio, Seconds};
use peermon_model::{Instant, Metric, Sample};
use rustix::io::Errno;
use rustix::net::AddressFamily;
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

metrics! {
    NETWORKS = &Metric::gauge("peermon_tcp_networks", Count,
        "Number of remote networks (IPv4 /24 or IPv6 /64) with established TCP connections.");
    CONNECTIONS = &Metric::gauge("peermon_tcp_network_connections", Count,
        "Established TCP connections to the network.")
        .with_labels(&["network"]);
    RTT = &Metric::gauge("peermon_tcp_network_rtt_seconds", Seconds,
        "Mean round-trip time of TCP connections to the network.")
        .with_labels(&["network"]);
    RTT_MIN = &Metric::gauge("peermon_tcp_network_rtt_min_seconds", Seconds,
        "Minimum round-trip time observed on TCP connections to the network.")
        .with_labels(&["network"]);
    TX_RATE = &Metric::gauge("peermon_tcp_network_transmit_bytes_per_second", BytesPerSecond,
        "Acknowledged TCP bytes sent to the network per second.")
        .with_labels(&["network"]);
    RX_RATE = &Metric::gauge("peermon_tcp_network_receive_bytes_per_second", BytesPerSecond,
        "TCP bytes received from the network per second.")
        .with_labels(&["network"]);
    RETRANSMITS = &Metric::gauge("peermon_tcp_network_retransmits_per_second", PerSecond,
        "TCP segments retransmitted to the network per second.")
        .with_labels(&["network"]);
    LOSS = &Metric::gauge("peermon_tcp_network_retransmits_ratio", Ratio,
        "Fraction of TCP segments sent to the network that were retransmissions.")
        .with_labels(&["network"]);
    DELIVERY = &Metric::gauge("peermon_tcp_network_delivery_bytes_per_second", BytesPerSecond,
        "Highest recent delivery rate of a TCP connection to the network, excluding \
         application-limited connections.")
        .with_labels(&["network"]);
}

/// Address families to dump. IPv6 sockets can also carry IPv4 connections.
const FAMILIES: [AddressFamily; 2] = [AddressFamily::INET, AddressFamily::INET6];

/// The group that a connection's remote address belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Network {
    Local,
    Remote(IpAddr),
    /// All networks that are not reported individually.
    Other,
}

impl Network {
    fn from_connection(connection: &Connection) -> Network {
        if connection.remote.is_loopback() || connection.remote == connection.local {
            return Network::Local;
        }
        let bits = if connection.remote.is_ipv4() { 24 } else { 64 };
        Network::Remote(network_address(connection.remote, bits))
    }
}

/// Formats the network as a label value, such as `10.1.2.0/24` or `2001:db8::/64`.
impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Network::Local => f.write_str("local"),
            Network::Remote(a) => write!(f, "{a}/{}", if a.is_ipv4() { 24 } else { 64 }),
            Network::Other => f.write_str("other"),
        }
    }
}

fn network_address(address: IpAddr, bits: u32) -> IpAddr {
    match address {
        IpAddr::V4(a) => IpAddr::V4((a.to_bits() & (u32::MAX << (32 - bits))).into()),
        IpAddr::V6(a) => IpAddr::V6((a.to_bits() & (u128::MAX << (128 - bits))).into()),
    }
}

/// Aggregated statistics of the connections to one network.
#[derive(Clone, Default, PartialEq, Debug)]
struct NetworkStats {
    connections: u64,
    rtt_micros: u64,
    rtt_count: u64,
    rtt_min_micros: Option<u32>,
    delivery: Option<u64>,
    /// This and the following counters are increases since the previous scan.
    acked: u64,
    received: u64,
    retransmits: u64,
    segments: u64,
}

impl NetworkStats {
    fn add(&mut self, new: &TcpInfo, previous: Option<&TcpInfo>) {
        self.connections += 1;
        if new.rtt_micros > 0 {
            self.rtt_micros += u64::from(new.rtt_micros);
            self.rtt_count += 1;
        }
        let min_rtt = Some(new.min_rtt_micros).filter(|m| *m > 0 && *m < u32::MAX);
        self.rtt_min_micros = self.rtt_min_micros.into_iter().chain(min_rtt).min();
        self.delivery = self.delivery.max(new.delivery);

        if let Some(old) = previous {
            self.acked = self
                .acked
                .saturating_add(new.acked.saturating_sub(old.acked));
            self.received = self
                .received
                .saturating_add(new.received.saturating_sub(old.received));
            self.retransmits += u64::from(new.retransmits.wrapping_sub(old.retransmits));
            self.segments += u64::from(new.segments.wrapping_sub(old.segments));
        }
    }

    fn merge(&mut self, other: &NetworkStats) {
        self.connections += other.connections;
        self.rtt_micros += other.rtt_micros;
        self.rtt_count += other.rtt_count;
        self.rtt_min_micros = self
            .rtt_min_micros
            .into_iter()
            .chain(other.rtt_min_micros)
            .min();
        self.delivery = self.delivery.max(other.delivery);
        self.acked = self.acked.saturating_add(other.acked);
        self.received = self.received.saturating_add(other.received);
        self.retransmits += other.retransmits;
        self.segments += other.segments;
    }

    fn push_samples(&self, network: Network, seconds: Option<f64>, out: &mut Vec<Sample>) {
        let labels = &[network.to_string()].into();
        let to_seconds = |micros: f64| micros / 1e6;
        push_labelled(out, CONNECTIONS, labels, self.connections);
        if self.rtt_count > 0 {
            push_labelled(
                out,
                RTT,
                labels,
                to_seconds(self.rtt_micros as f64 / self.rtt_count as f64),
            );
        }
        self.rtt_min_micros
            .into_iter()
            .for_each(|m| push_labelled(out, RTT_MIN, labels, to_seconds(f64::from(m))));
        self.delivery
            .into_iter()
            .for_each(|d| push_labelled(out, DELIVERY, labels, d));

        let Some(seconds) = seconds.filter(|s| *s > 0.0) else {
            return;
        };
        for (metric, n) in [
            (TX_RATE, self.acked),
            (RX_RATE, self.received),
            (RETRANSMITS, self.retransmits),
        ] {
            push_labelled(out, metric, labels, n as f64 / seconds);
        }
        if self.segments > 0 {
            push_labelled(
                out,
                LOSS,
                labels,
                (self.retransmits as f64 / self.segments as f64).min(1.0),
            );
        }
    }
}

/// Per-connection counters from one scan, keyed by socket cookie.
#[derive(Default)]
struct Snapshot {
    at: Instant,
    connections: HashMap<u64, TcpInfo>,
    /// Whether all connections fitted. If so, an unknown connection in the next scan must be new.
    complete: bool,
}

/// A scan in progress.
struct Scan {
    family: usize,
    dump: Dump,
    by_network: HashMap<Network, NetworkStats>,
    snapshot: Snapshot,
    spent: Duration,
}

struct Networks {
    is_host: bool,
    next_scan: Option<Instant>,
    scan: Option<Scan>,
    previous: Option<Snapshot>,
    samples: Vec<Sample>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let is_host = setup.root.is_host();
    Box::new(Networks {
        is_host,
        next_scan: None,
        scan: None,
        previous: None,
        samples: Vec::new(),
    })
}

impl Collector for Networks {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        if !self.is_host {
            return Ok(());
        }

        let started = std::time::Instant::now();
        let mut result = Ok(());
        if self.scan.is_none() && self.next_scan.is_none_or(|at| round.now >= at) {
            // `finish_scan` postpones this if the scan turns out to be expensive.
            self.next_scan = Some(round.now + round.interval);
            self.scan = Scan::start(round.now);
        }

        if let Some(mut scan) = self.scan.take() {
            match scan.advance(self.previous.as_ref()) {
                Ok(true) => {
                    scan.spent += started.elapsed();
                    self.finish_scan(scan, round.interval);
                }
                Ok(false) => {
                    scan.spent += started.elapsed();
                    self.scan = Some(scan);
                }
                Err(e) => {
                    result = Err(CollectError::Other(format!(
                        "cannot list TCP connections: {e}"
                    )));
                }
            }
        }

        out.extend_from_slice(&self.samples);
        result
    }
}

impl Networks {
    fn finish_scan(&mut self, scan: Scan, interval: Duration) {
        let at = scan.snapshot.at;
        let seconds = self.previous.as_ref().map(|f| at.since(f.at).as_secs_f64());
        self.samples = to_samples(scan.by_network, seconds);
        self.previous = Some(scan.snapshot);
        self.next_scan = Some(at + interval.max(scan.spent * NETWORKS_PAUSE_FACTOR));
    }
}

impl Scan {
    /// Starts a scan, or returns `None` if sock_diag is unavailable.
    fn start(now: Instant) -> Option<Scan> {
        let dump = Dump::start(FAMILIES[0]).ok()?;
        let snapshot = Snapshot {
            at: now,
            complete: true,
            ..Snapshot::default()
        };
        Some(Scan {
            family: 0,
            dump,
            by_network: HashMap::new(),
            snapshot,
            spent: Duration::ZERO,
        })
    }

    /// Processes about [`CONNECTIONS_PER_ROUND`] connections. Returns `true` when the scan is
    /// complete.
    fn advance(&mut self, previous: Option<&Snapshot>) -> rustix::io::Result<bool> {
        let mut processed = 0;
        while processed < CONNECTIONS_PER_ROUND {
            let by_network = &mut self.by_network;
            let snapshot = &mut self.snapshot;
            let done = self.dump.read_batch(|c| {
                processed += 1;
                add_connection(by_network, snapshot, previous, &c);
            });
            match done {
                Ok(false) => continue,
                // Treat an unsupported address family or request as an empty result.
                Ok(true) | Err(Errno::NOENT | Errno::OPNOTSUPP | Errno::INVAL | Errno::AGAIN) => {}
                Err(e) => return Err(e),
            }

            self.family += 1;
            match FAMILIES.get(self.family) {
                Some(family) => self.dump = Dump::start(*family)?,
                None => return Ok(true),
            }
        }
        Ok(false)
    }
}

fn add_connection(
    by_network: &mut HashMap<Network, NetworkStats>,
    snapshot: &mut Snapshot,
    previous: Option<&Snapshot>,
    connection: &Connection,
) {
    let network = match Network::from_connection(connection) {
        n if by_network.len() < NETWORKS_GATHERED_MAX || by_network.contains_key(&n) => n,
        _ => Network::Other,
    };

    let zero = TcpInfo::default();
    let old = previous.and_then(|f| {
        f.connections
            .get(&connection.cookie)
            .or_else(|| f.complete.then_some(&zero))
    });
    by_network
        .entry(network)
        .or_default()
        .add(&connection.info, old);

    if snapshot.connections.len() < TRACKED_CONNECTIONS_MAX {
        snapshot
            .connections
            .insert(connection.cookie, connection.info);
    } else {
        snapshot.complete = false;
    }
}

/// Returns samples for the busiest networks, with the remainder aggregated as `other`.
fn to_samples(mut by_network: HashMap<Network, NetworkStats>, seconds: Option<f64>) -> Vec<Sample> {
    let mut out = Vec::new();
    let mut rest = by_network.remove(&Network::Other).unwrap_or_default();
    push(&mut out, NETWORKS, by_network.len() as u64);

    let mut ranked: Vec<_> = by_network.into_iter().collect();
    let weight = |s: &NetworkStats| (s.acked.saturating_add(s.received), s.connections);
    ranked.sort_by(|(a, x), (b, y)| {
        weight(y)
            .cmp(&weight(x))
            .then_with(|| a.to_string().cmp(&b.to_string()))
    });

    for (rank, (network, stats)) in ranked.iter().enumerate() {
        if rank < TOP_NETWORKS {
            stats.push_samples(*network, seconds, &mut out);
        } else {
            rest.merge(stats);
        }
    }
    if rest.connections > 0 {
        rest.push_samples(Network::Other, seconds, &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::value_of;

    fn connection(
        cookie: u64,
        remote: &str,
        acked: u64,
        retransmits: u32,
        segments: u32,
    ) -> Connection {
        let info = TcpInfo {
            rtt_micros: 2000,
            min_rtt_micros: 900,
            retransmits,
            segments,
            acked,
            received: 10,
            delivery: Some(7),
        };
        Connection {
            cookie,
            local: "10.0.0.1".parse().expect("an address"),
            remote: remote.parse().expect("an address"),
            info,
        }
    }

    fn aggregate(
        connections: &[Connection],
        previous: Option<&Snapshot>,
    ) -> (HashMap<Network, NetworkStats>, Snapshot) {
        let mut by_network = HashMap::new();
        let mut snapshot = Snapshot {
            complete: true,
            ..Snapshot::default()
        };
        connections
            .iter()
            .for_each(|c| add_connection(&mut by_network, &mut snapshot, previous, c));
        (by_network, snapshot)
    }

    #[test]
    fn remote_addresses_map_to_network_names() {
        for (remote, name) in [
            ("10.1.2.3", "10.1.2.0/24"),
            ("127.0.0.9", "local"),
            ("10.0.0.1", "local"),
            ("::1", "local"),
            ("2001:db8:0:1:2:3:4:5", "2001:db8:0:1::/64"),
        ] {
            assert_eq!(
                Network::from_connection(&connection(1, remote, 0, 0, 0)).to_string(),
                name
            );
        }
    }

    #[test]
    fn rates_cover_interval_between_scans() {
        let (by_network, first) = aggregate(
            &[
                connection(1, "10.1.2.3", 1000, 1, 100),
                connection(2, "127.0.0.1", 5, 0, 5),
            ],
            None,
        );
        let samples = to_samples(by_network, None);
        assert_eq!(
            value_of(
                &samples,
                "peermon_tcp_network_connections{network=10.1.2.0/24}"
            ),
            Some(1.0)
        );
        assert_eq!(
            value_of(
                &samples,
                "peermon_tcp_network_transmit_bytes_per_second{network=10.1.2.0/24}"
            ),
            None,
            "the first scan has no rates"
        );

        // Connection 1 continues, 2 has closed, and 3 is new.
        let (by_network, _) = aggregate(
            &[
                connection(1, "10.1.2.3", 5000, 3, 150),
                connection(3, "10.1.2.9", 1000, 0, 50),
            ],
            Some(&first),
        );
        let samples = to_samples(by_network, Some(10.0));
        for (name, expected) in [
            ("peermon_tcp_networks", Some(1.0)),
            (
                "peermon_tcp_network_connections{network=10.1.2.0/24}",
                Some(2.0),
            ),
            (
                "peermon_tcp_network_rtt_seconds{network=10.1.2.0/24}",
                Some(0.002),
            ),
            (
                "peermon_tcp_network_rtt_min_seconds{network=10.1.2.0/24}",
                Some(0.0009),
            ),
            (
                "peermon_tcp_network_transmit_bytes_per_second{network=10.1.2.0/24}",
                Some(500.0),
            ),
            (
                "peermon_tcp_network_receive_bytes_per_second{network=10.1.2.0/24}",
                Some(1.0),
            ),
            (
                "peermon_tcp_network_retransmits_per_second{network=10.1.2.0/24}",
                Some(0.2),
            ),
            (
                "peermon_tcp_network_retransmits_ratio{network=10.1.2.0/24}",
                Some(0.02),
            ),
            (
                "peermon_tcp_network_delivery_bytes_per_second{network=10.1.2.0/24}",
                Some(7.0),
            ),
            ("peermon_tcp_network_connections{network=local}", None),
        ] {
            assert_eq!(value_of(&samples, name), expected, "{name}");
        }
    }

    #[test]
    fn excess_networks_are_aggregated() {
        let connections: Vec<_> = (0..5000_u32)
            .map(|i| {
                connection(
                    u64::from(i),
                    &format!("10.{}.{}.1", 1 + i / 250, i % 250),
                    1,
                    0,
                    1,
                )
            })
            .collect();
        let (by_network, snapshot) = aggregate(&connections, None);
        assert!(by_network.len() <= NETWORKS_GATHERED_MAX + 1 && snapshot.complete);
        let samples = to_samples(by_network, None);
        let counts: Vec<f64> = samples
            .iter()
            .filter(|s| s.metric.is(CONNECTIONS))
            .map(|s| s.value)
            .collect();
        assert_eq!(
            (counts.len(), counts.iter().sum::<f64>()),
            (TOP_NETWORKS + 1, 5000.0)
        );
    }
}
