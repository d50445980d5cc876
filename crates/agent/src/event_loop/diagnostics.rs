//! Explains why gossip with a peer fails: dropped datagrams, silent seeds, a small path MTU, or
//! another protocol version.

use crate::process::log::LogRateLimiter;
use crate::threads::shared::Shared;
use peermon_model::{Instant, MemberState, NodeEntry, Snapshot};
use peermon_node::{Counters, Node, PROTOCOL_VERSION, datagram_version};
use std::collections::{BTreeMap, VecDeque};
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
/// Remembered senders of undecryptable datagrams. One member among them is enough.
const SENDERS_MAX: usize = 8;
const SENDER_RETENTION: Duration = Duration::from_secs(3);

/// Recent evidence of problems, by peer address.
#[derive(Default)]
pub(super) struct Diagnostics {
    too_big: Observations<usize>,
    versions: Observations<u8>,
    /// Recent senders of datagrams that could not be decrypted, newest first.
    unknown_senders: VecDeque<(SocketAddr, Instant)>,
    /// The seeds that had not responded at the previous report.
    seeds_waiting: Vec<SocketAddr>,
    drop_log: LogRateLimiter<(SocketAddr, &'static str)>,
    seed_log: LogRateLimiter<Vec<SocketAddr>>,
}

impl Diagnostics {
    /// Records that the kernel refused to send a datagram with this payload size.
    pub(super) fn record_too_big(&mut self, now: Instant, to: SocketAddr, bytes: usize) {
        if bytes <= REQUIRED_PAYLOAD {
            self.too_big.insert(now, to, bytes);
        }
    }

    /// Passes a datagram to the node, and records the reason if the node drops it.
    pub(super) fn deliver(
        &mut self,
        now: Instant,
        node: &mut Node,
        from: SocketAddr,
        datagram: &mut [u8],
    ) {
        let version = datagram_version(datagram).filter(|v| *v != PROTOCOL_VERSION);
        if let Some(version) = version {
            self.versions.insert(now, from, version);
        }

        let before = *node.engine().counters();
        node.handle_datagram(now, from, datagram);
        let after = node.engine().counters();

        if undecryptable(after) > undecryptable(&before) {
            self.unknown_senders.retain(|(address, _)| *address != from);
            self.unknown_senders.push_front((from, now));
            self.unknown_senders.truncate(SENDERS_MAX);
        }
        if tracing::enabled!(tracing::Level::DEBUG)
            && let Some(reason) = drop_reason(&before, after)
            && let Some(suppressed) = self.drop_log.check(now, (from, reason))
        {
            tracing::debug!(%from, reason, version, suppressed, "dropped gossip");
        }
    }

    /// Returns the recent senders of undecryptable datagrams. They may have a newer key.
    pub(super) fn unknown_senders(&self, now: Instant) -> impl Iterator<Item = SocketAddr> {
        self.unknown_senders
            .iter()
            .filter(move |(_, at)| now - *at < SENDER_RETENTION)
            .map(|(address, _)| *address)
    }

    /// Logs the seeds that have been silent since the previous call, if the node has no peers.
    pub(super) fn report_seeds(&mut self, now: Instant, node: &Node) {
        let mut seeds = std::mem::replace(&mut self.seeds_waiting, node.seeds_waiting());
        seeds.retain(|seed| self.seeds_waiting.contains(seed));
        if !seeds.is_empty()
            && node.links().is_empty()
            && let Some(suppressed) = self.seed_log.check(now, seeds.clone())
        {
            tracing::debug!(
                ?seeds,
                suppressed,
                "cannot join: no seed responds; check UDP and the seeds' logs"
            );
        }
    }

    /// Updates the problems that `peermon status` shows.
    pub(super) fn report(&mut self, now: Instant, node: &Node, shared: &Shared) {
        let table = shared.snapshot.load();
        let links = node.links();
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

fn undecryptable(counters: &Counters) -> u64 {
    counters.dropped_key + counters.dropped_forged
}

/// Describes the drop between two readings of the counters, if it can prevent a join.
fn drop_reason(before: &Counters, after: &Counters) -> Option<&'static str> {
    let drops = |c: &Counters| {
        [
            (c.dropped_address, "the address is not in gossip.allow"),
            (c.dropped_version, "unsupported protocol version"),
            (undecryptable(c), "another cluster, or a wrong or old key"),
            (
                c.dropped_refused,
                "node revoked, not in gossip.allow, or above the member limit",
            ),
            (c.dropped_record, "invalid node record"),
            (c.dropped_zone, "too many zones"),
            (c.dropped_links, "too many links"),
            (c.dropped_busy, "too many joins in progress"),
        ]
    };
    let mut pairs = drops(before).into_iter().zip(drops(after));
    pairs.find_map(|((old, _), (new, reason))| (new > old).then_some(reason))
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
