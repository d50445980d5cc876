//! Merges the records that a peer sends into the alert log, and withdraws them if that peer is revoked.
//!
//! A node is believed about its own episodes. Only a sender is believed about other nodes' episodes, and about what a
//! receiver was told. Each record has a list, `via`, of the nodes that relayed it. The node that receives a record adds
//! the sending peer to that list. A peer can therefore name false relays but cannot omit itself, so its records can be
//! found after a revocation without any signatures.

use super::budget::Share;
use super::entry::{PAST_MAX, SEEN_MAX, copy_of, hearsay_of};
use super::episode::{End, EndReason, Episode};
use super::finished::Finished;
use super::{Certainty, Changes, ENTRY_BASE_BYTES, Entry, Log, RUNS_MAX, Stream};
use peermon_alert_rules::cluster::snapshot::{NodeSnapshot, is_live};
use peermon_alert_rules::tracking::describe::Cause;
use peermon_api::Alert;
use peermon_model::{Instant, NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of one episode or entry. Templates expand to much less, unless labels are huge.
const RECORD_BYTES_MAX: usize = 256 << 10;
/// The maximum length of an alert ID. An ID normally has 16 bytes.
const ID_BYTES_MAX: usize = 64;
/// The maximum length of a record's `via`, the list of the nodes that relayed the record.
const VIA_MAX: usize = 16;
/// The age from which an entry that still shows a finished episode as firing counts as outdated. Such an entry probably
/// comes from a sender that was down when the resolution was sent.
const STALE_ENTRY: Duration = Duration::from_hours(1);
/// The maximum number of a revoked node's alerts for which resolutions are sent. A node that exceeds this number has
/// probably forged alerts, so [`Log::discard_floods`] removes the excess.
const REVOKED_ALERTS_MAX: usize = 100;
/// The end of the year 9999, which is the last time that receivers can be told.
const TIME_MAX: Timestamp = Timestamp(253_402_300_799_000_000);

/// Decides which records this node accepts from one peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trust<'a> {
    pub(crate) stream: Stream,
    /// The receivers to which the peer sends or has recently sent.
    pub(crate) sends_to: &'a BTreeSet<String>,
    /// The receivers whose entries this node keeps.
    pub(crate) receivers: &'a BTreeSet<String>,
    /// Whether this node stores the episodes of other nodes. If not, it accepts only copies of its own episodes.
    pub(crate) keeps_episodes: bool,
    pub(crate) revoked: &'a BTreeSet<NodeId>,
}

impl Trust<'_> {
    fn is_sender(&self) -> bool {
        !self.sends_to.is_empty()
    }

    /// Adds the peer to `via`, the list of the nodes that relayed a record. Returns false if the list already named a
    /// revoked node.
    fn add_relay(&self, via: &mut Vec<NodeId>) -> bool {
        let is_clean = !has_any(via, self.revoked);
        add_relays(via, &[self.stream.node]);
        is_clean
    }
}

/// Counts the records from a peer that [`Log::merge`] did not store, by the reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rejected {
    pub(crate) invalid: usize,
    pub(crate) over_limit: usize,
}

impl Log {
    pub(crate) fn merge(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        trust: &Trust<'_>,
        changes: &Changes,
    ) -> Rejected {
        let mut rejected = Rejected::default();
        if trust.revoked.contains(&trust.stream.node) {
            return rejected;
        }
        for finished in &changes.finished {
            self.merge_finished(snapshot.now, trust, finished, &mut rejected);
        }
        for episode in &changes.episodes {
            if !is_valid(episode) {
                rejected.invalid += 1;
            } else if let Some(episode) = self.believe(snapshot, trust, episode) {
                self.merge_episode(snapshot, trust, episode, &mut rejected);
            }
        }
        for entry in changes
            .entries
            .iter()
            .filter(|e| trust.receivers.contains(&e.receiver))
        {
            self.merge_entry(snapshot, trust, entry, &mut rejected);
        }
        rejected
    }

    /// Removes the records that `revoked` nodes relayed, because they may be forged. An entry with an announced episode
    /// is marked as in doubt instead, so that its receiver is told the alert's present state.
    /// `Delivery::handle_revoked` then refetches the peers' logs to restore the genuine records.
    pub(crate) fn withdraw(&mut self, now: Instant, revoked: &BTreeSet<NodeId>) {
        let me = self.me;
        let is_tainted = |origin: NodeId, via: &[NodeId]| origin != me && has_any(via, revoked);
        let episodes = self.episodes().filter(|e| is_tainted(e.id.origin, &e.via));
        let episodes = Vec::from_iter(episodes.map(|episode| episode.id));
        let finished = self.finished.iter();
        let finished = finished.filter(|((origin, _), item)| is_tainted(*origin, &item.value.via));
        let finished = Vec::from_iter(finished.map(|(key, _)| *key));
        let entries = self.entries.values().flat_map(|entries| entries.values());
        let entries = entries.filter(|item| has_any(&item.value.via, revoked));
        let entries = Vec::from_iter(entries.map(|item| item.value.clone()));
        self.has_removals |= !(episodes.is_empty() && finished.is_empty() && entries.is_empty());

        for key in &finished {
            self.remove_finished(key);
        }
        for entry in entries {
            self.remove_entry(&entry.receiver, &entry.alert);
            if let Some(entry) = entry.withdrawn() {
                self.put_entry(now, entry, None);
            }
        }
        for id in episodes {
            let item = &self.episodes[&id].value;
            let end = item.is_hearsay().then(|| End {
                time: item.fired,
                stated: None,
                reason: Some(EndReason::Known(Cause::NodeRevoked)),
                owed: BTreeSet::new(),
            });
            let episode = Episode {
                end,
                ..copy_of(item)
            };
            self.remove_episode(&id);
            // If a receiver was told that the episode fires, put a reduced copy back. `Closer` needs an episode to end,
            // so that the receiver gets a resolution even if the origin never returns.
            let mut entries = self
                .entries
                .values()
                .filter_map(|e| e.get(&episode.alert.id));
            if entries.any(|item| item.value.firing.as_ref().is_some_and(|f| f.id == id)) {
                self.put_episode(now, episode, None);
            }
        }
    }

    /// Limits each revoked node to [`REVOKED_ALERTS_MAX`] alerts, and removes the episodes and entries of the rest, so
    /// that a mass of forged alerts does not cause a mass of resolutions. If any episodes were removed, returns the
    /// alert of one as an example, and their number.
    pub(crate) fn discard_floods(
        &mut self,
        revoked: &BTreeSet<NodeId>,
    ) -> Option<(Arc<Alert>, usize)> {
        if revoked.is_empty() {
            return None;
        }

        let me = self.me;
        let author = |episode: &Episode, via: &[NodeId]| {
            let relays = via.iter().filter(|_| episode.is_hearsay());
            let mut nodes = relays.chain([&episode.id.origin]).copied();
            nodes.find(|node| *node != me && revoked.contains(node))
        };
        let mut counts = BTreeMap::<NodeId, usize>::new();
        let mut is_excess = |node: NodeId| {
            let count = counts.entry(node).or_default();
            *count += 1;
            *count > REVOKED_ALERTS_MAX
        };

        let episodes = self
            .episodes()
            .filter(|episode| author(episode, &episode.via).is_some_and(&mut is_excess));
        let episodes = Vec::from_iter(episodes.map(|episode| episode.id));
        let first = episodes
            .first()
            .map(|id| Arc::clone(&self.episodes[id].value.alert));
        for id in &episodes {
            self.remove_episode(id);
        }

        let mut entries = Vec::new();
        for entry in self
            .entries
            .values()
            .flat_map(BTreeMap::values)
            .map(|item| &item.value)
        {
            if let Some(firing) = &entry.firing
                && let Some(node) = author(firing, &entry.via)
                && self.episode(&firing.id).is_none()
                && is_excess(node)
            {
                entries.push((entry.receiver.clone(), entry.alert.clone()));
            }
        }
        self.has_removals |= !(episodes.is_empty() && entries.is_empty());
        for (receiver, alert) in entries {
            self.remove_entry(&receiver, &alert);
        }
        first.map(|alert| (alert, episodes.len()))
    }

    /// Returns the part of `episode` that the peer is trusted to report, or `None` to ignore the episode.
    fn believe(
        &self,
        snapshot: &NodeSnapshot<'_>,
        trust: &Trust<'_>,
        episode: &Episode,
    ) -> Option<Episode> {
        let origin = episode.id.origin;
        if origin != self.me && !trust.keeps_episodes {
            return None;
        }
        let mut episode = episode.clone();
        if origin == trust.stream.node {
            episode.via.clear();
            return Some(episode);
        }

        // Cap a relayed version, so that the origin can always write a higher version.
        episode.version = episode.version.min(u32::MAX.into());
        if !trust.is_sender() {
            // The peer is neither the origin nor a sender. Accept its copy, as hearsay, only if the origin is not up
            // and the episode is open and new to this node. That preserves the alerts that the origin had when it went
            // down.
            let is_gone = snapshot
                .table
                .node(&origin)
                .is_some_and(|node| !is_live(node));
            if !is_gone || !episode.is_open() || self.episode(&episode.id).is_some() {
                return None;
            }
            episode = Some(hearsay_of(&episode))
                .filter(|copy| self.budget.has_spare_room(copy.size()))?;
        }
        trust.add_relay(&mut episode.via).then_some(episode)
    }

    fn merge_episode(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        trust: &Trust<'_>,
        new: Episode,
        rejected: &mut Rejected,
    ) {
        if self.is_finished(&new.id) {
            return;
        }
        let from = trust.stream;
        let Some(old) = self.episode(&new.id) else {
            if new.id.origin == self.me && new.id.run == self.run {
                rejected.invalid += 1;
            } else if self.admits(&new) {
                self.put_episode(snapshot.now, new, Some(from));
            } else {
                rejected.over_limit += 1;
            }
            return;
        };

        let mut merged = old.merged_with(&new);
        if merged == *old {
            return;
        }
        // Exempt a change from the memory limit if it ends the episode or comes from a sender that settles it. An
        // episode is freed once it is ended and settled, so refusing these changes would keep a full log full.
        let growth = merged.size().saturating_sub(old.size());
        let is_ending = (trust.is_sender() && merged.version == old.version)
            || (old.is_open() && !merged.is_open() && growth <= old.size());
        if growth > 0 && !is_ending && !self.budget.admits(&Share::of(&merged, self.me), growth) {
            rejected.over_limit += 1;
            return;
        }
        let old_relays = std::mem::replace(&mut merged.via, new.via.clone());
        let is_copy = merged == new;
        if !is_copy {
            add_relays(&mut merged.via, &old_relays);
        }
        self.put_episode(snapshot.now, merged, is_copy.then_some(from));
    }

    fn merge_finished(
        &mut self,
        now: Instant,
        trust: &Trust<'_>,
        new: &Finished,
        rejected: &mut Rejected,
    ) {
        let Some(new) = self.believe_finished(trust, new) else {
            return;
        };
        let old = self
            .finished
            .get(&(new.origin, new.run))
            .map(|item| &item.value);
        let mut merged = new.clone();
        if let Some(old) = old {
            merged.numbers.extend(old.numbers.iter().cloned());
            if merged.numbers == old.numbers {
                return;
            }
        }
        if !self.admits_finished(trust, old, &merged) {
            rejected.over_limit += 1;
            return;
        }

        let is_copy = merged.numbers == new.numbers;
        if let Some(old) = old.filter(|_| !is_copy) {
            add_relays(&mut merged.via, &old.via);
        }
        self.put_finished(now, merged, is_copy.then_some(trust.stream));
    }

    /// Returns the part of `finished` that the peer is trusted to report, or `None` to ignore the record.
    fn believe_finished(&self, trust: &Trust<'_>, finished: &Finished) -> Option<Finished> {
        if finished.origin != self.me && !trust.keeps_episodes {
            return None;
        }
        let mut finished = finished.clone();
        if finished.origin == self.me && finished.run == self.run {
            finished.numbers.remove(self.next_number..u32::MAX);
        }
        if finished.origin == trust.stream.node {
            finished.via.clear();
            return Some(finished);
        }
        (trust.is_sender() && trust.add_relay(&mut finished.via)).then_some(finished)
    }

    /// Returns whether the log has room to replace `old` with `new`.
    fn admits_finished(&self, trust: &Trust<'_>, old: Option<&Finished>, new: &Finished) -> bool {
        if new.size() > RECORD_BYTES_MAX {
            return false;
        }
        if old.is_none() && self.runs_of(new.origin).count() >= 2 * RUNS_MAX {
            return false;
        }
        // Accept a small record even if the log is full. Storing it frees memory, because `put_finished` removes the
        // episodes that it lists.
        let growth = new.size().saturating_sub(old.map_or(0, Finished::size));
        if growth == 0 || new.size() < ENTRY_BASE_BYTES {
            return true;
        }
        self.budget.has_spare_room(growth) || (trust.is_sender() && self.budget.has_room(growth))
    }

    fn merge_entry(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        trust: &Trust<'_>,
        new: &Entry,
        rejected: &mut Rejected,
    ) {
        let is_valid = new.alert.len() <= ID_BYTES_MAX
            && new.seen.len() <= SEEN_MAX
            && new.past.len() <= PAST_MAX
            && new
                .firing
                .as_ref()
                .is_none_or(|f| is_valid(f) && f.alert.id == new.alert);
        if !is_valid {
            rejected.invalid += 1;
            return;
        }
        let mut new = new.clone();
        if !trust.add_relay(&mut new.via) {
            let Some(doubt) = new.withdrawn() else {
                return;
            };
            new = doubt;
        }

        let is_believed = trust.sends_to.contains(&new.receiver);
        let old = self
            .entry(&new.receiver, &new.alert)
            .map(|item| &item.value);
        let merged = match old {
            // Ignore an unknown entry that is old enough to have expired here. Nodes expire an entry at different
            // times, and would otherwise keep passing it back to each other.
            None if self.is_expired(snapshot.wall, &new) => None,
            None if self.is_outdated(snapshot.wall, &new) => None,
            _ if !is_believed => Entry::merge_unverified(old, &new),
            Some(old) => Some(old.merged_with(&new)),
            None => Some(new.clone()),
        };
        let Some(mut merged) = merged.filter(|merged| old.is_none_or(|old| !is_same(old, merged)))
        else {
            return;
        };
        let size = ENTRY_BASE_BYTES + merged.firing.as_ref().map_or(0, Episode::size);
        let is_growing = merged.firing.is_some() || old.is_none();
        let is_admitted = match is_believed {
            true => self.budget.has_room(size),
            false => self.budget.has_spare_room(size),
        };
        if is_growing && !is_admitted {
            rejected.over_limit += 1;
            return;
        }

        let is_copy = is_same(&merged, &new);
        merged.via.clone_from(&new.via);
        if let Some(old) = old.filter(|_| !is_copy) {
            add_relays(&mut merged.via, &old.via);
        }
        // If the log lacks the episode that a sender's entry announces, restore it from the entry's copy. `Closer` only
        // ends episodes that are in the log, so the alert would otherwise never be resolved if its origin stays away.
        let missing = merged
            .firing
            .as_ref()
            .filter(|f| self.episode(&f.id).is_none());
        if let Some(firing) = missing.filter(|_| is_believed) {
            let mut episode = copy_of(firing);
            episode.via.clone_from(&merged.via);
            self.merge_episode(snapshot, trust, episode, rejected);
        }
        self.put_entry(snapshot.now, merged, is_copy.then_some(trust.stream));
    }

    /// Returns whether an old entry still shows a finished episode as firing, as on a sender that was down when the
    /// alert was resolved.
    pub(crate) fn is_outdated(&self, now: Timestamp, entry: &Entry) -> bool {
        entry.certainty != Certainty::InDoubt
            && now.since(entry.time) >= STALE_ENTRY
            && entry
                .firing
                .as_ref()
                .is_some_and(|firing| self.is_finished(&firing.id))
    }
}

fn is_valid(episode: &Episode) -> bool {
    let times = [episode.alert.since, episode.fired];
    let mut times = times
        .into_iter()
        .chain(episode.end.as_ref().map(|end| end.time));
    episode.alert.id.len() <= ID_BYTES_MAX
        && episode.alert.state.is_firing()
        && episode.id.number < u32::MAX
        && episode.size() <= RECORD_BYTES_MAX
        && times.all(|time| (Timestamp(0)..TIME_MAX).contains(&time))
}

/// Returns whether two copies of an entry have the same version and state. The list of relaying nodes (`via`) is
/// ignored. The announced episodes are compared only by ID, because serialising an entry shortens its episode.
fn is_same(a: &Entry, b: &Entry) -> bool {
    let summary = |entry: &Entry| {
        let firing = entry.firing.as_ref().map(|episode| episode.id);
        (
            entry.version,
            entry.certainty,
            firing,
            entry.sequence,
            entry.handovers,
        )
    };
    summary(a) == summary(b) && a.seen == b.seen && a.past == b.past
}

fn has_any(nodes: &[NodeId], set: &BTreeSet<NodeId>) -> bool {
    nodes.iter().any(|node| set.contains(node))
}

/// Appends `added` to `via`, the list of the nodes that relayed a record. If the list then exceeds [`VIA_MAX`], its
/// oldest nodes are dropped.
fn add_relays(via: &mut Vec<NodeId>, added: &[NodeId]) {
    via.retain(|node| !added.contains(node));
    via.extend(added);
    via.drain(..via.len().saturating_sub(VIA_MAX));
}
