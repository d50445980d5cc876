//! What one receiver was last told about one alert.
//!
//! Senders write without a quorum, so copies can conflict. A version vector orders them, because
//! clocks can be wrong.
//!
//! # Invariants
//!
//! - Unless an entry is confirmed, the receiver is told the alert's present state again.
//! - A node that is not a sender can cause a message, but cannot prevent one.
//! - An entry keeps its own copy of the announced episode, so the alert can always be resolved.

use super::episode::{Episode, Kind};
use crate::attempt::SEND_TIMEOUT;
use peermon_alert_rules::cluster::clock::TOLERANCE;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_alert_rules::support::size::encoded_size;
use peermon_api::{Alert, AlertEvidence};
use peermon_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use std::sync::Arc;

/// The maximum number of writers in an entry's version vector, [`Entry::seen`].
pub(super) const SEEN_MAX: usize = 8;
/// The maximum number of delivered episodes that an entry remembers.
pub(super) const PAST_MAX: usize = 8;
/// The maximum size of the annotations in a serialised entry. Larger annotations are left out.
const ANNOTATIONS_BYTES_MAX: usize = 1_024;

/// What one receiver was last told about one alert. Any sender can write the entry. A version vector tells which of two
/// copies is later, so merging does not depend on clocks unless two senders wrote without knowing of each other.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) receiver: String,
    pub(crate) alert: String,
    pub(super) version: Version,
    /// The version vector: the writes that this copy is known to supersede, as the latest version from each writer.
    /// This copy's own write is in `version`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) seen: Vec<Version>,
    /// The number of messages about the alert so far.
    pub(crate) sequence: u32,
    /// The ID of the last message about the alert.
    pub(crate) message: u64,
    /// When the entry was written, by the writer's wall clock.
    pub(crate) time: Timestamp,
    /// Whether another node had confirmed the writer's clock at `time`.
    pub(crate) is_time_confirmed: bool,
    /// When, and for which group, the last message about the alert was sent. Senders compute the time of the group's
    /// next message from this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) flush: Option<Flush>,
    /// The episode that the receiver may count as firing. The copy outlasts the episode, so that the
    /// alert can always be resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "serialize_shortened")]
    pub(crate) firing: Option<Episode>,
    /// How often [`Entry::hand_over`] has replaced `firing` with another node's episode of the same event since
    /// `version` was written. It breaks ties between copies with equal versions.
    #[serde(default)]
    pub(super) handovers: u32,
    pub(crate) certainty: Certainty,
    /// The start and end of the latest episodes whose ends were delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) past: Vec<(Timestamp, Timestamp)>,
    /// The nodes that relayed this copy. If one of them is revoked, `Log::withdraw` stops trusting the entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) via: Vec<NodeId>,
}

/// The record of a sent message about a group, from which any sender can compute when the next message is due.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Flush {
    pub(crate) group: u64,
    /// When the attempt began.
    pub(crate) time: Timestamp,
    /// The time of the latest message, up to this one, that listed all firing alerts of the group, and so served as
    /// their reminder. Each record carries it on, because it may replace the only record of that message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_complete: Option<Timestamp>,
}

/// Identifies one write of an entry. `count` exceeds the counts of all writes that the writer knew of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) count: u64,
    writer: StartId,
}

/// Whether an entry is known to be right. Unless it is `Confirmed`, the alert's current state is sent again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Certainty {
    /// The entry came from a node that is not known to be a sender.
    Unverified,
    #[default]
    Confirmed,
    /// A message may or may not have arrived.
    #[serde(other)]
    InDoubt,
}

impl Entry {
    pub(crate) fn new(receiver: &str, alert: &str) -> Entry {
        Entry {
            receiver: receiver.into(),
            alert: alert.into(),
            ..Entry::default()
        }
    }

    /// Returns the highest write count in this entry's version vector, including its own version. Each write of the
    /// entry raises this count.
    pub(crate) fn count(&self) -> u64 {
        let counts = self.seen.iter().map(|version| version.count);
        counts.fold(self.version.count, u64::max)
    }

    /// Starts a new version of the entry, which supersedes every version that the entry has seen. `writer` is the
    /// daemon run that writes it, `time` is that daemon's wall-clock time, and `is_time_confirmed` says whether another
    /// node has confirmed that clock.
    pub(crate) fn advance(&mut self, writer: StartId, time: Timestamp, is_time_confirmed: bool) {
        let count = self.count().saturating_add(1);
        let previous = std::mem::replace(&mut self.version, Version { count, writer });
        self.add_seen(&[previous]);
        self.time = time;
        self.is_time_confirmed = is_time_confirmed;
        self.handovers = 0;
        self.via.clear();
    }

    /// Marks the entry as in doubt, because a message may or may not have arrived. `firing` is the episode that the
    /// message announced, or `None` for a resolution.
    pub(crate) fn doubt(&mut self, firing: Option<&Episode>) {
        self.firing = self.firing.take().or_else(|| firing.map(copy_of));
        if self.firing.is_some() {
            self.certainty = Certainty::InDoubt;
        }
    }

    /// Notes that the receiver was told that `episode` fires.
    pub(crate) fn set_firing(&mut self, episode: &Episode) {
        self.firing = Some(copy_of(episode));
        self.certainty = Certainty::Confirmed;
    }

    /// Notes that the receiver was told of the end of an episode.
    pub(crate) fn set_resolved(&mut self, start: Timestamp, end: Timestamp) {
        self.firing = None;
        self.certainty = Certainty::Confirmed;
        self.add_past(&[(start, end)]);
    }

    /// Replaces the announced episode with `successor`, another node's episode of the same event. The entry keeps the
    /// alert that the receiver was told of.
    pub(crate) fn hand_over(&mut self, successor: &Episode) {
        if let Some(firing) = &mut self.firing {
            *firing = Episode {
                alert: Arc::clone(&firing.alert),
                ..copy_of(successor)
            };
            self.handovers = self.handovers.saturating_add(1);
        }
    }

    /// Returns whether the end of `episode`, or of another node's record of it, was delivered.
    pub(crate) fn has_resolved(&self, episode: &Episode) -> bool {
        let since = episode.alert.since;
        let until = episode.end.as_ref().map(|end| end.time);
        self.past.iter().any(|(start, end)| {
            // Cap `end` at the time when this entry was written. An origin can report an end in the future, and new
            // episodes that start before that end would otherwise count as resolved.
            let overlaps = since < self.time.min(*end) && until.is_none_or(|until| *start < until);
            // Overlap with a resolved period is not enough for a `Kind::Own` episode, because a wrong clock can make
            // distinct episodes overlap. It must start exactly with the period and end within it.
            let is_same = *start == since && until.is_some_and(|until| until <= *end);
            is_same || (overlaps && episode.kind != Kind::Own)
        })
    }

    /// Returns the earliest end after `time` among the episodes whose resolutions were delivered to the receiver.
    pub(crate) fn end_after(&self, time: Timestamp) -> Option<Timestamp> {
        self.past
            .iter()
            .map(|(_, end)| *end)
            .filter(|end| self.time.min(*end) > time)
            .min()
    }

    /// Merges two copies of one entry. If one was written with knowledge of the other, it wins. Otherwise the copy with
    /// the later `time` wins, and is marked as in doubt if the copies contradict each other.
    pub(super) fn merged_with(&self, other: &Entry) -> Entry {
        let is_same = self.version == other.version;
        if !is_same && self.follows(other) {
            return self.clone();
        } else if !is_same && other.follows(self) {
            return other.clone();
        }

        let order = |entry: &Entry| {
            let doubt = (entry.certainty, entry.firing.is_some(), entry.handovers);
            (entry.time, entry.version, doubt)
        };
        let (earlier, later) = if order(other) > order(self) {
            (self, other)
        } else {
            (other, self)
        };
        let mut merged = later.clone();
        merged.add_seen(&earlier.seen);
        merged.add_seen(&[earlier.version]);
        merged.add_past(&earlier.past);
        merged.sequence = merged.sequence.max(earlier.sequence);
        if !is_same && later.contradicts(earlier) {
            merged.doubt(earlier.firing.as_ref());
        }
        merged
    }

    /// Merges `other`, an entry from a node that is not a sender, into this node's entry `own`. Returns `None` if
    /// `other` is ignored. The result is never `Confirmed`, so such a node can make the senders repeat the alert's
    /// state, but cannot make them skip a message.
    pub(super) fn merge_unverified(own: Option<&Entry>, other: &Entry) -> Option<Entry> {
        /// How far the write count of `other` may exceed that of `own`. A larger lead counts as forged, because no
        /// honest sender writes this often during a partition.
        const LEAD_MAX: u64 = 1 << 16;

        let blank = Entry::new(&other.receiver, &other.alert);
        let own = own.unwrap_or(&blank);
        if other.count() > own.count().saturating_add(LEAD_MAX) {
            return None;
        }
        let merged = own.merged_with(other);
        let is_news = merged.firing.is_some() != own.firing.is_some()
            || (merged.certainty == Certainty::InDoubt && own.certainty != Certainty::InDoubt);
        is_news.then(|| Entry {
            certainty: match merged.certainty {
                Certainty::InDoubt => Certainty::InDoubt,
                _ => Certainty::Unverified,
            },
            firing: own
                .firing
                .clone()
                .or(merged.firing.as_ref().map(hearsay_of)),
            past: own.past.clone(),
            flush: own.flush,
            sequence: own.sequence,
            ..merged
        })
    }

    /// Returns the replacement for an entry that a revoked node relayed, or `None` if the entry has no announced
    /// episode. The replacement keeps only that episode, marked as in doubt, because the receiver may be waiting for
    /// its resolution.
    pub(super) fn withdrawn(&self) -> Option<Entry> {
        let mut entry = Entry::new(&self.receiver, &self.alert);
        entry.doubt(Some(self.firing.as_ref()?));
        Some(entry)
    }

    /// Returns whether this entry was written with knowledge of `other`.
    fn follows(&self, other: &Entry) -> bool {
        let Version { count, writer } = other.version;
        let mut known = self.seen.iter().chain([&self.version]);
        let is_older_than_all =
            self.seen.len() >= SEEN_MAX && self.seen.iter().all(|seen| count < seen.count);
        count == 0 || is_older_than_all || known.any(|v| v.writer == writer && v.count >= count)
    }

    /// Returns whether this entry disagrees about the alert's state with `earlier`, a concurrent write with an earlier
    /// time, and the receiver may have got their messages in either order.
    fn contradicts(&self, earlier: &Entry) -> bool {
        let is_order_known = self.is_time_confirmed
            && earlier.is_time_confirmed
            && self.attempt_began() > earlier.time;
        let agrees = self.firing.is_some() == earlier.firing.is_some()
            && earlier.certainty != Certainty::InDoubt;
        !is_order_known && !agrees
    }

    /// Returns the earliest time, by any confirmed clock, at which the attempt that this entry records can have begun.
    fn attempt_began(&self) -> Timestamp {
        let by_timeout = self.time - SEND_TIMEOUT;
        // Each of two confirmed clocks can differ from the agreed time, in opposite directions.
        let recorded = self
            .flush
            .map(|flush| flush.time.min(self.time) - 2 * TOLERANCE);
        recorded.map_or(by_timeout, |time| time.max(by_timeout))
    }

    fn add_seen(&mut self, versions: &[Version]) {
        let own = self.version;
        let is_news = |v: &&Version| v.count > 0 && (v.writer != own.writer || v.count > own.count);
        let mut seen: Vec<_> = self
            .seen
            .iter()
            .chain(versions)
            .filter(is_news)
            .copied()
            .collect();
        seen.sort_by_key(|version| (version.writer, std::cmp::Reverse(version.count)));
        seen.dedup_by_key(|version| version.writer);
        seen.sort_by_key(|version| std::cmp::Reverse(*version));
        seen.truncate(SEEN_MAX);
        self.seen = seen;
    }

    fn add_past(&mut self, periods: &[(Timestamp, Timestamp)]) {
        self.past.extend(periods);
        self.past.sort_unstable();
        self.past.dedup();
        self.past.drain(..self.past.len().saturating_sub(PAST_MAX));
    }
}

/// Returns the copy of `episode` to store in [`Entry::firing`]. It has no end, settled receivers or relaying nodes, and
/// has version 0, so that any version from the origin replaces it.
pub(super) fn copy_of(episode: &Episode) -> Episode {
    Episode {
        version: 0,
        end: None,
        settled: [].into(),
        via: Vec::new(),
        ..episode.clone()
    }
}

/// Returns the copy to store of an episode from a node that is neither its origin nor a sender. See
/// [`Episode::is_hearsay`].
pub(super) fn hearsay_of(episode: &Episode) -> Episode {
    Episode {
        is_observed: false,
        ..copy_of(episode)
    }
}

/// Returns a copy of `alert` without its value, advice and evidence, except for the metric's name.
pub(crate) fn without_evidence(alert: &Alert) -> Alert {
    Alert {
        advice: String::new(),
        value: None,
        evidence: AlertEvidence {
            metric: alert.evidence.metric.clone(),
            ..AlertEvidence::default()
        },
        ..alert.clone()
    }
}

/// Serialises `firing` without evidence or large annotations, to save space on disk and in exchanges. The entry in
/// memory keeps them, because it shares the `Arc<Alert>` with the episode in the log.
fn serialize_shortened<S: Serializer>(firing: &Option<Episode>, to: S) -> Result<S::Ok, S::Error> {
    let shortened = firing.as_ref().map(|episode| {
        let mut alert = without_evidence(&episode.alert);
        if encoded_size(&alert.annotations) > ANNOTATIONS_BYTES_MAX {
            alert.annotations.clear();
        }
        Episode {
            alert: Arc::new(alert),
            ..episode.clone()
        }
    });
    shortened.serialize(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::{NOW, episode};
    use std::time::Duration;

    fn write(entry: &Entry, writer: u64, seconds: u64, is_firing: bool) -> Entry {
        let mut entry = entry.clone();
        entry.advance(StartId(writer), NOW + Duration::from_secs(seconds), true);
        match is_firing {
            true => entry.set_firing(&episode(1, 1)),
            false => entry.set_resolved(NOW, NOW),
        }
        entry
    }

    /// Checks that merging `a` and `b` in either order gives the `expected` firing state and certainty.
    fn check(a: &Entry, b: &Entry, expected: (bool, Certainty)) {
        let merged = a.merged_with(b);
        assert_eq!(merged, b.merged_with(a));
        assert_eq!(merged, merged.merged_with(a).merged_with(b));
        assert_eq!((merged.firing.is_some(), merged.certainty), expected);
    }

    #[test]
    fn later_write_wins_whatever_the_clocks_say() {
        let fired = write(&Entry::default(), 1, 3_600, true);
        let mut resolved = write(&fired, 2, 0, false);
        check(&fired, &resolved, (false, Certainty::Confirmed));

        for writer in 3..30 {
            resolved = write(&resolved, writer, 0, false);
        }
        check(&fired, &resolved, (false, Certainty::Confirmed));
    }

    #[test]
    fn independent_writes_are_ordered_only_by_confirmed_clocks() {
        let mut fired = write(&Entry::default(), 1, 0, true);
        let resolved = |seconds| write(&Entry::default(), 2, seconds, false);
        check(&fired, &resolved(60), (false, Certainty::Confirmed));
        check(&fired, &resolved(5), (true, Certainty::InDoubt));

        let begun_at = |seconds| Entry {
            flush: Some(Flush {
                group: 0,
                time: NOW + Duration::from_secs(seconds),
                last_complete: None,
            }),
            ..resolved(10)
        };
        check(&fired, &begun_at(9), (false, Certainty::Confirmed));
        check(&fired, &begun_at(1), (true, Certainty::InDoubt));

        fired.is_time_confirmed = false;
        check(&fired, &resolved(60), (true, Certainty::InDoubt));
    }

    #[test]
    fn node_that_is_not_a_sender_can_only_raise_a_doubt() {
        let fired = write(&Entry::default(), 1, 0, true);
        let resolved = write(&fired, 1, 60, false);
        for (own, other) in [(None, &fired), (Some(&fired), &resolved)] {
            let merged = Entry::merge_unverified(own, other).expect("it is news");
            assert_eq!(merged.certainty, Certainty::Unverified);
            assert!(merged.firing.is_some() && merged.past.is_empty());
            check(
                &merged,
                other,
                (other.firing.is_some(), Certainty::Confirmed),
            );
        }
        assert_eq!(Entry::merge_unverified(Some(&resolved), &fired), None);
    }
}
