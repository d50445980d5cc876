//! The raw results of a path test. Anything that was not measured is `None`.

use crate::host::Endpoint;
use crate::stream::UdpStream;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Everything measured between hosts A and B.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Measurements {
    /// Host A.
    pub a: Endpoint,
    /// Host B.
    pub b: Endpoint,
    /// Probes from A on the idle path.
    pub latency: Option<Probes>,
    /// From A to B.
    pub forward: Leg,
    /// From B to A.
    pub reverse: Leg,
    /// The rate limit of the test itself.
    pub cap_bits_per_second: Option<f64>,
    /// The throughput that the user expects.
    pub expected_bits_per_second: Option<f64>,
    /// Why the test ended early.
    pub interrupted: Option<String>,
}

/// The measurements of one direction.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Leg {
    /// Routers, MTU and capacity.
    pub route: Option<Route>,
    /// Why no TCP connection could be made.
    pub connect_error: Option<String>,
    /// The sender's own address on its first TCP connection.
    pub source: Option<SocketAddr>,
    /// Where the receiver saw that connection come from.
    pub source_seen: Option<SocketAddr>,
    /// One TCP stream with the host's own settings.
    pub tcp: Option<Transfer>,
    /// One TCP stream whose segments fit through an MTU black hole.
    pub small_segments: Option<Transfer>,
    /// Full-size UDP packets, slightly faster than the path carries them.
    pub overload: Option<UdpStream>,
    /// Full-size UDP packets, slower than the path carries them.
    pub large_packets: Option<UdpStream>,
    /// Many small UDP packets, much slower than the path carries them.
    pub small_packets: Option<UdpStream>,
    /// One TCP stream that is slower than the first. It stands in for `large_packets` where there is no UDP.
    pub paced: Option<Transfer>,
    /// One Reno stream, which fills the bottleneck's queue.
    pub loaded: Option<Transfer>,
    /// Several TCP streams.
    pub parallel: Option<Transfer>,
    /// One TCP stream while another runs the opposite way.
    pub bidirectional: Option<Transfer>,
    /// Large UDP packets at a set rate.
    pub udp: Option<Probes>,
}

impl Leg {
    /// Returns the throughput of one TCP stream in bits per second.
    pub fn throughput(&self) -> Option<f64> {
        self.tcp.as_ref().map(|tcp| tcp.bits_per_second)
    }

    /// Returns the overload, if enough of it was answered to show what the path does under load.
    pub fn answered_overload(&self) -> Option<&UdpStream> {
        self.overload.as_ref().filter(|it| !it.slices.is_empty())
    }
}

/// The route in one direction.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// Whether the destination answered over UDP.
    pub reachable: bool,
    /// The number of routers, from the TTL on arrival.
    pub routers: Option<u8>,
    /// The routers in order. Silent ones are `None`.
    pub hops: Vec<Option<Hop>>,
    /// The largest IP packet that arrived.
    pub mtu: Option<u32>,
    /// Whether the sender was told that larger packets are too big.
    pub mtu_signalled: bool,
    /// A rough estimate from the spacing of packet trains.
    pub capacity_bits_per_second: Option<f64>,
}

/// A router that answered.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Hop {
    /// The source of its ICMP message.
    pub address: IpAddr,
    /// The round-trip time.
    pub rtt_seconds: f64,
}

/// The result of a series of probes.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Probes {
    /// Probes sent.
    pub sent: u32,
    /// Probes answered.
    pub received: u32,
    /// Additional answers.
    pub duplicates: u32,
    /// The rate at which payload was sent.
    pub bits_per_second: f64,
    /// Round-trip time, without the time spent in the reflector.
    pub rtt: Option<Delay>,
    /// Towards the reflector.
    pub outbound: Option<OneWay>,
    /// Back from the reflector.
    pub inbound: Option<OneWay>,
    /// Whether the reflector numbers its own packets.
    pub loss_direction_known: bool,
    /// The bound on the error of one-way delays. Without synchronised clocks, the fastest probe is
    /// assumed to take equally long each way, and the bound is half of its round trip.
    pub clock_uncertainty_seconds: f64,
}

impl Probes {
    /// Returns the share of probes without an answer.
    pub fn loss(&self) -> f64 {
        f64::from(self.sent.saturating_sub(self.received)) / f64::from(self.sent.max(1))
    }
}

/// What happened to probes in one direction.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct OneWay {
    /// Packets whose fate is known.
    pub sent: u32,
    /// Packets lost.
    pub lost: u32,
    /// Packets that arrived after a later one.
    pub reordered: u32,
    /// One-way delay.
    pub delay: Delay,
    /// Packets by delay in milliseconds. Kept for idle probes.
    pub histogram: BTreeMap<String, u32>,
}

impl OneWay {
    /// Returns the share of packets lost.
    pub fn loss(&self) -> f64 {
        f64::from(self.lost) / f64::from(self.sent.max(1))
    }

    /// Returns the share of packets reordered.
    pub fn reordering(&self) -> f64 {
        f64::from(self.reordered) / f64::from(self.sent.max(1))
    }
}

/// A distribution of delays.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Delay {
    /// The minimum.
    pub min_seconds: f64,
    /// The median.
    pub median_seconds: f64,
    /// The 95th percentile.
    pub p95_seconds: f64,
    /// The mean difference between consecutive delays.
    pub jitter_seconds: f64,
}

impl Delay {
    /// Summarises delays given in the order of measurement. Returns `None` if there are none.
    pub fn from_samples(mut samples: Vec<f64>) -> Option<Delay> {
        let variation = samples
            .windows(2)
            .fold(0.0, |sum, pair| sum + (pair[1] - pair[0]).abs());
        samples.sort_by(f64::total_cmp);
        Some(Delay {
            min_seconds: *samples.first()?,
            median_seconds: samples[samples.len() / 2],
            p95_seconds: samples[samples.len() * 95 / 100],
            jitter_seconds: variation / (samples.len() - 1).max(1) as f64,
        })
    }
}

/// A TCP transfer.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Transfer {
    /// The number of connections.
    pub streams: u32,
    /// The duration.
    pub seconds: f64,
    /// Payload delivered.
    pub bytes: u64,
    /// The delivery rate after the warm-up.
    pub bits_per_second: f64,
    /// The sender's statistics.
    pub tcp_info: Option<TcpInfo>,
    /// The receiver's statistics, if the sender has none.
    pub arrivals: Option<Arrivals>,
    /// The round-trip time during the transfer.
    pub rtt: Option<Delay>,
}

/// What the receiver's `TCP_INFO` shows of a transfer, after the warm-up.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Arrivals {
    /// Data segments received.
    pub segments: u64,
    /// How many of them arrived while an earlier one was missing.
    pub after_gap: u64,
}

/// The sender's `TCP_INFO`. Counts cover all streams, and other values describe the first.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TcpInfo {
    /// Data segments sent after the warm-up, in which even a healthy path drops some.
    pub segments: u64,
    /// How many of them were retransmissions.
    pub retransmits: u64,
    /// How often a segment was acknowledged after a later one.
    pub reordered: u64,
    /// The path MTU that the sender has learnt.
    pub path_mtu_bytes: Option<u32>,
    /// The segment size.
    pub mss_bytes: u32,
    /// The lowest round-trip time.
    pub min_rtt_seconds: f64,
    /// The final congestion window.
    pub congestion_window_bytes: u64,
    /// The receiver's largest window.
    pub receive_window_bytes: Option<u32>,
    /// Whether window scaling was negotiated.
    pub window_scaling: Option<bool>,
    /// The share of time spent waiting for the receiver.
    pub receive_window_limited: Option<f64>,
    /// The share of time limited by the send buffer.
    pub send_buffer_limited: Option<f64>,
    /// The share of time with nothing to send.
    pub idle: Option<f64>,
}

impl TcpInfo {
    /// Returns the share of segments that were retransmissions.
    pub fn retransmitted(&self) -> f64 {
        self.retransmits as f64 / self.segments.max(1) as f64
    }
}
