//! Replicates entries between members.
//!
//! Entries are only ever pulled, so one handler decides who may read them. A node pulls when a peer
//! notifies it, when a peer advertises a different digest, and when gossip with an address fails,
//! which is how it recovers from a missed key rotation.

use crate::{Admin, random};
use async_trait::async_trait;
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::{Backoff, Extension, MemberState, NodeEntry, NodeId, Snapshot};
use peermon_runtime::{Pulled, Puller, is_live, live_peers};
use peermon_settings::{Replica, SignedEntry, Summary, is_root_proof};
use peermon_trust::ClusterKey;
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
/// A response ends with the entry that reaches this size. It then fits the limit for non-members.
const PAGE_BYTES: usize = 4 << 20;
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
/// Addresses with a backoff timer.
const BACKOFFS_MAX: usize = 256;

/// Requests the entries that the sender lacks. The sender may be missing from the cluster table.
#[derive(Serialize, Deserialize)]
struct Pull {
    cluster: NodeId,
    root_proof: Option<Vec<u8>>,
    summary: Summary,
    /// The number of missing entries that earlier pages have had.
    skip: usize,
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
struct Changed {
    digest: Option<u64>,
}

impl Call for Changed {
    type Response = ();
    const ROUTE: Route = Route::peer_binary("guest/settings-changed");
}

struct Replicator {
    admin: Admin,
    /// The local digest and the time when a peer last proved that this node is revoked.
    revoked: Mutex<Option<(Option<u64>, Instant)>>,
    /// The members that refuse to send their entries, with the first and the latest time.
    refused: Mutex<BTreeMap<NodeId, (Instant, Instant)>>,
}

pub(crate) fn start(admin: &Admin) {
    let replicator = Arc::new(Replicator {
        admin: admin.clone(),
        revoked: Mutex::default(),
        refused: Mutex::default(),
    });
    let state = (Arc::clone(&replicator), Puller::new(&admin.cx, replicator));
    admin.cx.router.peer_call(admin, serve);
    admin.cx.router.peer_call(&state, changed);
    admin.cx.supervise("settings notifications", admin, notify);
    admin.cx.supervise("settings digest", admin, advertise);
    admin.cx.supervise("settings repair", &state, repair);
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

pub(crate) fn recovering() -> Error {
    Error::Unavailable(
        "this node has lost its cluster settings, and waits for a member to send them; if no other \
         member has them, stop it and restore `settings` in its state directory, or delete the files \
         `cluster` and `peers` there to go on without its rules, members and revocations"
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

    if state.lost.is_some() {
        return Err(recovering());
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

    let mut bytes = 0;
    let missing = state.replica.missing_from(&request.summary).into_iter();
    let page = missing.skip(request.skip).take_while(|entry| {
        let has_room = bytes < PAGE_BYTES;
        bytes += entry.bytes();
        has_room
    });
    Ok(Entries {
        entries: page.collect(),
        overlap: state.overlap(),
    })
}

/// Where to pull from.
#[derive(Clone, Copy)]
enum Origin {
    Member(NodeId),
    Address(SocketAddr),
}

/// Returns all entries of the member at `address`, for a node that has just been admitted there.
pub(crate) async fn fetch_all(
    admin: &Admin,
    cluster: NodeId,
    address: SocketAddr,
) -> Result<Vec<SignedEntry>, Error> {
    let empty = Replica::new(cluster, ClusterKey::new([0; 32]));
    let (_, Entries { entries, .. }) = fetch(admin, &empty, Origin::Address(address)).await?;
    Ok(entries)
}

/// Returns the ID of the peer at `origin`, and the entries that it has and `replica` lacks.
///
/// They are the peer's entries at one moment, as a compaction requires. If they take several pages,
/// it therefore asks again for what has changed in the meantime.
async fn fetch(
    admin: &Admin,
    replica: &Replica,
    origin: Origin,
) -> Result<(NodeId, Entries), Error> {
    let (mut peer, mut page) = fetch_page(admin, replica, origin, 0).await?;
    let mut entries = Vec::new();
    while size_of_entries(&page.entries) >= PAGE_BYTES {
        entries.append(&mut page.entries);
        if size_of_entries(&entries) > Replica::BYTES_MAX {
            return Err(Error::TooMany("the peer sends too many settings".into()));
        }
        (peer, page) = fetch_page(admin, replica, origin, entries.len()).await?;
    }

    if !entries.is_empty() {
        entries.append(&mut page.entries);
        let mut merged = replica.clone();
        merged.merge(entries.clone());
        (peer, page) = fetch_page(admin, &merged, origin, 0).await?;
        page.entries.append(&mut entries);
    }
    Ok((peer, page))
}

async fn fetch_page(
    admin: &Admin,
    replica: &Replica,
    origin: Origin,
    skip: usize,
) -> Result<(NodeId, Entries), Error> {
    let state = admin.store.state();
    let root = state.root().filter(|r| r.cluster() == replica.cluster());
    let request = Pull {
        cluster: replica.cluster(),
        root_proof: root.map(|root| root.proof(admin.agent.node_key().id())),
        summary: replica.summary().clone(),
        skip,
    };
    match origin {
        Origin::Member(peer) => Ok((peer, admin.cx.peer_call(peer, &request).await?)),
        Origin::Address(address) => admin.agent.call(address, &request).await,
    }
}

fn size_of_entries(entries: &[SignedEntry]) -> usize {
    entries.iter().map(SignedEntry::bytes).sum()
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
        cx.spawn(async move { drop(sender.fan_out(peers, &Changed { digest }).await) });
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

async fn changed(
    (replicator, puller): (Arc<Replicator>, Puller),
    peer: NodeId,
    Changed { digest }: Changed,
) -> Result<(), Error> {
    let Admin { cx, store, .. } = &replicator.admin;
    if cx.host.table().node(&peer).is_some() && digest != store.state().replica.digest() {
        puller.pull(peer, digest.map_or(Vec::new(), |d| d.to_le_bytes().into()));
    }
    Ok(())
}

/// Catches up with changes for which no notification arrived.
async fn repair((replicator, puller): (Arc<Replicator>, Puller)) {
    let Admin { cx, store, agent } = &replicator.admin;
    let mut addresses = Attempts(BTreeMap::new());
    replicator.report(&cx.host.table());
    let mut ticker = cx.rounds.ticker(REPAIR_INTERVAL);
    for round in 1..=u64::MAX {
        ticker.tick().await;
        let table = cx.host.table();
        let own = store.state().replica.digest().map(u64::to_le_bytes);

        let advertised = Puller::advertised(&table, Extension::SETTINGS).into_iter();
        let digests =
            advertised.filter_map(|(id, bytes)| Some((id, bytes.get(..size_of::<u64>())?)));
        let mut peers = Vec::from_iter(digests.filter(|(id, _)| *id != table.me));
        let first = usize::from_le_bytes(random()) % peers.len().max(1);
        peers.rotate_left(first);
        if let Some((peer, digest)) = peers.first().filter(|_| round % RANDOM_PULL_ROUNDS == 0) {
            puller.pull(*peer, digest.to_vec());
        }
        // One peer that is ahead has everything, so one is asked at a time.
        peers.retain(|(_, digest)| own.is_none_or(|own| own != **digest));
        puller.follow(&peers, 1);

        let mut unreached = agent.unreached();
        if live_peers(&table).next().is_none() {
            unreached.extend(down_addresses(&table));
        }
        let due = unreached
            .into_iter()
            .filter(|address| addresses.begin(*address));
        for address in due.take(ADDRESSES_PER_ROUND) {
            cx.spawn(Arc::clone(&replicator).pull_from_address(address));
        }
        replicator.report(&table);
    }
}

#[async_trait]
impl Pulled for Replicator {
    async fn pull(&self, peer: NodeId) -> Result<(), Error> {
        let state = self.admin.store.state();
        let result = fetch(&self.admin, &state.replica, Origin::Member(peer)).await;
        if let Err(Error::Forbidden(_)) = result {
            let now = Instant::now();
            self.refused.lock().entry(peer).or_insert((now, now)).1 = now;
        }
        let (_, entries) = result?;
        self.refused.lock().remove(&peer);
        self.merge(peer, entries).await;
        Ok(())
    }

    /// Entries are signed, and do not depend on the member that passed them on.
    fn withdraw(&self, _: NodeId) {}
}

impl Replicator {
    fn report(&self, table: &Snapshot) {
        let cx = &self.admin.cx;
        cx.set_revoked(self.is_revoked(table));
        let problem = self.problem(table);
        let refusal = self.admission_problem(table).filter(|_| problem.is_none());
        cx.set_problem(PROBLEM, problem);
        cx.set_problem("admission", refusal);
    }

    fn problem(&self, table: &Snapshot) -> Option<String> {
        let state = self.admin.store.state();
        if state.lost.is_some() {
            return Some(recovering().to_string());
        }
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

    async fn pull_from_address(self: Arc<Self>, address: SocketAddr) {
        let Admin { agent, store, .. } = &self.admin;
        match fetch(
            &self.admin,
            &store.state().replica,
            Origin::Address(address),
        )
        .await
        {
            Ok((peer, entries)) => {
                let digest = store.state().replica.digest();
                self.merge(peer, entries).await;
                if store.state().replica.digest() != digest {
                    agent.contact(vec![address]).await.ok();
                }
            }
            Err(error) => tracing::debug!(%address, %error, "cannot pull settings"),
        }
    }

    /// Replaces the settings that this node has lost, if those of `peer` are at least as recent.
    async fn recover(&self, peer: NodeId, entries: Vec<SignedEntry>) {
        let Admin { cx, store, .. } = &self.admin;
        let state = store.state();
        let is_trusted = state
            .lost
            .as_ref()
            .is_some_and(|lost| !lost.revoked.contains(&peer));
        let Some(replica) = state.recover(cx.host.id(), entries).filter(|_| is_trusted) else {
            return cx.count("settings.dropped.outdated", 1);
        };
        match store.replace(replica).await {
            Ok(()) => tracing::info!(?peer, "recovered the cluster settings"),
            Err(error) => tracing::warn!(%error, "cannot store the recovered settings"),
        }
    }

    async fn merge(&self, peer: NodeId, Entries { entries, overlap }: Entries) {
        let Admin { cx, store, .. } = &self.admin;
        if entries.is_empty() {
            return;
        }

        if store.state().lost.is_some() {
            return self.recover(peer, entries).await;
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
        .filter(|node| node.state == MemberState::Down || (node.is_off() && !node.record.left));
    down.filter_map(|node| node.record.address())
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
