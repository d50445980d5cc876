//! Lists the members of the cluster until they are forgotten or revoked, each under its own name.
//!
//! Gossip keeps its table in memory, and drops members that have been gone for long. The cluster
//! settings say who the members are, so even a node that has just joined lists the dead. This node
//! also keeps the last record that it saw of each, which has the machine's facts, and which covers
//! the time until an administrator node has recorded a new member.
//!
//! Where gossip only summarises the other zones, only this node's zone is listed.

use crate::names::Names;
use crate::{Node, SignedRecord};
use peermon_model::{
    Extension, Instant, MemberState, Members, NodeEntry, NodeId, Record, Snapshot, Vitals, ZoneName,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// Time for the other nodes to boot, after this one has started. See [`NodeEntry::awaited`].
const BOOT_GRACE: Duration = Duration::from_mins(1);
/// Time for gossip to bring news of a member that the settings have brought first.
const GOSSIP_GRACE: Duration = Duration::from_secs(15);
/// The time between saves, which bounds disk writes while many nodes join.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The time between checks whether the downtime of a member has doubled. It is counted in minutes.
const DOWNTIME_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Twice the largest supported cluster. Beyond it, those that have been gone longest are dropped.
const MEMBERS_MAX: usize = 4_096;

/// Adds the members that gossip no longer knows to snapshots.
///
/// Pass every snapshot to [`Roster::apply`], and store what [`Roster::poll_save`] returns.
#[derive(Debug)]
pub struct Roster {
    /// What the settings say.
    settings: Arc<Members>,
    /// Stand-ins for the recorded members of which this node has no record, and since when.
    unseen: BTreeMap<NodeId, (Arc<Record>, Instant)>,
    names: Names,
    /// The last record of each member.
    members: BTreeMap<NodeId, Member>,
    /// The members in `members` that gossip no longer lists.
    unlisted: Vec<NodeId>,
    /// The snapshot that `members` was last updated from, or `None` if it must be updated.
    observed: Option<Outline>,
    /// The time of the last snapshot.
    applied: Instant,
    /// The members that others had replaced in the last snapshot.
    replaced: BTreeSet<NodeId>,
    /// What was added to the last snapshot.
    absent: Arc<[NodeEntry]>,
    started: Instant,
    next_save: Instant,
    /// The [`Roster::digest`] of what was last saved, or `None` if that failed.
    saved: Option<u64>,
    /// When the digest may next differ from `saved`, or `None` if only a change of the members can cause that.
    digest_due: Option<Instant>,
}

/// Everything in a snapshot that the roster's members depend on. Their vitals are not part of it.
#[derive(PartialEq, Eq, Debug)]
struct Outline {
    generation: u64,
    /// The position and state of each node that is gone, or in a silent zone.
    gone: Vec<(usize, MemberState)>,
    /// The other zones, if gossip only summarises them.
    summarised: Option<Vec<ZoneName>>,
}

#[derive(Debug)]
struct Member {
    signed: Arc<SignedRecord>,
    /// Whether the node was down, had left or was in a silent zone at `seen_at`, and for how long.
    gone_for: Option<Duration>,
    seen_at: Instant,
    /// Whether gossip listed it in the last snapshot.
    is_listed: bool,
    /// Whether the settings have had it. If they no longer do, it has been removed.
    is_recorded: bool,
}

#[derive(Serialize, Deserialize)]
enum Stored {
    /// Each member's signed record, how long it had been gone, and whether it was recorded.
    V1(Vec<(Box<[u8]>, Option<Duration>, bool)>),
}

impl Roster {
    /// Creates an empty roster for a node that starts at `now`.
    pub fn new(now: Instant) -> Roster {
        Roster::with_members(now, BTreeMap::new())
    }

    /// Restores the result of [`Roster::encode`]. Returns `None` if it is damaged.
    ///
    /// The time for which this node was off is unknown, so it does not count as downtime.
    pub fn decode(now: Instant, bytes: &[u8]) -> Option<Roster> {
        let Stored::V1(stored) = postcard::from_bytes(bytes).ok()?;
        let mut members = BTreeMap::new();
        for (record, gone_for, is_recorded) in stored {
            let member = Member {
                signed: SignedRecord::decode_trusted(record)?,
                gone_for,
                seen_at: now,
                is_listed: false,
                is_recorded,
            };
            members.insert(member.record().id, member);
        }
        Some(Roster::with_members(now, members))
    }

    fn with_members(now: Instant, members: BTreeMap<NodeId, Member>) -> Roster {
        let mut roster = Roster {
            settings: Arc::default(),
            unseen: BTreeMap::new(),
            names: Names::default(),
            members,
            unlisted: Vec::new(),
            observed: None,
            applied: now,
            replaced: BTreeSet::new(),
            absent: Arc::default(),
            started: now,
            next_save: now,
            saved: None,
            digest_due: None,
        };
        roster.saved = Some(roster.digest(now));
        roster
    }

    /// Follows the cluster settings. Returns whether they have changed.
    pub fn handle_members(&mut self, settings: &Arc<Members>) -> bool {
        if Arc::ptr_eq(&self.settings, settings) || self.settings == *settings {
            return false;
        }
        self.settings = Arc::clone(settings);
        self.observed = None;
        self.digest_due = Some(Instant::ZERO);
        self.members.retain(|id, member| {
            let was_recorded = member.is_recorded;
            member.is_recorded = settings.recorded.contains_key(id);
            member.is_recorded || !was_recorded
        });
        true
    }

    /// Gives gossip time to find the members again, after the node was replaced.
    pub fn handle_restart(&mut self, now: Instant) {
        self.started = now;
        self.observed = None;
    }

    /// Drops all members, because the node has moved to another cluster.
    pub fn clear(&mut self) {
        self.members.clear();
        self.observed = None;
        self.digest_due = Some(Instant::ZERO);
    }

    /// Learns from a snapshot that `node` has just refreshed, and adds the members that it lacks.
    ///
    /// They are added as down, left or off, and are [awaited](NodeEntry::awaited) for a minute
    /// after the start. A remembered member is never hidden, whether it died or was stopped.
    pub fn apply(&mut self, node: &Node, snapshot: &mut Snapshot) {
        let outline = Some(Outline::of(node, snapshot));
        let mut unlisted = self.unlisted.iter().filter_map(|id| self.members.get(id));
        if self.observed != outline || unlisted.any(|m| node.engine().is_blocked(m.record())) {
            self.observed = outline;
            self.observe(node, snapshot);
        }
        self.applied = snapshot.taken;

        let added = self.add_missing(node, snapshot);
        let replaced = self.names.apply(&self.settings, snapshot);
        // An ephemeral member stays, hidden, until the settings have its replacement. The node that records it needs
        // to know since when the member has been gone.
        let (hidden, replaced): (BTreeSet<_>, BTreeSet<_>) = replaced.into_iter().partition(|id| {
            let is_ephemeral = snapshot.node(id).is_some_and(|e| e.record.is_ephemeral());
            is_ephemeral
                && self.settings.recorded.contains_key(id)
                && !is_replaced(&self.settings, *id)
        });
        self.drop_replaced(&replaced);
        if !added.is_disjoint(&replaced) {
            snapshot.nodes.retain(|entry| {
                !(added.contains(&entry.record.id) && replaced.contains(&entry.record.id))
            });
            rehash(snapshot, &replaced);
        }

        for entry in snapshot.nodes.iter_mut().filter(|e| !e.state.is_live()) {
            let id = entry.record.id;
            entry.state = entry.state.listed_for(&entry.record);
            if hidden.contains(&id) || is_replaced(&self.settings, id) {
                entry.hidden = true;
            } else if self.members.contains_key(&id) {
                entry.hidden = false;
            }
        }
        let absent = added.iter().filter_map(|id| snapshot.node(id));
        self.absent = absent.cloned().collect();
    }

    /// Returns the members that gossip lacked in the last snapshot.
    pub(crate) fn absent(&self) -> Arc<[NodeEntry]> {
        Arc::clone(&self.absent)
    }

    /// Returns the encoded roster if it should be stored now.
    pub fn poll_save(&mut self, now: Instant) -> Option<Vec<u8>> {
        if now < self.next_save.max(self.digest_due?) {
            return None;
        }
        // The downtime of a member is part of the digest, and grows without a change.
        let has_downtime = self.members.values().any(|m| m.gone_for.is_some());
        self.digest_due = has_downtime.then_some(now + DOWNTIME_CHECK_INTERVAL);
        let digest = self.digest(now);
        if self.saved.replace(digest) == Some(digest) {
            return None;
        }
        self.next_save = now + SAVE_INTERVAL;
        Some(self.encode(now))
    }

    /// Makes [`Roster::poll_save`] return the roster again.
    pub fn handle_save_failure(&mut self) {
        self.saved = None;
        self.digest_due = Some(Instant::ZERO);
    }

    /// Encodes the roster for [`Roster::decode`].
    pub fn encode(&self, now: Instant) -> Vec<u8> {
        let members = self.members.values().map(|member| {
            let gone_for = member.gone_for.map(|_| member.downtime(now));
            (member.signed.bytes.clone(), gone_for, member.is_recorded)
        });
        postcard::to_vec(&Stored::V1(members.collect())).expect("all lengths are known")
    }

    fn observe(&mut self, node: &Node, snapshot: &Snapshot) {
        let now = snapshot.taken;
        self.digest_due = Some(now);
        for member in self.members.values_mut() {
            if std::mem::take(&mut member.is_listed) && member.gone_for.is_none() {
                member.seen_at = self.applied;
            }
        }
        for entry in &snapshot.nodes {
            let id = entry.record.id;
            let Some(signed) = node.engine().signed_record_of(&id) else {
                continue;
            };
            let member = Member {
                signed: Arc::clone(signed),
                gone_for: (!entry.state.is_live()).then_some(entry.in_state),
                seen_at: now,
                is_listed: true,
                is_recorded: self.settings.recorded.contains_key(&id),
            };
            self.members.insert(id, member);
        }

        let has_all_zones = !node.engine().is_partial();
        self.members.retain(|_, member| {
            let record = member.record();
            (has_all_zones || record.zone == node.record().zone)
                && !node.engine().is_blocked(record)
        });
        let settings = &self.settings;
        self.members.retain(|id, _| !is_replaced(settings, *id));
        self.members.remove(&node.id());
        self.limit(now);
        let unlisted = self.members.iter().filter(|(_, member)| !member.is_listed);
        self.unlisted = unlisted.map(|(id, _)| *id).collect();

        let others = snapshot
            .zones
            .iter()
            .filter(|zone| !has_all_zones && !zone.is_local);
        self.find_unseen(node, &others.map(|zone| zone.name.as_str()).collect(), now);
    }

    fn drop_replaced(&mut self, replaced: &BTreeSet<NodeId>) {
        for id in replaced {
            if self.members.remove(id).is_some() {
                self.digest_due = Some(Instant::ZERO);
            }
        }
        // A node that no longer counts as replaced is a member again.
        if !self.replaced.is_subset(replaced) {
            self.observed = None;
        }
        self.replaced.clone_from(replaced);
    }

    /// Finds the members that only the settings have. Those of a `summarised` zone are in its totals,
    /// until all of them have been gone for so long that gossip drops the zone.
    fn find_unseen(&mut self, node: &Node, summarised: &BTreeSet<&str>, now: Instant) {
        let previous = std::mem::take(&mut self.unseen);
        for (&id, entry) in &self.settings.recorded {
            let is_seen = self.members.contains_key(&id) || id == node.id();
            if is_seen || entry.replaced_by.is_some() || summarised.contains(entry.zone.as_str()) {
                continue;
            }
            if let Some(record) = entry.to_record(id) {
                let since = previous.get(&id).map_or(now, |(_, since)| *since);
                self.unseen.insert(id, (Arc::new(record), since));
            }
        }
    }

    fn limit(&mut self, now: Instant) {
        if self.members.len() > MEMBERS_MAX {
            let mut members = Vec::from_iter(std::mem::take(&mut self.members));
            members.sort_by_key(|(_, member)| member.downtime(now));
            self.members = members.into_iter().take(MEMBERS_MAX).collect();
        }
    }

    /// Returns the members that it has added.
    fn add_missing(&self, node: &Node, snapshot: &mut Snapshot) -> BTreeSet<NodeId> {
        let now = snapshot.taken;
        let mut missing = Vec::new();
        for member in self.unlisted.iter().filter_map(|id| self.members.get(id)) {
            let record = self.current_record(member);
            let awaited = self.is_awaited(&record, now);
            missing.push(absent(record, member.downtime(now), awaited));
        }
        let is_alone = snapshot.nodes.iter().all(|e| e.record.id == node.id());
        for (record, since) in self.unseen.values() {
            let awaited =
                now.since(*since) < GOSSIP_GRACE || (is_alone && self.is_awaited(record, now));
            missing.push(absent(Arc::clone(record), now.since(*since), awaited));
        }
        missing.retain(|entry| snapshot.node(&entry.record.id).is_none());

        if !missing.is_empty() {
            let states = missing.iter().map(|e| {
                (
                    e.record.id,
                    e.awaited,
                    e.record.left,
                    e.record.name.as_str(),
                )
            });
            rehash(snapshot, &Vec::from_iter(states));
        }
        let added = missing.iter().map(|entry| entry.record.id).collect();
        if !missing.is_empty() {
            snapshot.nodes.extend(missing);
            snapshot.nodes.sort_by_key(|entry| entry.record.id);
        }
        added
    }

    /// An ephemeral member is not expected to boot with this node, so it gets only the time that news of it takes.
    fn is_awaited(&self, record: &Record, now: Instant) -> bool {
        now < self.started
            + if record.is_ephemeral() {
                GOSSIP_GRACE
            } else {
                BOOT_GRACE
            }
    }

    /// Returns the last record of a member, with what this node may have missed.
    fn current_record(&self, member: &Member) -> Arc<Record> {
        let mut record = Arc::clone(&member.signed.record);
        if !record.left
            && self
                .settings
                .recorded
                .get(&record.id)
                .is_some_and(|entry| entry.left)
        {
            Arc::make_mut(&mut record).left = true;
        }
        // A poller that outlived this node has taken over its targets. Empty holdings are unknown ones.
        if member.gone_for.is_none() && has_holdings(&record) {
            Arc::make_mut(&mut record)
                .extensions
                .insert(Extension::HOLDINGS, Default::default());
        }
        record
    }

    /// Hashes what is worth a write to the disk. Records also change for passing reasons.
    fn digest(&self, now: Instant) -> u64 {
        let mut hasher = DefaultHasher::new();
        for member in self.members.values() {
            let record = member.record();
            (record.id, record.incarnation.0, record.name.as_str()).hash(&mut hasher);
            // Each doubling of the downtime is saved, so that an old failure does not look new after a crash.
            let downtime = member
                .gone_for
                .map(|_| (member.downtime(now).as_secs() / 60).checked_ilog2());
            (record.left, downtime, member.is_recorded).hash(&mut hasher);
            record.extensions.get(&Extension::DRAINED).hash(&mut hasher);
            has_holdings(record).hash(&mut hasher);
            for label in record.facts.labels() {
                label.hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}

impl Outline {
    fn of(node: &Node, snapshot: &Snapshot) -> Outline {
        let states = snapshot.nodes.iter().map(|entry| entry.state).enumerate();
        let others = snapshot.zones.iter().filter(|zone| !zone.is_local);
        let summarised = || others.map(|zone| zone.name.clone()).collect();
        Outline {
            generation: snapshot.generation,
            gone: states.filter(|(_, state)| !state.is_live()).collect(),
            summarised: node.engine().is_partial().then(summarised),
        }
    }
}

impl Member {
    fn record(&self) -> &Record {
        &self.signed.record
    }

    fn downtime(&self, now: Instant) -> Duration {
        let gone_for = self.gone_for.unwrap_or_default();
        gone_for.saturating_add(now - self.seen_at)
    }
}

fn absent(record: Arc<Record>, downtime: Duration, awaited: bool) -> NodeEntry {
    NodeEntry {
        state: if record.left {
            MemberState::Left
        } else {
            MemberState::Down
        },
        age: None,
        in_state: downtime,
        awaited,
        ..NodeEntry::new(record, Vitals::default())
    }
}

fn is_replaced(settings: &Members, node: NodeId) -> bool {
    settings
        .recorded
        .get(&node)
        .is_some_and(|entry| entry.replaced_by.is_some())
}

/// A different generation invalidates the frontends' caches, and makes the node rebuild the list when
/// it reuses this snapshot.
fn rehash(snapshot: &mut Snapshot, change: &impl Hash) {
    let mut hasher = DefaultHasher::new();
    (snapshot.generation, change).hash(&mut hasher);
    snapshot.generation = hasher.finish();
}

fn has_holdings(record: &Record) -> bool {
    record
        .extensions
        .get(&Extension::HOLDINGS)
        .is_some_and(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Config, Identity};
    use peermon_gossip::ClusterTime;
    use peermon_model::Incarnation;
    use peermon_trust::{ClusterKey, Keyring, NodeKey};

    const START: Instant = Instant::ZERO;

    fn node(key: u8, name: &str) -> Node {
        node_with(key, Config::named(name.parse().expect("a valid name")))
    }

    fn node_with(key: u8, config: Config) -> Node {
        let identity = Identity {
            key: NodeKey::from_seed(&[key; 32]),
            incarnation: Incarnation(1),
        };
        let keyring = Keyring::new(1, ClusterKey::new([9; 32]));
        Node::new(config, identity, keyring, [key; 32], START)
    }

    fn introduce(node: &mut Node, peer: &Node) {
        let record = Arc::clone(peer.engine().signed_record());
        node.preload(START, ClusterTime(0), &[record]);
    }

    /// Returns the roster of node `a` after a power cut, before which it knew `peer`.
    fn after_power_cut(peer: &Node) -> Roster {
        let mut local = node(1, "a");
        introduce(&mut local, peer);
        let mut roster = Roster::new(START);
        list(&mut roster, &local, 0);
        let saved = roster.poll_save(START).expect("a member was added");
        assert_eq!(roster.poll_save(START + SAVE_INTERVAL), None);
        Roster::decode(START, &saved).expect("it round-trips")
    }

    /// Describes the table at `seconds` after the start.
    fn list(roster: &mut Roster, node: &Node, seconds: u64) -> String {
        let mut snapshot = node.snapshot(START + Duration::from_secs(seconds));
        roster.apply(node, &mut snapshot);
        assert!(snapshot.nodes.is_sorted_by_key(|entry| entry.record.id));

        let describe = |entry: &NodeEntry| {
            let hidden = if entry.hidden { " hidden" } else { "" };
            let awaited = if entry.awaited { " awaited" } else { "" };
            format!("{} {}{hidden}{awaited}", entry.record.name, entry.state)
        };
        let mut entries: Vec<_> = snapshot.nodes.iter().map(describe).collect();
        entries.sort();
        entries.join(", ")
    }

    #[test]
    fn member_that_does_not_return_is_listed_until_it_is_forgotten() {
        let peer = node(2, "b");
        let mut roster = after_power_cut(&peer);
        let mut local = node(1, "a");
        assert_eq!(list(&mut roster, &local, 0), "a alive, b down awaited");
        assert_eq!(list(&mut roster, &local, 59), "a alive, b down awaited");
        assert_eq!(list(&mut roster, &local, 60), "a alive, b down");
        assert_eq!(list(&mut roster, &local, 9_000_000), "a alive, b down");

        local.handle_command(START, Command::Block([(peer.id(), Incarnation(1))].into()));
        assert_eq!(list(&mut roster, &local, 9_000_000), "a alive");
    }

    #[test]
    fn member_of_another_zone_is_remembered() {
        let config = Config {
            zone: "far".parse().expect("a valid zone"),
            ..Config::named("b".parse().expect("a valid name"))
        };
        let mut roster = after_power_cut(&node_with(2, config));
        assert_eq!(list(&mut roster, &node(1, "a"), 60), "a alive, b down");
    }

    #[test]
    fn stopped_member_is_remembered_as_having_left() {
        let mut peer = node(2, "b");
        peer.handle_command(START, Command::Leave);
        let mut roster = after_power_cut(&peer);
        let local = node(1, "a");
        assert_eq!(list(&mut roster, &local, 60), "a alive, b stopped");
        assert_eq!(list(&mut roster, &local, 9_000_000), "a alive, b stopped");
    }

    #[test]
    fn stopped_member_that_gossip_still_has_is_not_hidden() {
        let mut local = node(1, "a");
        introduce(&mut local, &node(2, "b"));
        let mut snapshot = local.snapshot(START);
        for entry in snapshot
            .nodes
            .iter_mut()
            .filter(|e| e.record.id != local.id())
        {
            entry.state = MemberState::Left;
            entry.hidden = true;
        }
        Roster::new(START).apply(&local, &mut snapshot);
        let hidden = snapshot.nodes.iter().map(|entry| entry.hidden);
        assert_eq!(Vec::from_iter(hidden), [false, false]);
    }

    #[test]
    fn returned_renamed_or_reinstalled_member_is_listed_once() {
        for (key, name) in [(2, "b"), (2, "renamed"), (3, "b")] {
            let mut roster = after_power_cut(&node(2, "b"));
            let mut local = node(1, "a");
            introduce(&mut local, &node(key, name));
            let expected = format!("a alive, {name} alive");
            assert_eq!(list(&mut roster, &local, 60), expected);
        }
    }

    #[test]
    fn settings_list_members_that_this_node_never_saw_and_remove_those_it_did() {
        let recorded = |nodes: &[&Node]| {
            let entries = nodes
                .iter()
                .map(|n| (n.id(), peermon_model::RosterEntry::of(n.record())));
            Arc::new(Members {
                recorded: entries.collect(),
                admitted: BTreeMap::new(),
            })
        };
        let (local, seen, unseen) = (node(1, "a"), node(2, "b"), node(3, "c"));
        let mut roster = after_power_cut(&seen);
        roster.handle_members(&recorded(&[&seen, &unseen]));
        assert_eq!(
            list(&mut roster, &local, 60),
            "a alive, b down, c down awaited"
        );
        assert_eq!(list(&mut roster, &local, 120), "a alive, b down, c down");

        let mut roster = Roster::decode(START, &roster.encode(START)).expect("it round-trips");
        roster.handle_members(&recorded(&[&local]));
        assert_eq!(list(&mut roster, &local, 60), "a alive");
    }

    #[test]
    fn members_of_a_summarised_zone_are_listed_once_gossip_has_dropped_it() {
        let (local, remote) = (node(1, "a"), node(2, "b"));
        let mut entry = peermon_model::RosterEntry::of(remote.record());
        entry.zone = "west".into();
        let mut roster = Roster::new(START);
        roster.handle_members(&Arc::new(Members {
            recorded: [(remote.id(), entry)].into(),
            admitted: BTreeMap::new(),
        }));

        for (summarised, expected) in [("west", 0), ("east", 1)] {
            roster.find_unseen(&local, &[summarised].into(), START);
            assert_eq!(roster.unseen.len(), expected, "{summarised}");
        }
    }

    #[test]
    fn zone_totals_count_a_member_that_gossip_has_lost() {
        let mut roster = after_power_cut(&node(2, "b"));
        let mut local = node(1, "a");
        list(&mut roster, &local, 9_000_000);
        local.handle_roster(&roster);

        let totals = |node: &Node| {
            let snapshot = node.snapshot(START);
            let members = crate::zone::members(&snapshot, &node.absent, &node.record().zone);
            let summary = peermon_model::ZoneSummary::from_nodes(&members);
            (summary.up, summary.down)
        };
        assert_eq!(totals(&local), (1, 1));

        introduce(&mut local, &node(2, "b"));
        let (up, down) = totals(&local);
        assert_eq!(up + down, 2, "a member that returns counts once");
    }

    #[test]
    fn unchanged_members_are_neither_observed_nor_hashed_again() {
        let mut local = node(1, "a");
        introduce(&mut local, &node(2, "b"));
        let mut roster = Roster::new(START);
        list(&mut roster, &local, 0);
        assert!(roster.poll_save(START).is_some());

        list(&mut roster, &local, 60);
        assert!(roster.members.values().all(|m| m.seen_at == START));
        assert_eq!(roster.digest_due, None);

        introduce(&mut local, &node(3, "c"));
        list(&mut roster, &local, 61);
        assert!(roster.poll_save(START + Duration::from_secs(61)).is_some());
    }

    #[test]
    fn downtime_of_a_dropped_member_counts_from_its_last_snapshot() {
        let mut local = node(1, "a");
        let peer = node(2, "b");
        introduce(&mut local, &peer);
        let mut roster = Roster::new(START);
        list(&mut roster, &local, 0);
        list(&mut roster, &local, 500);

        list(&mut roster, &node(1, "a"), 503);
        assert_eq!(roster.absent()[0].in_state, Duration::from_secs(3));
    }

    #[test]
    fn downtime_in_a_silent_zone_outlasts_a_restart() {
        let mut local = node(1, "a");
        introduce(&mut local, &node(2, "b"));
        let mut roster = Roster::new(START);
        list(&mut roster, &local, 0);

        let mut snapshot = local.snapshot(START + Duration::from_secs(100));
        for peer in &mut snapshot.nodes {
            if peer.record.id != local.id() {
                peer.state = MemberState::Stale;
                peer.in_state = Duration::ZERO;
            }
        }
        roster.apply(&local, &mut snapshot);
        let saved = roster.encode(START + Duration::from_secs(700));

        let mut roster = Roster::decode(START, &saved).expect("it round-trips");
        list(&mut roster, &node(1, "a"), 3);
        assert_eq!(roster.absent()[0].in_state, Duration::from_secs(603));
    }

    #[test]
    fn death_and_each_doubling_of_the_downtime_are_saved() {
        let mut local = node(1, "a");
        introduce(&mut local, &node(2, "b"));
        let mut roster = Roster::new(START);
        list(&mut roster, &local, 0);
        assert!(roster.poll_save(START).is_some());

        let saves = (1..=10).filter(|minute| {
            let now = START + Duration::from_mins(*minute);
            let mut snapshot = local.snapshot(now);
            let peer = snapshot
                .nodes
                .iter_mut()
                .find(|e| e.record.id != local.id());
            let peer = peer.expect("it was introduced");
            peer.state = MemberState::Down;
            peer.in_state = Duration::from_mins(minute - 1);
            roster.apply(&local, &mut snapshot);
            roster.poll_save(now).is_some()
        });
        assert_eq!(Vec::from_iter(saves), [1, 2, 3, 5, 9]);
    }

    #[test]
    fn truncated_file_is_refused() {
        let bytes = after_power_cut(&node(2, "b")).encode(START);
        assert!(Roster::decode(START, &bytes[..bytes.len() / 2]).is_none());
    }
}
