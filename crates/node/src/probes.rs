//! Schedules the probe work that depends on the membership. The caller runs the probes.

use peermon_health::Peers;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, PeerFault, Snapshot};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Base interval between HTTP probes.
const HTTP_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum multiple of the base interval in large clusters.
const HTTP_INTERVAL_FACTOR_MAX: u32 = 30;
/// Interval between peer samples while the membership is stable.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before the first sample, which allows time to join the cluster.
const SAMPLE_INITIAL_DELAY: Duration = Duration::from_secs(2);
/// Number of peers whose names the resolver probe looks up.
const SAMPLE_PEERS_MAX: usize = 16;

/// A peer whose HTTP API should be probed.
#[derive(Debug)]
pub struct HttpProbe {
    /// The peer's ID.
    pub id: NodeId,
    /// The peer's name.
    pub name: String,
    /// The addresses of its API.
    pub addresses: Vec<SocketAddr>,
}

/// Round-robin HTTP probes of the peers that expose their API.
#[derive(Debug)]
pub(crate) struct HttpSchedule {
    next: Instant,
    /// Round-robin cursors over all peers and over failing peers.
    last: [Option<NodeId>; 2],
    /// Whether the last probe went to a failing peer.
    retrying: bool,
    /// The snapshot generation that `targets` was computed for.
    generation: u64,
    /// The indices of the peers that expose their API.
    targets: Vec<usize>,
}

impl HttpSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        HttpSchedule {
            next: now + HTTP_INTERVAL,
            last: [None; 2],
            retrying: false,
            generation: 0,
            targets: Vec::new(),
        }
    }

    /// Passes a due probe to `start`. Returns the failing peers that no longer expose their API.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        peers: &Peers,
        start: impl FnOnce(HttpProbe) -> bool,
    ) -> Vec<NodeId> {
        if self.next > now {
            return Vec::new();
        }

        if self.generation != snapshot.generation {
            self.generation = snapshot.generation;
            let nodes = snapshot.nodes.iter().enumerate();
            let others = nodes.filter(|(_, n)| n.record.id != snapshot.me && api_port(n).is_some());
            self.targets = others.map(|(index, _)| index).collect();
        }
        let targets = self.targets.iter().map(|index| &snapshot.nodes[*index]);
        let targets: Vec<_> = targets.filter(is_alive).collect();

        // If targets are few, limit the cluster's total to about four probes per second per target.
        let alive = snapshot.nodes.iter().filter(is_alive).count();
        let factor = u32::try_from(alive / (8 * targets.len().max(1))).unwrap_or(u32::MAX);
        self.next = now + HTTP_INTERVAL * factor.clamp(1, HTTP_INTERVAL_FACTOR_MAX);

        let mut closed = Vec::new();
        let mut failing = Vec::new();
        for (id, fault) in peers.http_failures() {
            let Some(node) = snapshot.node(&id) else {
                continue;
            };
            if api_port(node).is_none() {
                closed.push(id);
            } else if matches!(fault, PeerFault::Connect | PeerFault::Data) && is_alive(&node) {
                failing.push(node);
            }
        }

        // Every second probe goes to a failing peer, to detect recovery quickly.
        self.retrying = !self.retrying && !failing.is_empty();
        let candidates = if self.retrying { failing } else { targets };
        let cursor = &mut self.last[usize::from(self.retrying)];

        // Start after the local ID, so that nodes started together probe different peers.
        let last = cursor.unwrap_or(snapshot.me);
        let next = candidates.get(candidates.partition_point(|n| n.record.id <= last));
        if let Some(node) = next.or(candidates.first())
            && let Some(port) = api_port(node)
            && start(HttpProbe {
                id: node.record.id,
                name: node.record.name.to_string(),
                addresses: ips(node).map(|ip| SocketAddr::new(ip, port)).collect(),
            })
        {
            *cursor = Some(node.record.id);
        }
        closed
    }
}

/// The part of the membership that the self-probes use.
#[derive(Debug)]
pub struct PeerSample {
    /// The names and addresses of some live peers.
    pub peers: Vec<(String, Vec<IpAddr>)>,
    /// The number of live members.
    pub members: usize,
}

/// Decides when the self-probes get a new [`PeerSample`].
#[derive(Debug)]
pub struct PeerSampler {
    next: Instant,
    /// The peers in the last sample.
    peers: Vec<(String, Vec<IpAddr>)>,
}

impl PeerSampler {
    /// Creates a sampler for probes that start at `now`.
    pub fn new(now: Instant) -> Self {
        PeerSampler {
            next: now + SAMPLE_INITIAL_DELAY,
            peers: Vec::new(),
        }
    }

    /// Returns a sample if one is due. A change is due immediately, because DNS may reflect it.
    pub fn poll(&mut self, now: Instant, snapshot: &Snapshot) -> Option<PeerSample> {
        let alive = snapshot.nodes.iter().filter(is_alive);
        let others = alive.clone().filter(|n| n.record.id != snapshot.me);
        let peers = others.map(|n| (n.record.name.to_string(), ips(n).collect()));
        let peers: Vec<_> = peers.take(SAMPLE_PEERS_MAX).collect();
        if now < self.next && peers == self.peers {
            return None;
        }

        self.next = now + SAMPLE_INTERVAL;
        self.peers.clone_from(&peers);
        let members = alive.count();
        Some(PeerSample { peers, members })
    }
}

fn is_alive(node: &&NodeEntry) -> bool {
    node.state == MemberState::Alive
}

fn ips(node: &NodeEntry) -> impl Iterator<Item = IpAddr> {
    node.record.addresses.iter().map(|a| a.ip().to_canonical())
}

/// Returns the port of a node's HTTP API, if peers can connect to it.
fn api_port(node: &NodeEntry) -> Option<u16> {
    let port = node.record.facts.number("api.port")?;
    ((1.0..65_536.0).contains(&port) && !node.record.addresses.is_empty()).then_some(port as u16)
}
