//! The record of what a receiver was last told about each alert.

use crate::CLOCK_LEAD_MAX;
use crate::clock::distance;
use crate::fairness::{Claim, interleave};
use crate::notifier::SEND_TIMEOUT;
use peermon_api::{Alert, AlertEvidence};
use peermon_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Alerts per receiver: two for each node of the largest cluster. It applies separately to this
/// node's entries and to those of other nodes, which therefore cannot stop it from sending.
pub(crate) const ENTRIES_MAX: usize = 4_096;
/// The size of another node's entry with its ID. An ordinary one has a few hundred bytes.
const ENTRY_BYTES_MAX: usize = 4_096;
/// The annotations that an entry keeps for the resolution, which leave room for the rest.
const ANNOTATIONS_BYTES_MAX: usize = 1_024;
/// This node's firing entries. An alert that loses its share of [`ENTRIES_MAX`] to another
/// producer's keeps its entry, so that it is still resolved.
const OWN_FIRING_MAX: usize = 2 * ENTRIES_MAX;
/// How long the entries of resolved alerts are kept, so that a node returning with an old log does
/// not resolve them again. Those of firing alerts are kept until they are resolved.
const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The earlier messages that an entry names.
const PREVIOUS_MAX: usize = 8;
/// Nodes differ by less than this about the start of an alert, and no alert recurs this quickly.
const SAME_START: Duration = Duration::from_secs(10);

/// Entries by alert ID. Logs are merged by keeping the later entry for each alert.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Log(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The time of delivery, which also identifies the message. It is zero if there has been none.
    time: Timestamp,
    /// Whether `time` comes from a clock that no other node had confirmed.
    #[serde(default)]
    is_time_unconfirmed: bool,
    /// The times of the latest entries that this one replaces.
    #[serde(default)]
    previous: Vec<Timestamp>,
    /// The number of messages about the alert so far.
    sequence: u32,
    /// The alert, or `None` if the last message resolved it.
    pub(crate) firing: Option<Sourced>,
    /// Whether it is unknown if the receiver counts the alert as firing, for example because a node
    /// failed while it was sending. The receiver is then told the present state, whichever it is.
    pub(crate) in_doubt: bool,
    /// Whether the entry was kept by a node that was off or not a notifier, which may therefore have
    /// missed the resolution.
    #[serde(default)]
    may_be_outdated: bool,
    /// The nodes that the entry came through, ending with the one that sent it to this node. Empty
    /// if this node made the delivery. Each recipient adds the sender, so no node can omit itself.
    #[serde(default)]
    authors: Vec<NodeId>,
}

/// A reading of the [agreed clock](crate::clock::AgreedClock).
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    pub(crate) now: Timestamp,
    pub(crate) is_confirmed: bool,
}

impl Entry {
    /// Returns the node that sent the entry, or `None` if it is this node's own.
    pub(crate) fn sender(&self) -> Option<NodeId> {
        self.authors.last().copied()
    }

    /// Returns whether the receiver must be told again that `alert` fires.
    pub(crate) fn is_due(&self, alert: &Alert, now: Timestamp, repeat: Duration) -> bool {
        self.in_doubt
            || (self.may_be_outdated && !self.has_same_start(alert))
            || self.is_from_future(now)
            || now.since(self.time) >= repeat
    }

    fn has_same_start(&self, alert: &Alert) -> bool {
        let sent = self.firing.as_ref();
        sent.is_some_and(|sent| distance(sent.alert.since, alert.since) < SAME_START)
    }

    fn is_from_future(&self, now: Timestamp) -> bool {
        self.time >= now + CLOCK_LEAD_MAX
    }

    fn is_expired(&self, now: Timestamp) -> bool {
        self.firing.is_none() && now.since(self.time) >= RETENTION
    }

    fn is_plausible(&self, id: &str, now: Timestamp) -> bool {
        !self.is_from_future(now)
            && self.firing.as_ref().is_none_or(|sent| sent.alert.id == id)
            && self.previous.len() <= PREVIOUS_MAX
            && crate::encoded_size(&(id, self)) <= ENTRY_BYTES_MAX
    }

    /// Orders the entries of one message by their doubts, and those of two messages by time.
    fn version(&self) -> impl Ord + use<> {
        (self.time, self.firing.is_some(), self.in_doubt)
    }

    /// Returns whether this entry was made with knowledge of `other`.
    fn follows(&self, other: &Entry) -> bool {
        let is_older_than_all = self.previous.len() >= PREVIOUS_MAX
            && self.previous.iter().all(|time| other.time < *time);
        self.time != other.time
            && (other.time == Timestamp(0)
                || self.previous.contains(&other.time)
                || is_older_than_all)
    }

    fn add_previous(&mut self, time: Timestamp) {
        self.previous.push(time);
        let excess = self.previous.len().saturating_sub(PREVIOUS_MAX);
        self.previous.drain(..excess);
    }

    /// Returns what replaces this entry when `received` arrives, if anything does.
    fn merged_with(&self, received: Entry) -> Option<Entry> {
        if self.follows(&received) {
            return None;
        }
        let is_later = received.version() > self.version();
        if received.follows(self) {
            return Some(received);
        }
        if received.time == self.time {
            return is_later.then_some(received);
        }

        // Two nodes sent without knowing of each other. Their times decide, if they can be trusted.
        let is_order_known = !self.is_time_unconfirmed
            && !received.is_time_unconfirmed
            && distance(self.time, received.time) > SEND_TIMEOUT;
        if is_order_known || self.firing.is_some() == received.firing.is_some() {
            return is_later.then_some(received);
        }
        let (earlier, mut later) = if is_later {
            (self.clone(), received)
        } else {
            (received, self.clone())
        };
        later.add_previous(earlier.time);
        later.in_doubt = true;
        later.firing = later.firing.or(earlier.firing);
        Some(later)
    }

    /// Ends the trust in an entry that came through a revoked node. Returns whether it must be kept,
    /// because the receiver may be waiting for a resolution.
    fn withdraw(&mut self) -> bool {
        self.in_doubt = true;
        self.firing.is_some()
    }

    fn has_author_in(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.authors.iter().any(|author| nodes.contains(author))
    }
}

/// The result of [`Log::merge`].
#[derive(Debug, Default)]
pub(crate) struct Merged {
    /// The IDs whose entries changed.
    pub(crate) changed: Vec<String>,
    /// The number of entries that were invalid or exceeded a limit.
    pub(crate) dropped: usize,
}

/// An alert and the node that evaluates it. Alerts from the table have no origin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sourced {
    pub(crate) origin: Option<NodeId>,
    /// The member that an alert from the table is about.
    #[serde(default)]
    pub(crate) subject: Option<NodeId>,
    pub(crate) alert: Arc<Alert>,
}

impl Sourced {
    /// Returns as much of the alert as its resolution needs.
    pub(crate) fn shortened(&self) -> Sourced {
        let alert = Arc::new(Alert {
            advice: String::new(),
            annotations: Some(&self.alert.annotations)
                .filter(|all| crate::encoded_size(all) <= ANNOTATIONS_BYTES_MAX)
                .cloned()
                .unwrap_or_default(),
            value: None,
            evidence: AlertEvidence {
                metric: self.alert.evidence.metric.clone(),
                ..AlertEvidence::default()
            },
            ..Alert::clone(&self.alert)
        });
        Sourced { alert, ..*self }
    }

    /// Returns whether another node's alert may be stored.
    pub(crate) fn is_small(&self) -> bool {
        crate::encoded_size(&(&self.alert.id, self)) <= ENTRY_BYTES_MAX
    }

    /// Bounds the start of an alert from a node whose clock may be wrong.
    pub(crate) fn bound_start(&mut self, now: Timestamp) {
        let since = self.alert.since.min(now + CLOCK_LEAD_MAX).max(Timestamp(0));
        if since != self.alert.since {
            Arc::make_mut(&mut self.alert).since = since;
        }
    }
}

impl Log {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Entry> {
        self.0.get(id)
    }

    pub(crate) fn firing(&self) -> impl Iterator<Item = &Sourced> {
        self.0.values().filter_map(|entry| entry.firing.as_ref())
    }

    /// Returns the firing alerts that this node delivered, which count towards [`ENTRIES_MAX`].
    pub(crate) fn own_firing(&self) -> impl Iterator<Item = &Sourced> {
        let own = self.0.values().filter(|entry| entry.sender().is_none());
        own.filter_map(|entry| entry.firing.as_ref())
    }

    pub(crate) fn next_sequence(&self, id: &str) -> u32 {
        self.get(id)
            .map_or(0, |entry| entry.sequence)
            .wrapping_add(1)
    }

    pub(crate) fn is_firing(&self, id: &str) -> bool {
        self.get(id).is_some_and(|entry| entry.firing.is_some())
    }

    /// Returns the IDs of the alerts about which a node with the log `other` would not send what
    /// this log asks for.
    pub(crate) fn unknown_to(&self, other: &Log) -> BTreeSet<String> {
        let state = |entry: &Entry| entry.firing.as_ref().map(|_| entry.in_doubt);
        let unknown = self.0.iter().filter(|(id, entry)| {
            let theirs = other.get(id).and_then(state);
            theirs != state(entry) && theirs != Some(true)
        });
        unknown.map(|(id, _)| id.clone()).collect()
    }

    /// Records a delivery.
    pub(crate) fn record(&mut self, time: LogTime, sent: &Sourced) {
        let entry = self.0.entry(sent.alert.id.clone()).or_default();
        let old_time = entry.time;
        entry.time = if entry.is_from_future(time.now) {
            time.now
        } else {
            time.now.max(old_time + Duration::from_millis(1))
        };
        entry.is_time_unconfirmed = !time.is_confirmed || entry.time > time.now + SEND_TIMEOUT;
        if old_time != Timestamp(0) {
            entry.add_previous(old_time);
        }
        entry.sequence = entry.sequence.wrapping_add(1);
        entry.in_doubt = false;
        entry.may_be_outdated = false;
        entry.authors.clear();
        entry.firing = sent.alert.state.is_firing().then(|| sent.shortened());
    }

    /// Notes that `sender`, or else this node, may have sent an alert without recording it.
    pub(crate) fn mark_possibly_sent(&mut self, sent: &Sourced, sender: Option<NodeId>) {
        let entry = self.0.entry(sent.alert.id.clone()).or_default();
        if entry.firing.is_none() {
            entry.firing = Some(sent.clone());
            entry.in_doubt = true;
            entry.authors = Vec::from_iter(sender);
        }
    }

    /// Follows the alerts from the table to the member that now has their name, as after a
    /// reinstallation. Returns whether any changed.
    pub(crate) fn update_subjects(&mut self, alerts: &BTreeMap<String, Sourced>) -> bool {
        let mut has_changed = false;
        for sent in self
            .0
            .values_mut()
            .filter_map(|entry| entry.firing.as_mut())
        {
            let subject = alerts.get(&sent.alert.id).and_then(|now| now.subject);
            if subject.is_some() && subject != sent.subject {
                sent.subject = subject;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Notes that other nodes may have sent messages of which this log has no entry. Until another
    /// notifier confirms an entry, it does not keep a later occurrence of its alert from being sent.
    pub(crate) fn mark_unfollowed(&mut self) {
        for entry in self.0.values_mut() {
            entry.may_be_outdated = entry.firing.is_some();
        }
    }

    /// Trusts the entries of the alerts that have fired ever since they were sent.
    pub(crate) fn confirm_continuing(&mut self, alerts: &BTreeMap<String, Sourced>) {
        for (id, entry) in self.0.iter_mut().filter(|(_, e)| e.may_be_outdated) {
            let current = alerts.get(id);
            entry.may_be_outdated = current.is_none_or(|now| !entry.has_same_start(&now.alert));
        }
    }

    pub(crate) fn mark_in_doubt(&mut self, id: &str) {
        if let Some(entry) = self.0.get_mut(id) {
            entry.in_doubt = entry.firing.is_some();
        }
    }

    /// Merges the log of the node `from`. What came through a revoked node is only a doubt.
    pub(crate) fn merge(
        &mut self,
        now: Timestamp,
        from: NodeId,
        other: &Log,
        revoked: &BTreeSet<NodeId>,
    ) -> Merged {
        let mut merged = Merged::default();
        for (id, entry) in &other.0 {
            let is_known = match self.0.get_mut(id) {
                Some(own) if own.time == entry.time => {
                    own.may_be_outdated &= entry.may_be_outdated;
                    own.version() >= entry.version()
                }
                Some(_) => false,
                None => entry.is_expired(now),
            };
            if is_known {
                continue;
            }

            let mut entry = entry.clone();
            entry.authors.retain(|author| *author != from);
            entry.authors.push(from);
            let is_withdrawn =
                revoked.contains(&from) || (entry.has_author_in(revoked) && !entry.withdraw());
            if is_withdrawn || !entry.is_plausible(id, now) {
                merged.dropped += 1;
                continue;
            }
            if let Some(sent) = &mut entry.firing {
                sent.bound_start(now);
            }

            let replacement = match self.get(id) {
                Some(own) => own.merged_with(entry),
                None => Some(entry),
            };
            if let Some(entry) = replacement {
                self.0.insert(id.clone(), entry);
                merged.changed.push(id.clone());
            }
        }

        self.limit_received();
        let kept = merged.changed.len();
        merged.changed.retain(|id| self.0.contains_key(id));
        merged.dropped += kept - merged.changed.len();
        merged
    }

    /// Withdraws the entries that came through these nodes, and returns whether there were any.
    /// Their alerts are then sent again if they fire, and otherwise resolved.
    pub(crate) fn withdraw(&mut self, revoked: &BTreeSet<NodeId>) -> bool {
        let mut has_changed = false;
        self.0.retain(|_, entry| {
            let is_affected = entry.has_author_in(revoked);
            has_changed |= is_affected;
            !is_affected || entry.withdraw()
        });
        has_changed
    }

    /// Brings back the entries that this node made while its clock was far ahead, which other nodes
    /// refuse. Returns whether there were any.
    pub(crate) fn correct_times(&mut self, now: Timestamp) -> bool {
        let mut has_changed = false;
        for entry in self.0.values_mut() {
            if entry.is_from_future(now) {
                entry.add_previous(entry.time);
                entry.time = now;
                entry.is_time_unconfirmed = true;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Removes old entries and, above the limit, this node's least important ones.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, entry| !entry.is_expired(now));

        let firing = self.own_firing().count();
        let limit = firing.clamp(ENTRIES_MAX, OWN_FIRING_MAX);
        let own = self.0.iter().filter(|(_, entry)| entry.sender().is_none());
        if own.clone().count() > limit {
            for id in by_importance(own).into_iter().skip(limit) {
                self.0.remove(&id);
            }
        }
    }

    /// Keeps [`ENTRIES_MAX`] entries of other nodes, shared equally between their senders.
    pub(crate) fn limit_received(&mut self) {
        let received = self.0.iter().filter(|(_, entry)| entry.sender().is_some());
        if received.clone().count() <= ENTRIES_MAX {
            return;
        }

        let mut counts = BTreeMap::<_, usize>::new();
        let mut ranked = Vec::new();
        for id in by_importance(received) {
            let count = counts.entry(self.0[&id].sender()).or_default();
            *count += 1;
            ranked.push((*count, id));
        }
        ranked.sort_unstable();
        for (_, id) in ranked.into_iter().skip(ENTRIES_MAX) {
            self.0.remove(&id);
        }
    }
}

/// Returns the IDs with firing entries first, then those that were relayed least, then the newest
/// of the host and of each other producer in turn.
fn by_importance<'a>(entries: impl Iterator<Item = (&'a String, &'a Entry)>) -> Vec<String> {
    let class = |entry: &Entry| (entry.firing.is_none(), entry.authors.len());
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|(_, entry)| (class(entry), Reverse(entry.time)));
    let mut entries = interleave(entries, |(_, entry)| Claim {
        producer: (entry.firing.as_ref()).and_then(|sent| sent.alert.producer.as_ref()),
        weight: 1,
    });
    entries.sort_by_key(|(_, entry)| class(entry));
    entries.into_iter().map(|(id, _)| id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::AlertState;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
    const HOSTILE: NodeId = NodeId([1; 32]);
    const HONEST: NodeId = NodeId([2; 32]);

    fn send(log: &mut Log, id: &str, state: AlertState, now: Timestamp, is_confirmed: bool) {
        let alert = Arc::new(Alert {
            id: id.into(),
            state,
            ..Alert::default()
        });
        let sourced = Sourced {
            origin: None,
            subject: None,
            alert,
        };
        log.record(LogTime { now, is_confirmed }, &sourced);
    }

    fn delivered(prefix: &str, count: usize, time: Timestamp) -> Log {
        let mut log = Log::default();
        for number in 0..count {
            let id = format!("{prefix}{number}");
            send(&mut log, &id, AlertState::Firing, time, true);
        }
        log
    }

    #[test]
    fn revocation_leaves_only_doubts_even_of_entries_that_an_honest_node_relayed() {
        let mut forged = delivered("forged", 1, NOW);
        send(&mut forged, "ended", AlertState::Resolved, NOW, true);
        let mut relay = delivered("real", 1, NOW);
        relay.merge(NOW, HOSTILE, &forged, &BTreeSet::new());
        let mut log = Log::default();
        log.merge(NOW, HONEST, &relay, &BTreeSet::new());

        assert!(log.withdraw(&[HOSTILE].into()));
        // The relay may not have heard of the revocation yet.
        log.merge(NOW, HONEST, &relay, &[HOSTILE].into());
        let doubts = log
            .0
            .iter()
            .map(|(id, entry)| (id.as_str(), entry.in_doubt));
        assert_eq!(
            Vec::from_iter(doubts),
            [("forged0", true), ("real0", false)]
        );
    }

    #[test]
    fn contradicting_messages_are_ordered_only_by_confirmed_clocks() {
        for is_confirmed in [true, false] {
            let later = NOW + Duration::from_hours(1);
            let mut raised = Log::default();
            send(&mut raised, "a", AlertState::Firing, NOW, is_confirmed);
            let mut ended = Log::default();
            send(&mut ended, "a", AlertState::Resolved, later, true);

            for (own, other) in [(&raised, &ended), (&ended, &raised)] {
                let mut log = own.clone();
                log.merge(later, HONEST, other, &BTreeSet::new());
                let state = (log.is_firing("a"), log.0["a"].in_doubt);
                assert_eq!(state, (!is_confirmed, !is_confirmed));
            }
        }
    }

    #[test]
    fn firing_entry_outlasts_the_retention() {
        let mut log = delivered("firing", 1, NOW);
        send(&mut log, "ended", AlertState::Resolved, NOW, true);
        log.expire(NOW + RETENTION);
        assert_eq!(Vec::from_iter(log.0.keys()), ["firing0"]);
    }

    #[test]
    fn flood_takes_neither_our_room_nor_the_share_of_another_sender() {
        let mut log = Log::default();
        log.merge(NOW, HONEST, &delivered("real", 100, NOW), &BTreeSet::new());
        let flood = delivered("forged", ENTRIES_MAX, NOW + Duration::from_hours(1));
        let merged = log.merge(NOW, HOSTILE, &flood, &BTreeSet::new());

        assert_eq!((merged.dropped, log.own_firing().count()), (100, 0));
        assert_eq!(
            log.0.keys().filter(|id| id.starts_with("real")).count(),
            100
        );
    }

    #[test]
    fn future_and_oversized_entries_are_dropped() {
        let future = delivered("future", 1, NOW + CLOCK_LEAD_MAX);
        let oversized = delivered(&"x".repeat(ENTRY_BYTES_MAX), 1, NOW);
        for other in [future, oversized] {
            let mut log = Log::default();
            assert_eq!(log.merge(NOW, HOSTILE, &other, &BTreeSet::new()).dropped, 1);
            assert!(log.is_empty());
        }
    }
}
