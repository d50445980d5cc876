//! Messages from the coordinator of a test to its two ends.

use crate::measure::tcp::Token;
use peermon_api::{Call, Route, Subscribe};
use peermon_diagnosis::Endpoint;
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The seconds that a user may choose for a transfer.
pub(crate) const DURATIONS: RangeInclusive<f64> = 1.0..=60.0;
/// The time that a step may take beyond its nominal duration.
pub(crate) const STEP_MARGIN: Duration = Duration::from_secs(15);

/// Reserves a node for a test and opens its ports, until the stream is dropped.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Open {
    pub(crate) own: IpAddr,
    pub(crate) other: IpAddr,
    /// The node at `other`, or `None` for a server outside the cluster.
    pub(crate) member: Option<NodeId>,
}

impl Subscribe for Open {
    type Item = Opened;
    const ROUTE: Route = Route::peer("paths/open").timeout(STEP_MARGIN);
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Opened {
    pub(crate) session: String,
    pub(crate) endpoint: Endpoint,
    pub(crate) target: Target,
    pub(crate) max_rate: Option<f64>,
    pub(crate) max_duration: Duration,
    /// Always true. Without it, a coordinator of 1.0.0 omits the actions from [`Action::SourceSeen`] on.
    #[serde(default)]
    pub(crate) has_follow_ups: bool,
}

/// How to reach one end. Only members have a token.
#[derive(Clone, Debug, Serialize, Deserialize, Copy, PartialEq)]
pub(crate) struct Target {
    pub(crate) udp: SocketAddr,
    pub(crate) tcp: SocketAddr,
    pub(crate) token: Option<Token>,
}

/// Asks a node how to reach it, if it has a session with the caller as the other end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadTarget {}

impl Call for ReadTarget {
    type Response = Option<Target>;
    const ROUTE: Route = Route::peer("paths/target");
}

/// Runs one action in a session. The node applies its own limits to `duration` and `rate`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) session: String,
    pub(crate) action: Action,
    pub(crate) target: Target,
    pub(crate) duration: Duration,
    pub(crate) rate: Option<f64>,
}

impl Call for Step {
    type Response = serde_json::Value;
    const ROUTE: Route = Route::peer("paths/step").timeout(Duration::from_secs(90));
}

#[derive(Clone, Debug, Serialize, Deserialize, Copy)]
pub(crate) enum Action {
    /// Returns the `Usage` since the previous such step.
    Usage,
    /// Returns a `Leg` with the route and the result of a TCP connection attempt.
    Reach,
    /// Returns light `Probes`.
    Latency,
    /// Returns a `Transfer`.
    Tcp { streams: u32, fill_queue: bool },
    /// Returns `Probes` sent at the step's rate.
    Udp,
    /// Returns a `Transfer`.
    Iperf3 { reverse: bool },
    /// Returns the write and read speed.
    Disk,
    /// Returns the `Dns` lookup that started with the session.
    Dns,
    /// Returns `Probes` with the round trip of one TCP handshake, if it succeeds.
    Handshake,
    /// Returns the address from which the other end's first connection came, if there was one.
    SourceSeen,
    /// Returns a `Transfer` whose packets fit the path MTU that this end has measured.
    SmallSegments,
    /// Returns a `UdpStream` that exceeds the path's capacity, but not the step's rate.
    Overload { packet_bytes: u32 },
    /// Returns a `UdpStream` sent at the step's rate.
    Paced { packet_bytes: u32 },
}
