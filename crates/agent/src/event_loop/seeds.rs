//! Maintains the addresses used to join the cluster: configured seeds and previously known peers.

use super::{EventLoop, start};
use crate::config::Seed;
use crate::net::interfaces;
use crate::net::resolve::{self, ResolvedSeed, Resolver};
use peermon_model::Instant;
use peermon_node::Command;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Seed addresses learned at run time.
#[derive(Default, Debug)]
pub(super) struct Seeds {
    /// Latest addresses of each seed host name.
    pub(super) resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// Peers saved in the state directory.
    pub(super) peers: Vec<SocketAddr>,
}

impl EventLoop {
    /// Updates the addresses of a seed after a DNS lookup.
    pub(super) fn handle_resolved_seed(&mut self, now: Instant, resolved: ResolvedSeed) {
        // A reload may have removed this seed during the lookup.
        if !self
            .config
            .node
            .join
            .iter()
            .any(|seed| seed.to_string() == resolved.name)
        {
            return;
        }

        let previous = self.configured_seeds();
        self.seeds
            .resolved
            .insert(resolved.name, resolved.addresses);
        self.contact_seeds(now, previous);
    }

    /// Replaces the configured seeds.
    pub(super) fn set_seeds(&mut self, now: Instant, join: Vec<Seed>) {
        let previous = self.configured_seeds();
        self.seeds
            .resolved
            .retain(|name, _| join.iter().any(|seed| seed.to_string() == *name));
        self.config.node.join = join;
        self.contact_seeds(now, previous);
        self.resolver = Resolver::start(
            &self.config.node.join,
            start::resolver_callback(&self.shared),
        );
    }

    /// Contacts the current seeds and stops contacting those that are only in `previous`.
    pub(super) fn contact_seeds(&mut self, now: Instant, mut previous: Vec<SocketAddr>) {
        let seeds = self.configured_seeds();
        let alone = self.shared.snapshot.load().nodes.len() <= 1;
        // An isolated node keeps trying its stored peers.
        previous.retain(|a| !(seeds.contains(a) || alone && self.seeds.peers.contains(a)));

        self.command(now, Command::Forget(previous));
        self.command(now, Command::Contact(seeds));
    }

    fn configured_seeds(&self) -> Vec<SocketAddr> {
        let resolved = self.seeds.resolved.values().flatten().copied();
        let addresses = resolve::addresses(&self.config.node.join)
            .into_iter()
            .chain(resolved);
        remote_addresses(addresses, &self.sockets.bound(), &self.interfaces)
    }

    /// Returns the configured seeds and stored peers.
    pub(super) fn all_seeds(&self) -> Vec<SocketAddr> {
        let addresses = self
            .configured_seeds()
            .into_iter()
            .chain(self.seeds.peers.iter().copied());
        remote_addresses(addresses, &self.sockets.bound(), &self.interfaces)
    }
}

/// Removes duplicates and the daemon's own addresses.
pub(super) fn remote_addresses(
    addresses: impl Iterator<Item = SocketAddr>,
    bound: &[SocketAddr],
    interfaces: &[interfaces::Interface],
) -> Vec<SocketAddr> {
    let mut seeds = Vec::new();
    for address in addresses {
        if !seeds.contains(&address) && !interfaces::is_local(&address, bound, interfaces) {
            seeds.push(address);
        }
    }
    seeds
}
