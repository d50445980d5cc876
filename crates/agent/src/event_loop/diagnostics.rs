//! Explains why gossip with a peer fails: a small path MTU, or another protocol version.

use crate::shared::Shared;
use peermon_model::{Instant, MemberState, NodeEntry, Snapshot};
use peermon_node::{Node, PROTOCOL_VERSION, datagram_version};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The smallest MTU that gossip supports, which is also the minimum for IPv6.
const MTU_MIN: usize = 1_280;
/// The largest payload that gossip must be able to send. It adapts if larger ones fail.
const REQUIRED_PAYLOAD: usize = 1_172;
/// Addresses remembered for each kind of problem.
const ADDRESSES_MAX: usize = 64;
/// A problem is cleared after this long without new evidence.
const LIFETIME: Duration = Duration::from_mins(1);

/// Recent evidence of problems, by peer address.
#[derive(Default)]
pub(super) struct Diagnostics {
    too_big: Observations<usize>,
    versions: Observations<u8>,
}

impl Diagnostics {
    /// Records that the kernel refused to send a datagram with this payload size.
    pub(super) fn record_too_big(&mut self, now: Instant, to: SocketAddr, bytes: usize) {
        if bytes <= REQUIRED_PAYLOAD {
            self.too_big.insert(now, to, bytes);
        }
    }

    /// Records the version of a received datagram if it is not supported.
    pub(super) fn check_version(&mut self, now: Instant, from: SocketAddr, datagram: &[u8]) {
        if let Some(version) = datagram_version(datagram).filter(|v| *v != PROTOCOL_VERSION) {
            self.versions.insert(now, from, version);
        }
    }

    /// Updates the problems that `peermon status` shows.
    pub(super) fn report(&mut self, now: Instant, node: &Node, shared: &Shared) {
        let table = shared.snapshot.load();
        let links = node.links(now);
        let lost = links
            .iter()
            .filter_map(|link| Some((link.address, link.blocked_size?)));
        let mtu = self
            .too_big
            .current(now)
            .chain(lost)
            .next()
            .map(|(address, bytes)| {
                format!(
                    "packets of {bytes} bytes do not reach {}, so nodes may be missing or avoided; \
                 raise the MTU of the path to at least {MTU_MIN}",
                    describe(&table, address)
                )
            });
        shared.set_problem("gossip.mtu", mtu);

        // The version is not authenticated, so it only explains the absence of an expected peer.
        let is_missing = |address| match member_at(&table, address) {
            Some(member) => member.state != MemberState::Alive,
            None => node.seeds_waiting().contains(&address),
        };
        let incompatible = self
            .versions
            .current(now)
            .find(|(address, _)| is_missing(*address));
        let version = incompatible.map(|(address, version)| {
            format!(
                "{} uses gossip protocol version {version}, but this node uses \
                 {PROTOCOL_VERSION}; upgrade the node with the lower version",
                describe(&table, address)
            )
        });
        shared.set_problem("gossip.version", version);
    }
}

#[derive(Default)]
struct Observations<T>(BTreeMap<SocketAddr, (Instant, T)>);

impl<T: Copy> Observations<T> {
    fn insert(&mut self, now: Instant, address: SocketAddr, value: T) {
        if self.0.len() < ADDRESSES_MAX || self.0.contains_key(&address) {
            self.0.insert(address, (now, value));
        }
    }

    fn current(&mut self, now: Instant) -> impl Iterator<Item = (SocketAddr, T)> {
        self.0.retain(|_, (time, _)| now - *time < LIFETIME);
        self.0
            .iter()
            .map(|(address, (_, value))| (*address, *value))
    }
}

fn member_at(table: &Snapshot, address: SocketAddr) -> Option<&NodeEntry> {
    let members = table
        .nodes
        .iter()
        .filter(|node| node.record.addresses.contains(&address));
    members.min_by_key(|node| node.state)
}

fn describe(table: &Snapshot, address: SocketAddr) -> String {
    match member_at(table, address) {
        Some(member) => format!("{} ({address})", member.record.name),
        None => address.to_string(),
    }
}
