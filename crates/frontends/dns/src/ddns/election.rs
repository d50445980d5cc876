//! Elects one of the updaters for a name.

use super::exchange::RecordSet;
use hickory_proto::rr::Name;
use peermon_api::{BestNode, NodeView, State, choose_stably};
use peermon_model::{Instant, rendezvous};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The notice topic under which updaters announce their DNS name.
pub const TOPIC: &str = "dns.keeper";
/// Delay before a new updater may lead, so that its notice can spread and its node table can fill.
pub const STARTUP_DELAY: Duration = Duration::from_secs(6);
/// Time for which an updater yields to a competing one that it cannot reach.
pub const YIELD_DURATION: Duration = Duration::from_secs(60);
/// Maximum length of a DNS name, limited by the size of a notice.
pub const NAME_BYTES_MAX: usize = peermon_model::limits::NOTICE_TEXT_BYTES_MAX;

/// Returns the notice text for `name`: lowercase, without the trailing dot.
pub fn announcement(name: &Name) -> String {
    name.to_lowercase()
        .to_ascii()
        .trim_end_matches('.')
        .to_string()
}

/// Returns a node's rank in the election for `name`. The lowest rank wins.
///
/// This is rendezvous hashing, so different names get different leaders.
pub fn election_rank(name: &str, id: &str) -> u64 {
    rendezvous::hash(&format!("{name} {id}"))
}

/// The cluster state on which an updater bases a decision.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    /// All nodes.
    pub nodes: &'a [NodeView],
    /// Eligible nodes, best first.
    pub best: &'a [BestNode],
}

/// The local updater's role in the election.
#[derive(Clone, Debug, PartialEq)]
pub enum Leadership {
    /// This node sends the updates.
    Leader,
    /// This updater is waiting for [`STARTUP_DELAY`].
    Starting,
    /// This node's record does not contain its notice.
    NotAnnounced,
    /// Another node leads. Contains its name and ID.
    Follower(String, String),
    /// An unreachable updater is writing the records. Contains its short ID.
    Yielding(String),
}

/// Elects the leader for a name and selects the addresses to publish.
#[derive(Debug)]
pub struct Election {
    name: String,
    started: Instant,
    /// IDs of the currently published nodes.
    selected: Vec<String>,
    /// The ID of the updater being yielded to, and the time at which yielding ends.
    yielding: Option<(String, Instant)>,
    has_written: bool,
}

impl Election {
    /// Creates the state of an updater whose startup delay begins at `now`.
    pub fn new(name: &Name, now: Instant) -> Election {
        Election {
            name: announcement(name),
            started: now,
            selected: Vec::new(),
            yielding: None,
            has_written: false,
        }
    }

    /// Restarts the startup delay. Call this after reconnecting to the daemon.
    pub fn restart(&mut self, now: Instant) {
        self.started = now;
    }

    /// Returns this node's current role.
    pub fn leadership(&mut self, view: ClusterView<'_>, now: Instant) -> Leadership {
        if now.since(self.started) < STARTUP_DELAY {
            return Leadership::Starting;
        }
        let Some(local) = view.nodes.iter().find(|n| n.this && self.announces(n)) else {
            return Leadership::NotAnnounced;
        };
        if let Some((id, until)) = &self.yielding {
            if now < *until {
                return Leadership::Yielding(id.get(..8).unwrap_or(id).to_string());
            }
            self.yielding = None;
        }

        let is_candidate = |n: &&NodeView| n.state.is_live() && self.announces(n);
        match view
            .nodes
            .iter()
            .filter(is_candidate)
            .min_by_key(|n| (election_rank(&self.name, &n.id), &n.id))
        {
            Some(leader) if leader.id != local.id => {
                // If this node leads again later, finding the other leader's marker is not a
                // conflict.
                self.has_written = false;
                Leadership::Follower(leader.name.clone(), leader.id.clone())
            }
            _ => Leadership::Leader,
        }
    }

    fn announces(&self, node: &NodeView) -> bool {
        node.notices
            .iter()
            .any(|n| n.topic == TOPIC && n.text == self.name)
    }

    /// Returns the addresses of up to `n` nodes, preferring those already published (see
    /// [`choose_stably`]).
    pub fn desired_addresses(&mut self, view: ClusterView<'_>, n: usize) -> BTreeSet<IpAddr> {
        self.selected = choose_stably(&self.selected, view.best, n);
        let addresses = |id: &String| {
            let node = view.nodes.iter().find(|n| n.id == *id);
            node.map_or(Vec::new(), one_of_each_family)
        };
        self.selected.iter().flat_map(addresses).collect()
    }

    /// Returns whether this node may replace `current`.
    ///
    /// Returns `false` and starts yielding if an unreachable updater with a lower rank has
    /// overwritten this node's update.
    pub fn may_overwrite(
        &mut self,
        current: &RecordSet,
        view: ClusterView<'_>,
        local_id: &str,
        now: Instant,
    ) -> bool {
        let Some(writer) = current.writer().filter(|w| *w != local_id) else {
            return true;
        };
        let visible = view
            .nodes
            .iter()
            .any(|n| n.id == writer && n.state.is_live());
        let has_priority = election_rank(&self.name, writer) < election_rank(&self.name, local_id);

        // Before this node's first write, the marker is just left over from the previous leader.
        if self.has_written && !visible && has_priority {
            self.yielding = Some((writer.to_string(), now + YIELD_DURATION));
            self.has_written = false;
            return false;
        }
        true
    }

    /// Records that the server accepted an update from this node.
    pub fn record_write(&mut self) {
        self.has_written = true;
    }

    /// Returns whether another live node runs an updater for this name.
    pub fn has_standby(&self, view: ClusterView<'_>) -> bool {
        let others = view.nodes.iter().filter(|n| !n.this);
        others
            .into_iter()
            .any(|n| n.state == State::Alive && self.announces(n))
    }
}

/// Returns a node's first IPv4 and first IPv6 address, skipping unspecified and link-local ones.
fn one_of_each_family(node: &NodeView) -> Vec<IpAddr> {
    let addresses: Vec<IpAddr> = node
        .addresses
        .iter()
        .filter_map(|a| Some(a.parse::<SocketAddr>().ok()?.ip().to_canonical()))
        .collect();
    let usable = |a: &&IpAddr| match a {
        IpAddr::V4(a) => !a.is_unspecified() && !a.is_link_local(),
        IpAddr::V6(a) => !a.is_unspecified() && !a.is_unicast_link_local(),
    };

    let v4 = addresses.iter().filter(usable).find(|a| a.is_ipv4());
    let v6 = addresses.iter().filter(usable).find(|a| a.is_ipv6());
    v4.into_iter().chain(v6).copied().collect()
}
