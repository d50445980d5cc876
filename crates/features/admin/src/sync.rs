//! Replicates entries between members.
//!
//! Entries are only ever pulled, so one handler decides who may read them. A node pulls when a peer
//! notifies it, when a peer advertises a different digest, and when gossip with an address fails,
//! which is how it recovers from a missed key rotation.

use crate::{Admin, random};
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::{Backoff, Extension, MemberState, NodeEntry, NodeId, Snapshot};
use peermon_runtime::{is_live, live_peers};
use peermon_settings::{SignedEntry, Summary, is_root_proof};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The component under which `peermon status` reports that this node is revoked or not admitted.
pub(crate) const PROBLEM: &str = "membership";
/// Peers that each node notifies of a change.
const FAN_OUT: usize = 3;
/// Concurrent pulls from members.
const PULLS_MAX: usize = 16;
/// Interval between comparisons of digests.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Comparisons between pulls from a random peer, in case a member is withholding others' digests.
const RANDOM_PULL_ROUNDS: u64 = 300;
/// Unreached addresses to try per comparison.
const ADDRESSES_PER_ROUND: usize = 3;
/// Delay of a new digest per node in the cluster. Every node sends its record to all the others, so
/// large clusters combine more changes.
const ADVERTISE_DELAY_PER_NODE: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// Time for which a member must refuse this node before that is reported. A new admission takes a
/// moment to reach every member.
const REFUSED_MIN: Duration = Duration::from_secs(10);
/// Addresses or digests with a backoff timer.
const BACKOFFS_MAX: usize = 256;

/// Requests the entries that the sender lacks. The sender may be missing from the cluster table.
#[derive(Serialize, Deserialize)]
struct Pull {
    cluster: NodeId,
    root_proof: Option<Vec<u8>>,
    summary: Summary,
}

#[derive(Serialize, Deserialize)]
struct Entries {
    entries: Vec<SignedEntry>,
    /// The remaining validity of the previous gossip key, which a late node must not extend.
    overlap: Duration,
}

impl Call for Pull {
    type Response = Entries;
    const ROUTE: Route = Route::peer_binary("guest/settings");
}

/// Announces the sender's new digest. The sender may already use a newer gossip key.
#[derive(Serialize, Deserialize)]
struct Changed(Option<u64>);

impl Call for Changed {
    type Response = ();
    const ROUTE: Route = Route::peer_binary("guest/settings-changed");
}

struct Replicator {
    admin: Admin,
    /// The pulls in progress, and whether each must be repeated.
    pulls: Mutex<BTreeMap<NodeId, bool>>,
    /// The local digest and the time when a peer last proved that this node is revoked.
    revoked: Mutex<Option<(Option<u64>, Instant)>>,
    /// The members that refuse to send their entries, with the first and the latest time.
    refused: Mutex<BTreeMap<NodeId, (Instant, Instant)>>,
}

pub(crate) fn start(admin: &Admin) {
    let replicator = Arc::new(Replicator {
        admin: admin.clone(),
        pulls: Mutex::default(),
        revoked: Mutex::default(),
        refused: Mutex::default(),
    });
    admin.cx.router.peer_call(admin, serve);
    admin.cx.router.peer_call(&replicator, Replicator::changed);
    admin.cx.supervise("settings notifications", admin, notify);
    admin.cx.supervise("settings digest", admin, advertise);
    admin
        .cx
        .supervise("settings repair", &replicator, Replicator::repair);
}

/// Returns the digest in a node's record.
pub(crate) fn advertised_digest(node: &NodeEntry) -> Option<u64> {
    let bytes = node.record.extensions.get(&Extension::SETTINGS)?;
    Some(u64::from_le_bytes(*bytes.first_chunk()?))
}

/// Returns whether a node's record says that it holds the root secret. This is not verified.
pub(crate) fn advertises_root(node: &NodeEntry) -> bool {
    // Only a holder of the root secret can be in a cluster without having any entry.
    let bytes = node.record.extensions.get(&Extension::SETTINGS);
    bytes.is_none_or(|bytes| bytes.get(size_of::<u64>()) == Some(&1))
}

pub(crate) fn revoked() -> Error {
    Error::Forbidden(
        "this node was revoked; to join again, stop it, delete node.key in its state directory \
         and use a new invitation"
            .into(),
    )
}

fn not_admitted() -> Error {
    Error::Forbidden(
        "this node's key was not admitted to the cluster, so it receives no settings or new keys; \
         run `peermon join` with a new invitation"
            .into(),
    )
}

async fn serve(admin: Admin, peer: NodeId, request: Pull) -> Result<Entries, Error> {
    let state = admin.store.state();
    let cluster = state.replica.cluster();
    let trust = state.replica.trust();
    if request.cluster != cluster {
        return Err(Error::NotFound(
            "the node belongs to another cluster".into(),
        ));
    }

    if trust.revoked().contains_key(&peer) {
        admin.cx.count("settings.refused.revoked", 1);
        return Ok(Entries {
            entries: state.replica.revocation_notice(peer),
            overlap: Duration::ZERO,
        });
    }
    // Having the gossip key is not enough: any member can run further nodes with it.
    if !trust.is_admitted(peer)
        && !request
            .root_proof
            .is_some_and(|proof| is_root_proof(cluster, peer, &proof))
    {
        admin.cx.count("settings.refused.not_admitted", 1);
        return Err(not_admitted());
    }

    Ok(Entries {
        entries: state.replica.missing_from(&request.summary),
        overlap: state.overlap(),
    })
}

/// Tells a few peers about each change.
async fn notify(Admin { cx, store, .. }: Admin) {
    let mut changes = store.changes();
    let mut notified = store.state().replica.digest();
    while changes.changed().await.is_ok() {
        let digest = store.state().replica.digest();
        if std::mem::replace(&mut notified, digest) == digest {
            continue;
        }

        // The table may still list a node that this change revoked.
        let table = cx.host.table();
        let state = store.state();
        let mut live: Vec<_> = table
            .nodes
            .iter()
            .filter(|n| is_live(n))
            .map(|n| n.record.id)
            .collect();
        live.retain(|id| !state.replica.trust().revoked().contains_key(id));
        let position = live.partition_point(|id| *id < table.me);
        let peers = successors(position, live.len())
            .map(|index| live[index])
            .collect();

        let sender = cx.clone();
        cx.spawn(async move { drop(sender.fan_out(peers, &Changed(digest)).await) });
    }
}

/// Returns a node's successors in a generalised de Bruijn graph, whose diameter is logarithmic.
fn successors(position: usize, nodes: usize) -> impl Iterator<Item = usize> {
    (0..FAN_OUT.min(nodes)).map(move |offset| (position * FAN_OUT + offset) % nodes)
}

/// Keeps the digest in this node's record up to date.
async fn advertise(Admin { cx, store, .. }: Admin) {
    let mut changes = store.changes();
    loop {
        let state = Arc::clone(&changes.borrow_and_update());
        let is_root = [u8::from(state.root().is_some())];
        let value = state
            .replica
            .digest()
            .map(|digest| [&digest.to_le_bytes()[..], &is_root].concat());
        cx.host.advertise(Extension::SETTINGS, value);

        changes.changed().await.ok();
        sleep(ADVERTISE_DELAY_PER_NODE * cx.host.table().nodes.len() as u32).await;
    }
}

impl Replicator {
    async fn changed(self: Arc<Self>, peer: NodeId, request: Changed) -> Result<(), Error> {
        if self.admin.cx.host.table().node(&peer).is_some()
            && request.0 != self.admin.store.state().replica.digest()
        {
            self.pull(peer);
        }
        Ok(())
    }

    /// Catches up with changes for which no notification arrived.
    async fn repair(self: Arc<Self>) {
        let mut digests = Attempts(BTreeMap::new());
        let mut addresses = Attempts(BTreeMap::new());
        for round in 1_u64.. {
            sleep(REPAIR_INTERVAL).await;
            let table = self.admin.cx.host.table();
            let digest = self.admin.store.state().replica.digest();

            let mut peers: Vec<_> = live_peers(&table).collect();
            let first = usize::from_le_bytes(random()) % peers.len().max(1);
            peers.rotate_left(first);
            let source = peers.iter().find(|peer| {
                advertised_digest(peer).is_some_and(|theirs| {
                    round % RANDOM_PULL_ROUNDS == 0
                        || (Some(theirs) != digest && digests.begin(theirs))
                })
            });
            if let Some(peer) = source {
                self.pull(peer.record.id);
            }

            let mut unreached = self.admin.agent.unreached();
            if peers.is_empty() {
                unreached.extend(down_addresses(&table));
            }
            let due = unreached
                .into_iter()
                .filter(|address| addresses.begin(*address));
            for address in due.take(ADDRESSES_PER_ROUND) {
                self.admin
                    .cx
                    .spawn(Arc::clone(&self).pull_from_address(address));
            }

            self.admin.cx.set_revoked(self.is_revoked(&table));
            self.admin.cx.set_problem(PROBLEM, self.problem(&table));
            self.admin
                .cx
                .set_problem("admission", self.admission_problem(&table));
        }
    }

    fn problem(&self, table: &Snapshot) -> Option<String> {
        let state = self.admin.store.state();
        if state.root().is_none() && !state.replica.trust().is_admitted(table.me) {
            return Some(not_admitted().to_string());
        }
        self.is_revoked(table).then(|| revoked().to_string())
    }

    /// The proof lapses if the settings change, or if peers accept this node and do not repeat it.
    fn is_revoked(&self, table: &Snapshot) -> bool {
        let Some((digest, at)) = *self.revoked.lock() else {
            return false;
        };
        digest == self.admin.store.state().replica.digest()
            && (at.elapsed() < BACKOFF_MAX * 2 || live_peers(table).next().is_none())
    }

    /// A node whose admission was dropped cannot learn that from the entries, which it no longer gets.
    fn admission_problem(&self, table: &Snapshot) -> Option<String> {
        let mut refused = self.refused.lock();
        refused.retain(|_, (_, latest)| latest.elapsed() < BACKOFF_MAX * 2);
        let mut lasting = refused
            .iter()
            .filter(|(_, (first, latest))| *latest - *first >= REFUSED_MIN);
        let name = &lasting.find_map(|(peer, _)| table.node(peer))?.record.name;
        Some(format!(
            "{name} does not count this node as a member, and sends it no settings or new keys; if \
             `peermon nodes --members` there lists it as unadmitted, run \
             `peermon join` with a new invitation"
        ))
    }

    /// Pulls from a member in the background, so that a slow peer delays no other pull.
    fn pull(self: &Arc<Self>, peer: NodeId) {
        let mut pulls = self.pulls.lock();
        if let Some(repeat) = pulls.get_mut(&peer) {
            *repeat = true;
            return;
        }
        if pulls.len() >= PULLS_MAX {
            return self.admin.cx.count("settings.dropped.busy", 1);
        }
        pulls.insert(peer, false);

        let this = Arc::clone(self);
        self.admin.cx.spawn(async move {
            match this.admin.cx.peer_call(peer, &this.request()).await {
                Ok(entries) => {
                    this.refused.lock().remove(&peer);
                    this.merge(peer, entries);
                }
                Err(Error::Forbidden(_)) => {
                    let now = Instant::now();
                    this.refused.lock().entry(peer).or_insert((now, now)).1 = now;
                }
                Err(error) => tracing::debug!(?peer, %error, "cannot pull settings"),
            }
            if this.pulls.lock().remove(&peer) == Some(true) {
                this.pull(peer);
            }
        });
    }

    async fn pull_from_address(self: Arc<Self>, address: SocketAddr) {
        let Admin { agent, store, .. } = &self.admin;
        match agent.call(address, &self.request()).await {
            Ok((peer, entries)) => {
                let digest = store.state().replica.digest();
                self.merge(peer, entries);
                if store.state().replica.digest() != digest {
                    agent.contact(vec![address]).await.ok();
                }
            }
            Err(error) => tracing::debug!(%address, %error, "cannot pull settings"),
        }
    }

    fn request(&self) -> Pull {
        let state = self.admin.store.state();
        Pull {
            cluster: state.replica.cluster(),
            root_proof: state
                .root()
                .map(|root| root.proof(self.admin.agent.node_key().id())),
            summary: state.replica.summary().clone(),
        }
    }

    fn merge(&self, peer: NodeId, Entries { entries, overlap }: Entries) {
        let Admin { cx, store, .. } = &self.admin;
        if entries.is_empty() {
            return;
        }

        // The notice is not stored, because the revocation may itself turn out to be invalid.
        let state = store.state();
        let table = cx.host.table();
        if state.replica.is_revocation_notice(&entries, table.me) {
            *self.revoked.lock() = Some((state.replica.digest(), Instant::now()));
            return;
        }

        // A revoked holder of the root secret can still make valid signatures. Use its entries only
        // if they show that the administrator who revoked it had lost its own authority.
        let trust = state.replica.trust();
        if trust.revoked().contains_key(&peer) {
            let mut merged = state.replica.clone();
            merged.merge(entries.clone());
            if merged.trust().revoked().contains_key(&peer) {
                return cx.count("settings.dropped.revoked", 1);
            }
        }

        let is_member = trust.is_admitted(peer) || table.node(&peer).is_some_and(is_live);
        let refused = if is_member {
            store.merge(entries, overlap)
        } else {
            store.merge_from_stranger(entries, overlap)
        };
        cx.count("settings.dropped.invalid", refused as u64);
    }
}

/// The next attempt and the current delay for each key.
struct Attempts<K>(BTreeMap<K, (Instant, Backoff)>);

impl<K: Ord> Attempts<K> {
    /// Returns whether an attempt is due and, if so, doubles the delay before the next one.
    fn begin(&mut self, key: K) -> bool {
        let now = Instant::now();
        if self.0.len() >= BACKOFFS_MAX {
            self.0.clear();
        }

        let first = Backoff::new(REPAIR_INTERVAL, BACKOFF_MAX);
        let (due, backoff) = self.0.entry(key).or_insert((now, first));
        if now < *due {
            return false;
        }
        if now > *due + BACKOFF_MAX {
            *backoff = first;
        }
        *due = now + backoff.next_delay();
        true
    }
}

fn down_addresses(table: &Snapshot) -> impl Iterator<Item = SocketAddr> {
    let down = table
        .nodes
        .iter()
        .filter(|node| node.state == MemberState::Down);
    down.filter_map(|node| node.record.addresses.first().copied())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn notifications_reach_every_node_in_few_hops() {
        for (nodes, hops) in [(2, 1), (4, 2), (81, 4), (100, 5), (2000, 7)] {
            for origin in [0, nodes / 2, nodes - 1] {
                let mut reached = BTreeSet::from([origin]);
                for _ in 0..hops {
                    reached = reached
                        .iter()
                        .flat_map(|node| successors(*node, nodes))
                        .collect();
                }
                assert_eq!(reached.len(), nodes);
            }
        }
    }
}
