//! Maintains the addresses used to join the cluster: configured seeds and previously known peers.

use super::network::Network;
use super::store::Store;
use crate::config::Seed;
use crate::net::resolve::{self, ResolvedSeed, Resolver};
use crate::state::PEERS_MAX;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_model::{Instant, Snapshot};
use peermon_node::{Command, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Interval between writes of the peer list, long enough to let a disk spin down.
const STORE_INTERVAL: Duration = Duration::from_mins(10);
/// The first peers are stored early in case the daemon restarts soon.
const STORE_INITIAL_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Seeds {
    shared: Arc<Shared>,
    configured: Vec<Seed>,
    _resolver: Resolver,
    /// Latest addresses of each seed host name.
    resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// Peers saved in the state directory.
    peers: Vec<SocketAddr>,
    next_store: Instant,
}

impl Seeds {
    /// Starts resolving the seeds that are host names.
    pub(super) fn start(
        configured: Vec<Seed>,
        peers: Vec<SocketAddr>,
        shared: &Arc<Shared>,
        now: Instant,
    ) -> Self {
        Seeds {
            shared: Arc::clone(shared),
            _resolver: start_resolver(&configured, shared),
            configured,
            resolved: BTreeMap::new(),
            peers,
            next_store: now + STORE_INITIAL_DELAY,
        }
    }

    /// Returns the addresses of the configured seeds and stored peers.
    pub(super) fn all(&self, network: &Network) -> Vec<SocketAddr> {
        network.remote(self.addresses(network).iter().chain(&self.peers).copied())
    }

    /// Returns the addresses of the configured seeds.
    pub(super) fn addresses(&self, network: &Network) -> Vec<SocketAddr> {
        let resolved = self.resolved.values().flatten().copied();
        network.remote(
            resolve::addresses(&self.configured)
                .into_iter()
                .chain(resolved),
        )
    }

    /// Updates the addresses of a seed after a DNS lookup.
    pub(super) fn handle_resolved(
        &mut self,
        now: Instant,
        node: &mut Node,
        network: &Network,
        seed: ResolvedSeed,
    ) {
        // A reload may have removed this seed during the lookup.
        if !contains(&self.configured, &seed.name) {
            return;
        }

        if self.resolved.get(&seed.name) != Some(&seed.addresses) {
            tracing::debug!(seed = seed.name, addresses = ?seed.addresses, "resolved a seed");
        }
        let previous = self.addresses(network);
        self.resolved.insert(seed.name, seed.addresses);
        self.replace(now, node, network, previous);
    }

    /// Replaces the configured seeds.
    pub(super) fn configure(
        &mut self,
        now: Instant,
        node: &mut Node,
        network: &Network,
        seeds: &[Seed],
    ) {
        if self.configured == seeds {
            return;
        }

        let previous = self.addresses(network);
        self.configured = seeds.to_vec();
        self.resolved.retain(|name, _| contains(seeds, name));
        self.replace(now, node, network, previous);
        self._resolver = start_resolver(seeds, &self.shared);
    }

    /// Contacts the current seeds and stops contacting those that are only in `previous`.
    fn replace(
        &self,
        now: Instant,
        node: &mut Node,
        network: &Network,
        mut previous: Vec<SocketAddr>,
    ) {
        let seeds = self.addresses(network);
        let table = self.shared.snapshot.load();
        let alone = peermon_runtime::live_peers(&table).next().is_none();
        // An isolated node keeps trying its stored peers.
        previous.retain(|a| !(seeds.contains(a) || alone && self.peers.contains(a)));

        node.handle_command(now, Command::Forget(previous));
        node.handle_command(now, Command::Contact(seeds));
    }

    /// Contacts addresses now and after a restart.
    pub(super) fn add_peers(
        &mut self,
        now: Instant,
        node: &mut Node,
        store: &mut Store,
        addresses: Vec<SocketAddr>,
    ) {
        if addresses.is_empty() {
            return;
        }

        self.peers.retain(|peer| !addresses.contains(peer));
        self.peers.splice(..0, addresses.iter().copied());
        self.peers.truncate(PEERS_MAX);
        let peers = self.peers.clone();
        store.write(move |state| state.store_peers(&peers));

        // Reset the backoff and status of known addresses, so that the caller sees a fresh attempt.
        node.handle_command(now, Command::Forget(addresses.clone()));
        node.handle_command(now, Command::Contact(addresses));
    }

    /// Forgets the peers of a cluster that this node has left.
    pub(super) fn clear_peers(&mut self) {
        self.peers.clear();
    }

    pub(super) fn tick(&mut self, now: Instant, node: &Node, store: &mut Store) {
        if self.next_store <= now {
            self.next_store = now + STORE_INTERVAL;
            self.store_peers(node, store);
        }
    }

    /// Stores peer addresses for the next start, if they have changed.
    pub(super) fn store_peers(&mut self, node: &Node, store: &mut Store) {
        let peers = current_peers(node, &self.shared.snapshot.load());
        if peers.is_empty() {
            return;
        }

        self.peers.clone_from(&peers);
        store.write(move |state| {
            if same_addresses(&peers, &state.peers()) {
                return Ok(());
            }
            state.store_peers(&peers)
        });
    }
}

fn start_resolver(seeds: &[Seed], shared: &Shared) -> Resolver {
    let sender = shared.sender.clone();
    Resolver::start(seeds, move |seed| sender.send(Message::SeedResolved(seed)))
}

fn contains(seeds: &[Seed], name: &str) -> bool {
    seeds.iter().any(|seed| seed.to_string() == name)
}

/// Returns the addresses to store. Neighbours come first because they responded most recently.
///
/// Up to half are of members that are not running, most recently seen first. Gossip forgets those in a restart, so
/// two sides of a partition, or workstations that were on at different times, would otherwise stay apart.
fn current_peers(node: &Node, table: &Snapshot) -> Vec<SocketAddr> {
    let others = table
        .nodes
        .iter()
        .filter(|entry| entry.record.id != node.id() && !entry.hidden);
    let (live, mut gone): (Vec<_>, Vec<_>) = others.partition(|entry| entry.state.is_live());
    if live.is_empty() {
        // The stored list may have an address that this node has yet to join.
        return Vec::new();
    }
    gone.sort_by_key(|entry| entry.in_state);
    gone.truncate(PEERS_MAX / 2);

    let neighbours = node.links().into_iter().map(|link| link.address);
    let members = gone
        .into_iter()
        .chain(live)
        .filter_map(|entry| entry.record.address());
    let mut seen = BTreeSet::new();
    neighbours
        .chain(members)
        .filter(|address| seen.insert(*address))
        .take(PEERS_MAX)
        .collect()
}

fn same_addresses(a: &[SocketAddr], b: &[SocketAddr]) -> bool {
    let sorted = |l: &[SocketAddr]| {
        let mut l = l.to_vec();
        l.sort_unstable();
        l
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_comparison_ignores_order() {
        let a = SocketAddr::from(([10, 0, 0, 1], 1));
        let b = SocketAddr::from(([10, 0, 0, 2], 1));
        assert!(same_addresses(&[a, b], &[b, a]) && !same_addresses(&[a], &[a, b]));
    }
}
