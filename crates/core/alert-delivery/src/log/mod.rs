//! The alert log: episodes, what each receiver was told, and which episodes are finished.
//!
//! Every record has a merge that does not depend on order, so copies on different nodes converge. Each change gets the
//! next serial number of this run. A peer, or the code that saves the log to disk, states the last serial number that
//! it has seen, and gets only the records that have changed since.
//!
//! The log is not in the cluster settings, because plain members cannot sign those. It merges records
//! instead of ordering them, so that both sides of a partition can write.
//!
//! # Invariants
//!
//! - A record can arrive late or twice without harm, so a failed exchange is simply repeated.
//! - Serial numbers are local. They say what to send, and never which version of a record wins.
//! - A record from a peer names the nodes that passed it on, so that revoking one withdraws it.
//! - Memory is limited for each origin and producer, so that none can displace all others.

mod budget;
mod entry;
pub mod episode;
mod finished;
mod merge;

pub(crate) use entry::{Certainty, Entry, Flush, without_evidence};
pub(crate) use merge::Trust;

use budget::{Budget, Share};
use episode::{EPISODE_BASE_BYTES, Episode};
use finished::Finished;
use peermon_alert_rules::query::episode_id::{EpisodeId, StartId};
use peermon_alert_rules::support::size::alert_size;
use peermon_model::memory::Ledger;
use peermon_model::{Instant, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// How long the log keeps records that no longer change: the entry of an ended alert, an ended episode that could not
/// be delivered, and the records of a node that is missing from the cluster table.
pub(crate) const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The maximum number of entries kept for ended alerts. Losing such an entry can at worst repeat a message.
const PAST_ENTRIES_MAX: usize = 4_096;
/// A higher limit than [`PAST_ENTRIES_MAX`], for those entries of ended alerts that are still needed: the resolution
/// has not been sent, or the entry may not have reached the other senders yet.
const NEEDED_ENTRIES_MAX: usize = 32_768;
/// The time allowed for a changed entry to reach the other senders. The entry of a resolved alert is needed for this
/// long, because a sender that lacks it still counts the alert as firing.
const SHARING: Duration = Duration::from_secs(45);
/// The maximum number of daemon runs per origin for which finished episodes are remembered.
const RUNS_MAX: usize = 16;
/// The size of an entry without its episode.
const ENTRY_BASE_BYTES: usize = 400;

/// One node's copy of the log.
#[derive(Debug)]
pub struct Log {
    me: NodeId,
    run: StartId,
    next_number: u32,
    episodes: BTreeMap<EpisodeId, LogItem<Episode>>,
    /// The episodes of each alert.
    by_alert: BTreeMap<String, Vec<EpisodeId>>,
    finished: BTreeMap<(NodeId, StartId), LogItem<Finished>>,
    /// The entries, by receiver and then by alert ID.
    entries: BTreeMap<String, BTreeMap<String, LogItem<Entry>>>,
    /// If the log has [`PAST_ENTRIES_MAX`] entries of ended alerts, when the oldest of them was written.
    oldest_past_entry: Option<Timestamp>,
    /// All records by the serial number of their last change.
    order: BTreeMap<u64, Key>,
    serial: u64,
    /// The alerts whose records have changed since [`Log::take_changed`].
    changed: BTreeSet<String>,
    /// Whether the state file must be rewritten, because loading it would bring back a removed record.
    has_removals: bool,
    budget: Budget,
}

/// A record, and what this node knows about its last change.
#[derive(Debug)]
pub(crate) struct LogItem<T> {
    pub(crate) value: T,
    pub(crate) changed: Instant,
    serial: u64,
    /// If a peer sent exactly this value: that peer, so that this node does not send the value back to it.
    source: Option<Stream>,
    bytes: usize,
}

impl<T> LogItem<T> {
    fn change(&self) -> (u64, Option<Stream>) {
        (self.serial, self.source)
    }
}

/// Identifies one pass of a peer through this node's log. The peer chooses a new `token` whenever it starts to read the
/// log from the beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stream {
    pub(crate) node: NodeId,
    pub(crate) token: u64,
}

#[derive(Clone, Debug)]
enum Key {
    Episode(EpisodeId),
    Finished(NodeId, StartId),
    Entry { receiver: String, alert: String },
}

/// Records on their way to a peer or to the disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    episodes: Vec<Episode>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<Entry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    finished: Vec<Finished>,
}

impl Changes {
    /// Returns whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.episodes.is_empty() && self.entries.is_empty() && self.finished.is_empty()
    }

    /// Appends the records of `later`.
    pub fn extend(&mut self, later: Changes) {
        self.episodes.extend(later.episodes);
        self.entries.extend(later.entries);
        self.finished.extend(later.finished);
    }
}

/// The records that changed after a given serial number of the log, up to a size limit. [`Log::delta`] collects them
/// for a peer or for the state file.
#[derive(Debug, Default)]
pub struct Delta {
    /// The changed records.
    pub changes: Changes,
    /// The serial number up to which `changes` is complete.
    pub upto: u64,
    /// The approximate size of `changes` as JSON.
    pub bytes: usize,
}

/// Selects the records to send to a peer. The episodes of which that peer is the origin are always selected.
#[derive(Clone, Copy)]
pub struct Audience<'a> {
    pub(crate) stream: Stream,
    /// Whether the peer gets this node's episodes.
    pub(crate) gets_own: bool,
    /// Given an origin that is neither this node nor the peer, returns whether the peer gets that origin's episodes.
    pub(crate) gets_relayed: &'a dyn Fn(NodeId) -> bool,
    /// The receivers whose entries the peer gets.
    pub(crate) receivers: &'a BTreeSet<String>,
}

impl Log {
    /// Creates the log of this node, `me`, from the records of the state file, which `saved` lists oldest first. `run`
    /// identifies this start of the daemon. The log's memory is charged to `ledger`.
    pub(crate) fn new(
        now: Instant,
        me: NodeId,
        run: StartId,
        saved: Changes,
        ledger: &Ledger,
    ) -> Log {
        let mut log = Log {
            me,
            run,
            next_number: 0,
            episodes: BTreeMap::new(),
            by_alert: BTreeMap::new(),
            finished: BTreeMap::new(),
            entries: BTreeMap::new(),
            oldest_past_entry: None,
            order: BTreeMap::new(),
            serial: 0,
            changed: BTreeSet::new(),
            has_removals: false,
            budget: Budget::new(ledger),
        };
        for episode in saved.episodes {
            log.put_episode(now, episode, None);
        }
        for entry in saved.entries {
            log.put_entry(now, entry, None);
        }
        for finished in saved.finished {
            log.put_finished(now, finished, None);
        }
        log
    }

    pub(crate) fn run(&self) -> StartId {
        self.run
    }

    /// Returns the serial number of the last change.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    /// Returns about how many bytes the records take as JSON.
    pub fn bytes(&self) -> usize {
        self.budget.total()
    }

    pub(crate) fn episode(&self, id: &EpisodeId) -> Option<&Episode> {
        self.episodes.get(id).map(|item| &item.value)
    }

    pub(crate) fn episodes(&self) -> impl Iterator<Item = &Episode> {
        self.episodes.values().map(|item| &item.value)
    }

    pub(crate) fn episodes_of(&self, alert: &str) -> impl Iterator<Item = &LogItem<Episode>> {
        let ids = self.by_alert.get(alert).into_iter().flatten();
        ids.map(|id| &self.episodes[id])
    }

    pub(crate) fn episodes_from(&self, origin: NodeId) -> impl Iterator<Item = &Episode> {
        let first = *Finished::new(origin, StartId(0)).bounds().start();
        let episodes = self.episodes.range(first..).map(|(_, item)| &item.value);
        episodes.take_while(move |episode| episode.id.origin == origin)
    }

    /// Returns the alerts that have episodes.
    pub(crate) fn alerts(&self) -> impl ExactSizeIterator<Item = &String> {
        self.by_alert.keys()
    }

    /// Like [`Log::alerts`], for a range of IDs.
    pub(crate) fn alerts_in(
        &self,
        ids: (Bound<String>, Bound<String>),
    ) -> impl Iterator<Item = &String> {
        self.by_alert.range(ids).map(|(alert, _)| alert)
    }

    pub(crate) fn is_finished(&self, id: &EpisodeId) -> bool {
        let finished = self.finished.get(&(id.origin, id.run));
        finished.is_some_and(|item| item.value.numbers.contains(&id.number))
    }

    /// Returns whether the log has an episode from the node `origin`, or a record of that node's finished episodes.
    pub(crate) fn knows_of(&self, origin: NodeId) -> bool {
        self.episodes_from(origin).next().is_some() || self.runs_of(origin).next().is_some()
    }

    pub(crate) fn entry(&self, receiver: &str, alert: &str) -> Option<&LogItem<Entry>> {
        self.entries.get(receiver)?.get(alert)
    }

    pub(crate) fn entries_of(&self, receiver: &str) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.get(receiver).into_iter().flatten();
        entries.map(|(_, item)| &item.value)
    }

    /// Returns the IDs of the alerts that may have been announced to `receiver` as firing, and whose resolutions are
    /// not known to have been delivered.
    pub(crate) fn announced(&self, receiver: &str) -> impl Iterator<Item = &String> {
        let entries = self.entries.get(receiver).into_iter().flatten();
        entries.filter_map(|(alert, item)| item.value.firing.as_ref().map(|_| alert))
    }

    pub(crate) fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }

    /// Returns whether a removal since the last call requires the state file to be rewritten.
    pub fn take_has_removals(&mut self) -> bool {
        std::mem::take(&mut self.has_removals)
    }

    /// Returns the ID for the next episode of this node.
    pub(crate) fn next_id(&self) -> EpisodeId {
        EpisodeId {
            origin: self.me,
            run: self.run,
            number: self.next_number,
        }
    }

    /// Adds a new episode of this node, whose ID must be [`Log::next_id`]. Returns false, and adds nothing, if its
    /// producer's share of the log's memory is full.
    pub(crate) fn open(&mut self, now: Instant, episode: Episode) -> bool {
        let is_admitted = self.admits(&episode);
        if is_admitted {
            self.next_number += 1;
            self.put_episode(now, episode, None);
        }
        is_admitted
    }

    /// Applies `change` to the episode `id`, and returns whether the episode changed. Does nothing if the episode is
    /// not in the log, for example because it is finished.
    pub(crate) fn update_episode(
        &mut self,
        now: Instant,
        id: &EpisodeId,
        change: impl FnOnce(&mut Episode),
    ) -> bool {
        let Some(old) = self.episode(id) else {
            return false;
        };
        let mut episode = old.clone();
        change(&mut episode);
        debug_assert_eq!(episode.id, old.id, "an episode keeps its ID");
        debug_assert!(
            old.is_open() || !episode.is_open(),
            "an episode that has ended stays ended"
        );
        debug_assert!(
            episode.settled.is_superset(&old.settled),
            "a settled episode is not owed again"
        );
        let has_changed = episode != *old;
        if has_changed {
            self.put_episode(now, episode, None);
        }
        has_changed
    }

    /// Applies `change` to the entry of what `receiver` was told about the alert with the ID `alert`, starting from a
    /// blank entry if there is none. Stores the result only if `change` modified the entry.
    pub(crate) fn update_entry(
        &mut self,
        now: Instant,
        receiver: &str,
        alert: &str,
        change: impl FnOnce(&mut Entry),
    ) {
        let item = self.entry(receiver, alert);
        let old = item.map_or_else(|| Entry::new(receiver, alert), |item| item.value.clone());
        let mut entry = old.clone();
        change(&mut entry);
        if entry != old {
            self.put_entry(now, entry, None);
        }
    }

    /// Removes an episode, and records its number as finished so that no peer can bring it back.
    pub(crate) fn finish(&mut self, now: Instant, id: EpisodeId) {
        let old = self.finished.remove(&(id.origin, id.run));
        let mut finished = match old {
            Some(item) => self.release(None, item),
            None => Finished::new(id.origin, id.run),
        };
        finished.numbers.insert(id.number..id.number + 1);
        let size = finished.size();
        let item = self.new_item(now, Key::Finished(id.origin, id.run), finished, size, None);
        self.finished.insert((id.origin, id.run), item);
        self.remove_episode(&id);
    }

    /// Returns whether the memory for episodes is nearly full, and the share to which `episode` is charged uses a large
    /// part of it. That share's oldest ended episodes should then be dropped to make room.
    pub(crate) fn is_crowding(&self, episode: &Episode) -> bool {
        self.budget.is_crowding(&Share::of(episode, self.me))
    }

    /// Reports the log's memory use to the ledger, and reads the log's current memory limit from the ledger.
    pub(crate) fn update_budget(&mut self) {
        self.budget.update();
    }

    /// Returns the serial number of the next record to send to a peer: the first that changed after the serial number
    /// `after`, and that `audience` selects.
    pub(crate) fn next_change(&self, after: u64, audience: &Audience<'_>) -> Option<u64> {
        let mut later = self.order.range((Bound::Excluded(after), Bound::Unbounded));
        let first = later.find(|(_, key)| self.is_for(key, audience));
        first.map(|(serial, _)| *serial)
    }

    /// Returns the records that changed after the serial number `after`, stopping once their size reaches `bytes_max`.
    /// `audience` selects the records for one peer. `None` selects all records, for the state file.
    pub fn delta(&self, after: u64, audience: Option<&Audience<'_>>, bytes_max: usize) -> Delta {
        let mut delta = Delta {
            changes: Changes::default(),
            upto: self.serial,
            bytes: 0,
        };
        for (serial, key) in self.order.range((Bound::Excluded(after), Bound::Unbounded)) {
            if audience.is_some_and(|audience| !self.is_for(key, audience)) {
                continue;
            }
            if delta.bytes >= bytes_max {
                delta.upto = serial - 1;
                break;
            }
            delta.bytes += self.copy_to(key, &mut delta.changes);
        }
        delta
    }

    /// Returns whether `peer` lacks records that could make its planned message about `subject` wrong or redundant: a
    /// newer entry, or a record that the episode is ended, settled or finished. Adds those records to `news` while
    /// `news` is smaller than `bytes_max`. `position` is the serial number up to which the peer has read this log.
    pub(crate) fn find_news(
        &self,
        peer: Stream,
        position: u64,
        subject: &MessageSubject<'_>,
        news: &mut Delta,
        bytes_max: usize,
    ) -> bool {
        let MessageSubject {
            receiver,
            episode: id,
            ..
        } = *subject;
        let entry = self
            .entry(receiver, subject.alert)
            .filter(|LogItem { value, .. }| {
                value.count() > subject.count && value.certainty != Certainty::Unverified
            });
        let episode = self.episodes.get(&id).filter(|LogItem { value, .. }| {
            (subject.is_firing && !value.is_open()) || value.settled.contains(receiver)
        });
        let finished = self
            .finished
            .get(&(id.origin, id.run))
            .filter(|_| self.is_finished(&id));

        let changes = [
            entry.map(LogItem::change),
            episode.map(LogItem::change),
            finished.map(LogItem::change),
        ];
        let unsent = changes.into_iter().flatten();
        let mut has_news = false;
        for (serial, _) in
            unsent.filter(|(serial, source)| *serial > position && *source != Some(peer))
        {
            has_news = true;
            // Many episodes share one `Finished` record, so avoid adding the record twice in a row.
            if news.bytes < bytes_max && std::mem::replace(&mut news.upto, serial) != serial {
                news.bytes += self.copy_to(&self.order[&serial], &mut news.changes);
            }
        }
        has_news
    }

    /// Returns whether the log has any entry, or any episode whose origin is another node.
    pub(crate) fn has_foreign_records(&self) -> bool {
        let ends = [
            self.episodes.first_key_value(),
            self.episodes.last_key_value(),
        ];
        !self.entries.is_empty()
            || ends
                .into_iter()
                .flatten()
                .any(|(id, _)| id.origin != self.me)
    }

    /// Removes the episodes of other nodes.
    pub(crate) fn remove_foreign_episodes(&mut self) {
        let foreign = self.episodes.keys().filter(|id| id.origin != self.me);
        for id in Vec::from_iter(foreign.copied()) {
            self.remove_episode(&id);
            self.has_removals = true;
        }
    }

    /// Removes the entries of the receivers for which `keep` is false.
    pub(crate) fn retain_receivers(&mut self, keep: impl Fn(&str) -> bool) {
        let removed = self.entries.extract_if(.., |receiver, _| !keep(receiver));
        let removed: Vec<_> = removed
            .flat_map(|(_, entries)| entries.into_values())
            .collect();
        for item in removed {
            self.release(None, item);
            self.has_removals = true;
        }
    }

    /// Removes an entry from memory, without requesting a rewrite of the state file. A restart may therefore load the
    /// entry from that file. That is harmless, because the check that removed it, such as expiry, also runs after the
    /// restart.
    pub(crate) fn remove_entry(&mut self, receiver: &str, alert: &str) {
        let Some(entries) = self.entries.get_mut(receiver) else {
            return;
        };
        let item = entries.remove(alert);
        if entries.is_empty() {
            self.entries.remove(receiver);
        }
        if let Some(item) = item {
            self.release(None, item);
        }
    }

    /// Removes old entries and `Finished` records. This visits all entries, so call it rarely. `is_listed` says whether
    /// the cluster table has a node. If it does not, all that node's `Finished` records are removed once they have been
    /// unchanged for [`RETENTION`].
    pub(crate) fn expire(&mut self, now: Instant, is_listed: &dyn Fn(NodeId) -> bool) {
        let entries = self.entries.values().flat_map(BTreeMap::values);
        let mut past: Vec<_> = entries
            .filter(|item| !self.by_alert.contains_key(&item.value.alert))
            .collect();
        // Order by the writer's time, and not by arrival, so that all nodes keep the same entries.
        past.sort_by_key(|item| {
            (
                item.value.firing.is_none(),
                std::cmp::Reverse(item.value.time),
            )
        });
        self.oldest_past_entry = past.get(PAST_ENTRIES_MAX - 1).map(|item| item.value.time);
        let expired = past.iter().enumerate().filter(|(rank, item)| {
            let age = now - item.changed;
            let is_needed = item.value.firing.is_some() || age < SHARING;
            let limit = if is_needed {
                NEEDED_ENTRIES_MAX
            } else {
                PAST_ENTRIES_MAX
            };
            *rank >= limit || age >= RETENTION
        });
        let keys = expired.map(|(_, item)| (item.value.receiver.clone(), item.value.alert.clone()));
        for (receiver, alert) in Vec::from_iter(keys) {
            self.remove_entry(&receiver, &alert);
        }

        let mut runs = Vec::from_iter(&self.finished);
        runs.sort_by_key(|((origin, _), item)| (*origin, std::cmp::Reverse(item.serial)));
        let mut expired = Vec::new();
        for of_origin in runs.chunk_by(|a, b| a.0.0 == b.0.0) {
            let ((origin, _), latest) = of_origin[0];
            let is_gone = now - latest.changed >= RETENTION && !is_listed(*origin);
            let kept = if is_gone { 0 } else { RUNS_MAX };
            expired.extend(of_origin.iter().skip(kept).map(|(key, _)| **key));
        }
        for key in expired {
            self.remove_finished(&key);
        }
    }

    /// Returns whether [`Log::expire`] would remove `entry`, which this log lacks, at the wall-clock time `now`.
    fn is_expired(&self, now: Timestamp, entry: &Entry) -> bool {
        let is_displaced = !self.by_alert.contains_key(&entry.alert)
            && self
                .oldest_past_entry
                .is_some_and(|oldest| entry.time <= oldest);
        entry.firing.is_none() && (is_displaced || now.since(entry.time) >= RETENTION)
    }

    fn runs_of(&self, origin: NodeId) -> impl Iterator<Item = &LogItem<Finished>> {
        let runs = self
            .finished
            .range((origin, StartId(0))..=(origin, StartId(u64::MAX)));
        runs.map(|(_, item)| item)
    }

    fn admits(&self, episode: &Episode) -> bool {
        let share = Share::of(episode, self.me);
        let is_admitted = self.budget.admits(&share, episode.size());
        if !is_admitted {
            self.budget.note_refusal(&share);
        }
        is_admitted
    }

    fn is_for(&self, key: &Key, audience: &Audience<'_>) -> bool {
        let gets = |origin: NodeId| match origin {
            _ if origin == audience.stream.node => true,
            _ if origin == self.me => audience.gets_own,
            _ => (audience.gets_relayed)(origin),
        };
        let source = match key {
            Key::Episode(id) if gets(id.origin) => self.episodes[id].source,
            Key::Finished(origin, run) if gets(*origin) => self.finished[&(*origin, *run)].source,
            Key::Entry { receiver, alert } if audience.receivers.contains(receiver) => {
                self.entries[receiver][alert].source
            }
            _ => return false,
        };
        source != Some(audience.stream)
    }

    /// Adds a record to `changes`, and returns its encoded size.
    fn copy_to(&self, key: &Key, changes: &mut Changes) -> usize {
        match key {
            Key::Episode(id) => {
                let item = &self.episodes[id];
                changes.episodes.push(item.value.clone());
                item.bytes
            }
            Key::Finished(origin, run) => {
                let item = &self.finished[&(*origin, *run)];
                changes.finished.push(item.value.clone());
                item.bytes
            }
            Key::Entry { receiver, alert } => {
                let entry = &self.entries[receiver][alert].value;
                changes.entries.push(entry.clone());
                ENTRY_BASE_BYTES + entry.firing.as_ref().map_or(0, Episode::size)
            }
        }
    }

    fn put_episode(&mut self, now: Instant, episode: Episode, source: Option<Stream>) {
        let id = episode.id;
        self.remove_episode(&id);
        self.changed.insert(episode.alert.id.clone());
        self.by_alert
            .entry(episode.alert.id.clone())
            .or_default()
            .push(id);

        let size = episode.size();
        let share = Share::of(&episode, self.me);
        let mut item = self.new_item(now, Key::Episode(id), episode, 0, source);
        item.bytes = size;
        self.budget.change(Some(share), 0, size);
        self.episodes.insert(id, item);
    }

    fn remove_episode(&mut self, id: &EpisodeId) {
        let Some(item) = self.episodes.remove(id) else {
            return;
        };
        let episode = self.release(Some(Share::of(&item.value, self.me)), item);
        let alert = &episode.alert.id;
        let ids = self.by_alert.get_mut(alert).expect("it was indexed");
        ids.retain(|other| other != id);
        if ids.is_empty() {
            self.by_alert.remove(alert);
        }
        self.changed.insert(alert.clone());
    }

    fn put_entry(&mut self, now: Instant, mut entry: Entry, source: Option<Stream>) {
        let mut size = ENTRY_BASE_BYTES;
        if let Some(firing) = &mut entry.firing {
            let is_same = |episode: &&Episode| {
                let [own, other] = [&firing.alert, &episode.alert];
                own.since == other.since && own.labels == other.labels && own.id == other.id
            };
            match self.episode(&firing.id).filter(is_same) {
                Some(episode) => firing.alert = Arc::clone(&episode.alert),
                None => size += alert_size(&firing.alert),
            }
            size += EPISODE_BASE_BYTES / 2;
        }

        let (receiver, alert) = (entry.receiver.clone(), entry.alert.clone());
        self.remove_entry(&receiver, &alert);
        self.changed.insert(alert.clone());
        let key = Key::Entry {
            receiver: receiver.clone(),
            alert: alert.clone(),
        };
        let item = self.new_item(now, key, entry, size, source);
        self.entries
            .entry(receiver)
            .or_default()
            .insert(alert, item);
    }

    fn put_finished(&mut self, now: Instant, finished: Finished, source: Option<Stream>) {
        let ids = self.episodes.range(finished.bounds()).map(|(id, _)| *id);
        for id in Vec::from_iter(ids.filter(|id| finished.numbers.contains(&id.number))) {
            self.remove_episode(&id);
        }

        let (origin, run) = (finished.origin, finished.run);
        self.remove_finished(&(origin, run));
        let size = finished.size();
        let item = self.new_item(now, Key::Finished(origin, run), finished, size, source);
        self.finished.insert((origin, run), item);
    }

    fn remove_finished(&mut self, key: &(NodeId, StartId)) {
        if let Some(item) = self.finished.remove(key) {
            self.release(None, item);
        }
    }

    /// Wraps the record `value` in a [`LogItem`] for the caller to store. Lists `key` under the next serial number, and
    /// charges `bytes` to the budget. `source` is the peer that sent exactly this value, if any.
    fn new_item<T>(
        &mut self,
        now: Instant,
        key: Key,
        value: T,
        bytes: usize,
        source: Option<Stream>,
    ) -> LogItem<T> {
        self.serial += 1;
        self.order.insert(self.serial, key);
        self.budget.change(None, 0, bytes);
        LogItem {
            value,
            changed: now,
            serial: self.serial,
            source,
            bytes,
        }
    }

    fn release<T>(&mut self, share: Option<Share>, item: LogItem<T>) -> T {
        self.order.remove(&item.serial);
        self.budget.change(share, item.bytes, 0);
        item.value
    }
}

/// What a peer is about to tell a receiver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageSubject<'a> {
    pub(crate) receiver: &'a str,
    pub(crate) alert: &'a str,
    pub(crate) episode: EpisodeId,
    pub(crate) is_firing: bool,
    /// The write count ([`Entry::count`]) of the peer's entry for this receiver and alert. If this node's entry has a
    /// higher count, the peer's entry is outdated.
    pub(crate) count: u64,
}

#[cfg(test)]
pub(crate) mod tests;
