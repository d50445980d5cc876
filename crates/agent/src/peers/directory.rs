//! Tells the transport where peers are and which members can relay to them.

use super::dial_back::Requests;
use super::membership::Membership;
use super::versions;
use crate::process::clock;
use crate::process::log::LogRateLimiter;
use crate::threads::shared::Shared;
use peermon_api::Error;
use peermon_model::{MemberState, NodeEntry, NodeId, rendezvous};
use peermon_runtime::is_live;
use peermon_transport::{Access, Directory, Target};
use peermon_trust::NodeKey;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// Relays to try for a peer. Each one may gossip a request to dial back.
const RELAYS_MAX: usize = 4;

/// Implements [`Directory`] with the cluster table.
pub(crate) struct PeerDirectory {
    shared: Arc<Shared>,
    membership: Arc<Membership>,
    pub(super) dial_back: Arc<Requests>,
    refusal_log: Mutex<LogRateLimiter<IpAddr>>,
}

impl PeerDirectory {
    pub(crate) fn new(shared: &Arc<Shared>, membership: &Arc<Membership>) -> Self {
        PeerDirectory {
            shared: Arc::clone(shared),
            membership: Arc::clone(membership),
            dial_back: Arc::default(),
            refusal_log: Mutex::default(),
        }
    }
}

impl Directory for PeerDirectory {
    fn key(&self) -> NodeKey {
        self.membership.key()
    }

    fn allows(&self, address: IpAddr) -> bool {
        if self.membership.allows(address) {
            return true;
        }

        let mut log = self
            .refusal_log
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(suppressed) = log.check(clock::now(), address) {
            let reason = "the address is not in gossip.allow";
            tracing::debug!(from = %address, reason, suppressed, "refused a peer connection");
        }
        false
    }

    fn proof(&self) -> String {
        self.membership.proof()
    }

    fn access(&self, peer: NodeId, proof: &str) -> Access {
        self.membership.access(peer, proof)
    }

    fn target(&self, peer: NodeId) -> Result<Target, Error> {
        let table = self.shared.snapshot.load();
        let Some(node) = table.node(&peer) else {
            let located = self.shared.features.located.get(peer).ok_or_else(|| {
                let id = peer.short();
                Error::Unavailable(format!("node {id} is not a member; see `peermon nodes`"))
            })?;
            let mut target = located.target;
            target
                .addresses
                .retain(|address| self.membership.allows(address.ip()));
            return Ok(target);
        };

        let name = node.record.name.to_string();
        if !is_live(node) {
            return Err(Error::Unavailable(format!(
                "cannot query {name}: its state is {}; \
                 `peermon status {name} --info` has its last known values",
                node.state
            )));
        }
        versions::check(&node.record).map_err(Error::Unavailable)?;

        let mut addresses = node.record.addresses.clone();
        addresses.retain(|address| self.membership.allows(address.ip()));
        Ok(Target { name, addresses })
    }

    fn relays(&self, peer: NodeId) -> Vec<NodeId> {
        let table = self.shared.snapshot.load();
        let Some(target) = table.node(&peer) else {
            let located = self.shared.features.located.get(peer);
            return located.map(|located| located.relay).into_iter().collect();
        };
        if !may_be_firewalled(target) {
            return Vec::new();
        }

        let alive = table
            .nodes
            .iter()
            .filter(|node| node.state == MemberState::Alive);
        let others = alive
            .map(|node| node.record.id)
            .filter(|id| ![peer, table.me].contains(id));
        let ranked = rendezvous::rank(&format!("relay/{peer}"), others);

        // Prefer members that this node reaches, alternating between zones.
        let mut seen = [[0; 2]; 2];
        let mut relays = Vec::new();
        for node in ranked.iter().filter_map(|id| table.node(id)) {
            let unreachable = node.avoided.is_some() || self.dial_back.contains(node.record.id);
            let other_zone = node.record.zone != target.record.zone;
            let position = &mut seen[usize::from(unreachable)][usize::from(other_zone)];
            *position += 1;
            relays.push((unreachable, *position, other_zone, node.record.id));
        }
        relays.sort_unstable();
        relays
            .into_iter()
            .take(RELAYS_MAX)
            .map(|(.., id)| id)
            .collect()
    }

    fn request_dial_back(&self, peer: NodeId) -> bool {
        let table = self.shared.snapshot.load();
        // The record of a listen-only node is not gossiped.
        let possible =
            table.node(&table.me).is_some() && table.node(&peer).is_some_and(may_be_firewalled);
        if possible {
            self.dial_back.add(peer);
        }
        possible
    }

    fn count(&self, name: &'static str) {
        if let Some(cx) = &*self.shared.features.context.load() {
            cx.count(name, 1);
        }
    }
}

/// Returns `false` for a node that has probably crashed, or that runs on this host.
fn may_be_firewalled(node: &NodeEntry) -> bool {
    let addresses = &node.record.addresses;
    node.state == MemberState::Alive && addresses.first().is_none_or(|a| !a.ip().is_loopback())
}
