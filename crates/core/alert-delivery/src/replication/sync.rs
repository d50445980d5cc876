//! Copies the log between nodes, in pages of changes.
//!
//! A node that keeps episodes starts an exchange when an origin's gossiped digest changes, and when it has changes that
//! a peer lacks. Request and response have the same form: each says which records its author wants and how far the
//! author has read the other node's log, and carries the next page of changes for the other node.
//!
//! # Invariants
//!
//! - A cluster that has never had an alert opens no connections to exchange logs.
//! - Only a sender passes on the episodes of another node that is up.
//! - If a peer's records did not fit in the log's memory, they are requested again after [`REFETCH`]. Until then,
//!   [`Links::incomplete`] lists that peer.

use super::roles::{Roles, Terms};
use crate::log::episode::Kind;
use crate::log::{Audience, Changes, Log, Stream, Trust};
use crate::protocol::messages::{Cursor, InProgress, Page, SyncLog, Want};
use crate::protocol::output::Output;
use crate::view::View;
use peermon_alert_rules::cluster::snapshot::is_live;
use peermon_alert_rules::cluster::summary::Summary;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_alert_rules::support::size::alert_size;
use peermon_api::{Alert, AlertState};
use peermon_model::pull::{PULLS_MAX, Progress, Pull};
use peermon_model::{Instant, NodeEntry, NodeId, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The size of one page of changes. A request and a response of this size together take 3 s at 250 kbit/s, so an
/// exchange does not time out even on such a slow link.
pub(crate) const PAGE_BYTES: usize = 40 << 10;
/// The maximum size of the pending alerts in one response.
const PENDING_BYTES_MAX: usize = 256 << 10;
/// The maximum number of nodes that are asked for their pending alerts for one alert list.
const PENDING_NODES_MAX: usize = 32;
/// How long an alert list reuses a peer's pending alerts before fetching them again.
const PENDING_REUSE: Duration = Duration::from_secs(1);
/// How long a peer's pending alerts are kept.
const PENDING_RETENTION: Duration = Duration::from_mins(1);
/// How long after an exchange the copy of a peer's log counts as current, even if the gossiped digest differs.
const RECENT: Duration = Duration::from_secs(3);
/// The time allowed for fetching an origin's log changes. A sender delays a message about the origin's firing alerts
/// for at most this long. If the changes are still not fetched after this time, the origin starts an exchange itself.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);
/// How long requests must fail before a peer counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(30);
/// The wait before refetching a peer's log, if some of its records did not fit in the memory of this node's log.
const REFETCH: Duration = Duration::from_secs(30);
/// How long an unused link to a peer is kept, with its cursor. Links to senders and keepers are always kept.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// The maximum number of receivers read from a peer's request. No cluster can have this many.
const RECEIVERS_MAX: usize = 1_024;

impl SyncLog {
    /// Puts those of `alerts` that are pending into this response, up to [`PENDING_BYTES_MAX`], for a peer that has
    /// asked for them.
    pub(crate) fn add_pending<'a>(&mut self, alerts: impl Iterator<Item = &'a Arc<Alert>>) {
        self.pending = Some(pending_within_limit(alerts));
    }
}

/// The state of this node's exchanges of alert log changes, with one [`Link`] for each peer.
#[derive(Debug)]
pub(crate) struct Links {
    links: BTreeMap<NodeId, Link>,
    next_token: u64,
    /// The peers whose logs this node has read to the end, and from which it has kept fetching changes since.
    followed: BTreeSet<NodeId>,
    /// The number of records of peers that were invalid or exceeded a limit, since [`Links::take_rejected`].
    rejected: usize,
    /// When [`Links::reaches_nobody`] was last true. Requests that failed up to then point to a fault in this node's
    /// own network, so they raise no alerts about the peers.
    cut_off_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Link {
    pull: Pull<Digest>,
    /// Which records this node requests and accepts from the peer, with the [`Roles::generation`] at which that was
    /// computed.
    terms: (u64, Terms),
    cursor: Cursor,
    /// The last value of `cursor.token` that was sent to the peer.
    told_token: u64,
    peer_want: Option<Want>,
    /// The serial number up to which this node's log is known to have no unsent records for the peer. The search for
    /// the next page starts after it.
    skipped: u64,
    /// The incarnation and digest that the peer gossiped when the request in progress began.
    requested: Option<Advertised>,
    /// The incarnation and digest that the peer gossiped at the start of the last request that reached the end of its
    /// log.
    synced: Option<Advertised>,
    /// When this node last had all of the peer's changes.
    synced_at: Option<Instant>,
    behind_since: Option<Instant>,
    /// The digest that this node's episodes had at the last exchange with the peer. If the current digest differs, this
    /// node has changes that the peer has not fetched.
    fetched: Option<u32>,
    /// Since when this node has had changes that the peer has not fetched, meaning that `fetched` differs from this
    /// node's current digest.
    unfetched_since: Option<Instant>,
    /// Whether an exchange is needed although no digest has changed.
    is_prompted: bool,
    wants_pending: bool,
    pending: Option<(Instant, Vec<Arc<Alert>>)>,
    /// When to refetch the peer's log from the beginning. Set if some of its records did not fit in memory, or if
    /// records were withdrawn after a revocation.
    refetch_at: Option<Instant>,
    used_at: Instant,
}

/// What gossip says about a peer's log.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Advertised {
    incarnation: u32,
    digest: Option<u32>,
}

/// The peer's advertised state and this node's cursor token. A change of either starts an exchange.
type Digest = (Advertised, u64);

impl Advertised {
    fn of(node: &NodeEntry) -> Advertised {
        Advertised {
            incarnation: node.record.incarnation.0,
            digest: Summary::of(node).map(|summary| summary.digest),
        }
    }

    fn has_episodes(self) -> bool {
        self.digest.is_some_and(|digest| digest != 0)
    }
}

/// This node's own state, from which it builds the request or response that it sends in an exchange.
#[derive(Clone, Copy)]
pub(crate) struct Own<'a> {
    pub(crate) log: &'a Log,
    pub(crate) roles: &'a Roles,
    pub(crate) attempts: &'a InProgress,
    pub(crate) table: &'a Snapshot,
}

impl Own<'_> {
    /// Calls `function` with the [`Audience`] that selects the records to send to `peer`. The episodes of a third node
    /// that is up are selected only if this node is or recently was a sender, because the peer would not believe them
    /// otherwise.
    fn with_audience<T>(
        &self,
        peer: NodeId,
        want: &Want,
        function: impl FnOnce(&Audience<'_>) -> T,
    ) -> T {
        let is_sender = self.roles.has_sent();
        let relays = want.episodes && (is_sender || self.roles.stores_alert_log());
        function(&Audience {
            stream: Stream {
                node: peer,
                token: want.cursor.token,
            },
            gets_own: want.episodes,
            gets_relayed: &|origin| {
                relays && (is_sender || !self.table.node(&origin).is_some_and(is_live))
            },
            receivers: &want.receivers,
        })
    }
}

impl Links {
    pub(crate) fn new(run: StartId) -> Links {
        Links {
            links: BTreeMap::new(),
            next_token: run.0,
            followed: BTreeSet::new(),
            rejected: 0,
            cut_off_at: None,
        }
    }

    pub(crate) fn take_rejected(&mut self) -> usize {
        std::mem::take(&mut self.rejected)
    }

    /// Adds a request to `outputs` for each peer with which an exchange is due, starting with senders and keepers.
    /// `own` is this node's log and other state, from which the requests are built.
    pub(crate) fn step(&mut self, view: &View<'_>, own: Own<'_>, outputs: &mut Vec<Output>) {
        let now = view.now();
        if !own.roles.keeps_episodes() {
            self.followed.clear();
        }
        let log_nodes = own.roles.log_nodes();
        let mut due = Vec::new();
        for node in self.peers(view, own, &log_nodes) {
            let id = node.record.id;
            let link = self.link(now, id, own.roles);
            let advertised = Advertised::of(node);
            link.behind_since =
                (link.synced != Some(advertised)).then(|| link.behind_since.unwrap_or(now));
            if link.is_due(now, id, advertised, own) {
                due.push((!log_nodes.contains(&id), link.synced_at, id, advertised));
            }
        }

        due.sort_by_key(|(is_origin, synced_at, id, _)| (*is_origin, *synced_at, *id));
        let busy = self.links.values().filter(|link| link.pull.is_pulling());
        let mut room = PULLS_MAX.saturating_sub(busy.count());
        for (is_origin, _, id, advertised) in due {
            if room == 0 && is_origin {
                break;
            }
            room = room.saturating_sub(1);
            outputs.push(self.link(now, id, own.roles).start(id, advertised, own));
        }
    }

    /// Merges the changes in `message`, a request or response from `peer`, into `log`, and notes which records the peer
    /// wants. Returns whether this node has now read the peer's log to the end.
    pub(crate) fn receive(
        &mut self,
        view: &View<'_>,
        roles: &Roles,
        log: &mut Log,
        peer: NodeId,
        message: &SyncLog,
    ) -> bool {
        let now = view.now();
        let link = self.link(now, peer, roles);
        link.fetched = own_digest(view);
        link.unfetched_since = None;
        let token = message.want.cursor.token;
        if link
            .peer_want
            .as_ref()
            .is_none_or(|old| old.cursor.token != token)
        {
            link.skipped = 0;
        }
        let receivers = message.want.receivers.iter().take(RECEIVERS_MAX);
        link.peer_want = Some(Want {
            receivers: receivers
                .filter(|name| name.len() <= 256)
                .cloned()
                .collect(),
            ..message.want
        });
        if let Some(pending) = message.pending.as_ref().filter(|_| link.wants_pending) {
            link.wants_pending = false;
            link.pending = Some((now, pending_within_limit(pending.iter())));
        }
        let Some(page) = &message.page else {
            return false;
        };

        let rejected = link.merge(view, log, peer, &page.changes);
        let position = link.cursor.position(message.run);
        let is_next = page.token == link.cursor.token && page.after <= position;
        if is_next {
            link.cursor.run = message.run;
            link.cursor.serial = position.max(page.upto);
        }
        if is_next && page.is_last {
            link.synced_at = Some(now);
            self.followed.insert(peer);
        }
        self.rejected += rejected;
        is_next && page.is_last
    }

    /// Merges the records that a peer has sent in its reply to a claim.
    pub(crate) fn receive_news(
        &mut self,
        view: &View<'_>,
        roles: &Roles,
        log: &mut Log,
        peer: NodeId,
        news: &Changes,
    ) {
        self.rejected += self
            .link(view.now(), peer, roles)
            .merge(view, log, peer, news);
    }

    /// Returns whether this node has fetched all episodes of `origin`, and has kept fetching changes since. If not, an
    /// episode that is open in this node's log may have ended long ago.
    pub(crate) fn has_followed(&self, origin: NodeId) -> bool {
        self.followed.contains(&origin)
    }

    /// Returns the response to an exchange that `peer` has started. It carries the next page of changes from this
    /// node's log, `own.log`.
    pub(crate) fn reply(&mut self, now: Instant, peer: NodeId, own: Own<'_>) -> SyncLog {
        self.link(now, peer, own.roles).message(peer, own)
    }

    /// Records that this node's request to `peer` is over. `progress` says whether it failed, or read part or all of
    /// the peer's log. If either node has pages left to send, returns the next request, built from this node's state
    /// `own`.
    pub(crate) fn finish(
        &mut self,
        view: &View<'_>,
        peer: NodeId,
        progress: Progress,
        own: Own<'_>,
    ) -> Option<Output> {
        let now = view.now();
        let link = self.links.get_mut(&peer)?;
        let requested = link.requested.take()?;
        link.pull.finish(now, progress);
        if progress == Progress::Complete {
            link.synced = Some(requested);
            link.behind_since = None;
        }

        let advertised = Advertised::of(view.node(peer).filter(|node| is_live(node))?);
        let has_more = progress == Progress::Partial || link.has_unsent(peer, own);
        (has_more && link.pull.may_start(now)).then(|| link.start(peer, advertised, own))
    }

    /// Schedules an exchange with `peer` even if the log is unchanged, for example to report the end of an attempt.
    pub(crate) fn prompt(&mut self, peer: NodeId) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.is_prompted = true;
        }
    }

    /// Schedules an exchange with each sender or keeper that has not fetched this node's changes for [`CATCH_UP_MAX`].
    /// If only connections to this node are blocked, that outgoing exchange delivers the changes. If it fails too, this
    /// node learns that the peer is unreachable.
    pub(crate) fn offer_unfetched(&mut self, view: &View<'_>, roles: &Roles) {
        let now = view.now();
        let digest = own_digest(view);
        for log_node in roles.log_nodes().into_iter().filter(|id| *id != view.me()) {
            if self.links.get(&log_node).and_then(|link| link.fetched) != digest {
                let link = self.link(now, log_node, roles);
                let since = *link.unfetched_since.get_or_insert(now);
                link.is_prompted |= now - since >= CATCH_UP_MAX;
            }
        }
    }

    /// Schedules the extra exchanges that an alert list needs, such as fetching pending alerts, which are not in the
    /// log.
    pub(crate) fn refresh(&mut self, view: &View<'_>, roles: &Roles) {
        let now = view.now();
        let others = view
            .snapshot
            .members()
            .filter(|n| is_live(n) && n.record.id != view.me());
        let asked_at = |id: NodeId| Some(self.links.get(&id)?.pending.as_ref()?.0);
        let mut nodes: Vec<_> = others
            .filter(|node| Summary::of(node).is_some_and(|summary| summary.pending))
            .map(|node| (asked_at(node.record.id), node.record.id))
            .filter(|(time, _)| time.is_none_or(|time| now - time >= PENDING_REUSE))
            .collect();
        nodes.sort_unstable();
        for (_, id) in nodes.into_iter().take(PENDING_NODES_MAX) {
            self.link(now, id, roles).wants_pending = true;
        }

        if !roles.stores_alert_log() {
            for log_node in roles.log_nodes() {
                self.prompt(log_node);
            }
        }
    }

    /// Fetches every peer's log again from the beginning, because records have been withdrawn.
    pub(crate) fn restart(&mut self) {
        for link in self.links.values_mut() {
            link.refetch_at = Some(Instant::ZERO);
        }
    }

    pub(crate) fn expire(&mut self, view: &View<'_>, roles: &Roles) {
        let log_nodes = roles.log_nodes();
        let now = view.now();
        if self.reaches_nobody(view) {
            self.cut_off_at = Some(now);
        }
        self.followed.retain(|id| view.node(*id).is_some());
        self.links.retain(|id, link| {
            link.pending
                .take_if(|(time, _)| now - *time >= PENDING_RETENTION);
            // Forget the failures of an unused link, because the peer may have become reachable since.
            let is_unused = !view.is_up(*id) || now - link.used_at >= RECENT;
            if is_unused && !link.pull.is_pulling() && link.pull.failing_since().is_some() {
                link.pull = Pull::default();
            }
            link.pull.is_pulling() || log_nodes.contains(id) || now - link.used_at < IDLE_MAX
        });
    }

    /// Returns how much of a peer's log this node has.
    pub(crate) fn cursor(&self, peer: NodeId) -> Cursor {
        self.links
            .get(&peer)
            .map(|link| link.cursor)
            .unwrap_or_default()
    }

    /// Returns whether this node's copy of the episodes of `node`, a running member, is up to date. It is if the digest
    /// that `node` gossips shows nothing to fetch, or if an exchange completed within the last [`RECENT`].
    pub(crate) fn is_current(&self, view: &View<'_>, node: &NodeEntry) -> bool {
        let advertised = Advertised::of(node);
        let link = self.links.get(&node.record.id);
        node.record.id == view.me()
            || (advertised.digest == Some(0) && link.is_none_or(|l| l.behind_since.is_none()))
            || link.is_some_and(|link| {
                let is_recent = link
                    .synced_at
                    .is_some_and(|time| view.now() - time < RECENT);
                link.synced == Some(advertised) || is_recent
            })
    }

    /// Returns whether this node is still fetching changes from `origin`, so that an episode that is open here may
    /// already have ended there. Returns false if requests to `origin` fail, or once [`CATCH_UP_MAX`] has passed.
    pub(crate) fn is_catching_up(&self, view: &View<'_>, origin: NodeId) -> bool {
        let Some(node) = view.node(origin).filter(|node| is_live(node)) else {
            return false;
        };
        let is_arriving = |link: &Link| {
            let is_recent = |since| view.now() - since < CATCH_UP_MAX;
            link.pull.failing_since().is_none() && link.behind_since.is_none_or(is_recent)
        };
        !self.is_current(view, node) && self.links.get(&origin).is_none_or(is_arriving)
    }

    /// Returns whether the last request to a node has failed.
    pub(crate) fn is_failing(&self, node: NodeId) -> bool {
        self.links
            .get(&node)
            .is_some_and(|link| link.pull.failing_since().is_some())
    }

    /// Returns for how long requests to a node have failed, if it counts as unreachable.
    pub(crate) fn unreachable_for(&self, view: &View<'_>, node: NodeId) -> Option<Duration> {
        let since = self.links.get(&node)?.pull.failing_since()?;
        Some(view.now() - since).filter(|time| *time >= UNREACHABLE_AFTER)
    }

    /// Returns the running nodes whose episodes this node cannot fetch, each with how long requests to it have failed.
    /// If this node reaches no peer at all, the fault is probably its own, so it returns only itself in their place.
    pub(crate) fn unreachable<'a>(&self, view: &View<'a>) -> Vec<(&'a NodeEntry, Duration)> {
        let nodes = self.links.keys().filter_map(|id| {
            let duration = self.unreachable_for(view, *id)?;
            let node = view.node(*id).filter(|node| is_live(node))?;
            let is_missed = Advertised::of(node).has_episodes() && !self.is_current(view, node);
            is_missed.then_some((node, duration))
        });
        let nodes = Vec::from_iter(nodes);
        match nodes.iter().map(|(_, duration)| *duration).max() {
            Some(duration) if self.reaches_nobody(view) => {
                Vec::from_iter(view.node(view.me()).map(|me| (me, duration)))
            }
            _ if self
                .cut_off_at
                .is_some_and(|time| view.now() - time < UNREACHABLE_AFTER) =>
            {
                Vec::new()
            }
            _ => nodes,
        }
    }

    /// Returns whether requests to at least two peers are failing, and no exchange with any peer has completed within
    /// the last [`UNREACHABLE_AFTER`].
    fn reaches_nobody(&self, view: &View<'_>) -> bool {
        let failing = self
            .links
            .values()
            .filter(|link| link.pull.failing_since().is_some());
        failing.count() > 1
            && self
                .links
                .values()
                .filter_map(|link| link.synced_at)
                .all(|time| view.now() - time >= UNREACHABLE_AFTER)
    }

    /// Returns whether a request is in progress to a peer whose previous request did not fail.
    pub(crate) fn is_busy(&self) -> bool {
        let mut pulls = self.links.values().map(|link| &link.pull);
        pulls.any(|pull| pull.is_pulling() && pull.failing_since().is_none())
    }

    /// Returns the peers from which this node has rejected records for lack of memory, and whose logs it has yet to
    /// refetch.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = NodeId> {
        let links = self.links.iter();
        links.filter_map(|(id, link)| {
            link.refetch_at
                .filter(|at| *at > Instant::ZERO)
                .map(|_| *id)
        })
    }

    /// Returns the pending alerts that this node last fetched from the peer `node`, or `None` if it has no recent
    /// answer from that peer.
    pub(crate) fn pending_of(&self, node: NodeId) -> Option<&[Arc<Alert>]> {
        Some(&self.links.get(&node)?.pending.as_ref()?.1)
    }

    /// Requests the pending alerts of each reinstalled machine whose former installation left an open episode. `Closer`
    /// uses them to give an alert that is pending on the new installation time to fire, before it ends the old episode.
    pub(crate) fn follow_reinstalled(&mut self, view: &View<'_>, roles: &Roles, log: &Log) {
        let left = log.episodes().filter(|episode| {
            episode.is_open()
                && episode.kind == Kind::Own
                && episode
                    .member
                    .is_some_and(|sighting| sighting.node == episode.id.origin)
                && !view.is_up(episode.id.origin)
        });
        for node in left.filter_map(|episode| view.member_named(&episode.alert.node)) {
            if is_live(node) && node.record.id != view.me() {
                self.link(view.now(), node.record.id, roles).wants_pending = true;
            }
        }
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = (NodeId, &Arc<Alert>)> {
        self.links.iter().flat_map(|(id, link)| {
            let alerts = link.pending.iter().flat_map(|(_, alerts)| alerts);
            alerts.map(|alert| (*id, alert))
        })
    }

    /// Returns whether all senders and keepers have received all the records that they want from this node. `me` is
    /// this node's ID, and `own` has its log and roles.
    pub(crate) fn has_handed_over(&mut self, me: NodeId, own: Own<'_>) -> bool {
        let mut others = own.roles.log_nodes().into_iter().filter(|id| *id != me);
        others.all(|id| {
            let link = self.links.get_mut(&id);
            link.is_some_and(|link| link.synced.is_some() && !link.has_unsent(id, own))
        })
    }

    /// Returns the running peers with which this node should exchange log changes. `own` has this node's log and roles,
    /// and `log_nodes` are the senders and keepers.
    fn peers<'a>(
        &self,
        view: &View<'a>,
        own: Own<'_>,
        log_nodes: &BTreeSet<NodeId>,
    ) -> Vec<&'a NodeEntry> {
        let has_episodes = |id: NodeId| own.log.episodes_from(id).next().is_some();
        let mut peers: Vec<_> = if own.roles.keeps_episodes() {
            // Senders and keepers are contacted only if this log has records or some member advertises episodes. A
            // cluster that has never had an alert therefore opens no connections to exchange logs.
            let is_active = own.log.bytes() > 0
                || view
                    .snapshot
                    .members()
                    .any(|node| Advertised::of(node).has_episodes());
            let is_wanted = |node: &&NodeEntry| {
                let id = node.record.id;
                (log_nodes.contains(&id) && is_active)
                    || Advertised::of(node).has_episodes()
                    || has_episodes(id)
                    || self.links.get(&id).is_some_and(|link| link.wants_pending)
            };
            view.snapshot.members().filter(is_wanted).collect()
        } else {
            // If this node has episodes and the roles have changed since its last exchange with a sender or keeper,
            // contact that peer. This node may have ignored the peer's records about those episodes, because it did not
            // yet know the peer as a sender.
            let is_waiting = |id: &NodeId| {
                let link = self.links.get(id).filter(|_| has_episodes(view.me()));
                link.is_some_and(|link| {
                    link.terms.0 != own.roles.generation() || link.told_token != link.cursor.token
                })
            };
            // Also contact the peers for which `Links::prompt` has requested an exchange. If this node has just stopped
            // being a sender, it must still report the end of its last attempt, so that they release its lease.
            let is_prompted = |id: &NodeId| self.links.get(id).is_some_and(|link| link.is_prompted);
            let log_nodes = log_nodes
                .iter()
                .filter(|id| own.log.has_foreign_records() || is_waiting(id) || is_prompted(id));
            log_nodes.filter_map(|id| view.node(*id)).collect()
        };
        peers.retain(|node| is_live(node) && node.record.id != view.me());
        peers
    }

    /// Returns the link to `peer`, creating it if needed, and updates from `roles` which records it accepts. Resets the
    /// cursor to the beginning of the peer's log if a refetch is due, or if the link now accepts records that it used
    /// to ignore.
    fn link(&mut self, now: Instant, peer: NodeId, roles: &Roles) -> &mut Link {
        let link = self.links.entry(peer).or_default();
        link.used_at = now;
        let mut needs_all = link.terms.0 == 0 || link.refetch_at.take_if(|at| now >= *at).is_some();
        if link.terms.0 != roles.generation() {
            let terms = roles.terms(peer);
            needs_all |= terms.exceeds(&link.terms.1);
            link.terms = (roles.generation(), terms);
        }
        if needs_all {
            self.next_token = self.next_token.wrapping_add(1);
            link.cursor = Cursor {
                token: self.next_token,
                ..Cursor::default()
            };
            link.synced = None;
        }
        link
    }
}

impl Link {
    /// Merges a peer's changes into the log. Returns the number of records that were not stored.
    fn merge(&mut self, view: &View<'_>, log: &mut Log, peer: NodeId, changes: &Changes) -> usize {
        let terms = &self.terms.1;
        let trust = Trust {
            stream: Stream {
                node: peer,
                token: self.peer_want.as_ref().map_or(0, |want| want.cursor.token),
            },
            sends_to: &terms.peer_sends_to,
            receivers: &terms.receivers,
            keeps_episodes: terms.keeps_episodes,
            revoked: view.revoked,
        };
        let rejected = log.merge(&view.snapshot, &trust, changes);
        if rejected.over_limit > 0 {
            self.refetch_at.get_or_insert(view.now() + REFETCH);
        }
        rejected.invalid + rejected.over_limit
    }

    fn is_due(&mut self, now: Instant, peer: NodeId, advertised: Advertised, own: Own<'_>) -> bool {
        let has_news = self.is_prompted || self.wants_pending || self.has_unsent(peer, own);
        self.pull.is_due(now, &(advertised, self.cursor.token))
            || (has_news && self.pull.may_start(now))
    }

    fn start(&mut self, peer: NodeId, advertised: Advertised, own: Own<'_>) -> Output {
        self.pull.start((advertised, self.cursor.token));
        self.requested = Some(advertised);
        let request = SyncLog {
            wants_pending: self.wants_pending,
            ..self.message(peer, own)
        };
        self.is_prompted &= !request.page.as_ref().is_some_and(|page| page.is_last);
        Output::Sync(peer, Box::new(request))
    }

    fn message(&mut self, peer: NodeId, own: Own<'_>) -> SyncLog {
        self.told_token = self.cursor.token;
        let page = self.peer_want.as_ref().map(|want| {
            let after = want.cursor.position(own.log.run());
            let start = after.max(self.skipped);
            let delta = own.with_audience(peer, want, |audience| {
                own.log.delta(start, Some(audience), PAGE_BYTES)
            });
            Page {
                token: want.cursor.token,
                after,
                upto: delta.upto,
                is_last: delta.upto == own.log.serial(),
                changes: delta.changes,
            }
        });
        SyncLog {
            run: own.log.run(),
            want: Want {
                cursor: self.cursor,
                episodes: self.terms.1.keeps_episodes,
                receivers: self.terms.1.receivers.clone(),
            },
            page,
            attempts: own.attempts.clone(),
            wants_pending: false,
            pending: None,
        }
    }

    fn has_unsent(&mut self, peer: NodeId, own: Own<'_>) -> bool {
        let Some(want) = &self.peer_want else {
            return false;
        };
        let after = want.cursor.position(own.log.run()).max(self.skipped);
        if after >= own.log.serial() {
            return false;
        }
        let next = own.with_audience(peer, want, |audience| own.log.next_change(after, audience));
        self.skipped = next.map_or(own.log.serial(), |serial| serial - 1);
        next.is_some()
    }
}

/// Returns the digest that this node gossips, if it has episodes.
fn own_digest(view: &View<'_>) -> Option<u32> {
    let digest = Summary::of(view.node(view.me())?)?.digest;
    (digest != 0).then_some(digest)
}

fn pending_within_limit<'a>(alerts: impl Iterator<Item = &'a Arc<Alert>>) -> Vec<Arc<Alert>> {
    let mut bytes = 0;
    let pending = alerts.filter(|alert| alert.state == AlertState::Pending);
    let within_limit = pending.take_while(|alert| {
        bytes += alert_size(alert);
        bytes <= PENDING_BYTES_MAX
    });
    within_limit.cloned().collect()
}

#[cfg(test)]
mod tests;
