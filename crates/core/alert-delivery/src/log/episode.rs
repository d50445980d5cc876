//! An episode: one alert from the time that it fires until it ends.

use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::support::size::{alert_size, text_size};
use peermon_alert_rules::tracking::describe::Cause;
use peermon_api::Alert;
use peermon_model::{NodeEntry, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The name of the alert that fires when a running node has alerts that cannot be fetched from it.
pub const UNREACHABLE: &str = "alerts-unreachable";
/// The tolerance for comparing the times that two evaluators give for one event.
const SAME_TIME: Duration = Duration::from_secs(3);
/// The size of an episode as JSON without its alert.
pub(crate) const EPISODE_BASE_BYTES: usize = 384;
/// The size of a node's ID as JSON.
const NODE_BYTES: usize = 96;

/// Classifies an episode by which nodes can tell whether its alert still fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// An alert about a polled target, which the target's poller evaluates. If there is no poller, any node can run the
    /// rule as a query.
    Target,
    /// An alert about members, which any node can evaluate from its cluster table.
    Member,
    /// An alert of a rule that spans nodes, which the rule's owner and standby evaluate. If both are gone, any node can
    /// run the rule as a query.
    Cluster,
    /// An alert from Alertmanager's API. Any node to which the client posts it knows whether it fires.
    Posted,
    /// An alert that only the episode's origin can evaluate.
    #[serde(other)]
    Own,
}

/// One node's record of an alert that fired. Several nodes can each have an episode of the same event.
///
/// The origin writes the fields up to `unreachable_peers`, and counts its changes in `version`. The origin or a sender
/// sets `end`. Senders add to `settled`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Episode {
    pub(crate) id: EpisodeId,
    /// Counts the origin's changes, starting at 1. A copy made by `entry::copy_of`, which omits some fields, has
    /// version 0, so that any version from the origin replaces it.
    pub(crate) version: u64,
    /// The alert in its firing state, even after the episode has ended. `alert.since` is the episode's start, in agreed
    /// time.
    pub(crate) alert: Arc<Alert>,
    /// The name of the alert's rule if another node can evaluate the rule, and otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) rule: String,
    pub(crate) kind: Kind,
    /// The member that the alert is about.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "subject")]
    pub(crate) member: Option<Sighting>,
    /// When the alert went from pending to firing.
    pub(crate) fired: Timestamp,
    /// Whether the origin still evaluates the alert with current data.
    pub(crate) is_observed: bool,
    /// Some members that the origin could not reach, if the episode [is provisional](Episode::is_provisional), and
    /// otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty", rename = "witnesses")]
    pub(crate) unreachable_peers: Vec<Sighting>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<End>,
    /// The receivers that have been told of the end, or need not be.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) settled: BTreeSet<String>,
    /// The nodes other than the origin that relayed this copy. If one of them is revoked, `Log::withdraw` discards what
    /// it relayed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) via: Vec<NodeId>,
}

/// How an episode ended.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) time: Timestamp,
    /// The `endsAt` that the client gave for a posted alert, if that was in the past. Only used in notifications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stated: Option<Timestamp>,
    /// Why the episode was closed, or `None` for a normal recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<EndReason>,
    /// The receivers that must be told of the episode, because it fired unmuted for at least their `group_wait`.
    pub(crate) owed: BTreeSet<String>,
}

/// Why an episode was closed. It is encoded and ordered as its text, so that a node can show and
/// merge a cause that it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum EndReason {
    Known(Cause),
    /// A reason from a newer version of peermon, or from the client that posted the alert.
    Other(String),
}

impl EndReason {
    pub(crate) fn text(&self) -> &str {
        match self {
            EndReason::Known(cause) => cause.reason(),
            EndReason::Other(text) => text,
        }
    }
}

impl From<String> for EndReason {
    fn from(text: String) -> EndReason {
        let known = Cause::ALL.into_iter().find(|cause| cause.reason() == text);
        known.map_or(EndReason::Other(text), EndReason::Known)
    }
}

impl From<EndReason> for String {
    fn from(reason: EndReason) -> String {
        reason.text().into()
    }
}

impl Ord for EndReason {
    fn cmp(&self, other: &EndReason) -> Ordering {
        self.text().cmp(other.text())
    }
}

impl PartialOrd for EndReason {
    fn partial_cmp(&self, other: &EndReason) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A member and its last known incarnation, which changes when the member restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sighting {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u32,
}

impl Sighting {
    pub(crate) fn of(node: &NodeEntry) -> Sighting {
        Sighting {
            node: node.record.id,
            incarnation: node.record.incarnation.0,
        }
    }
}

impl Episode {
    pub(crate) fn is_open(&self) -> bool {
        self.end.is_none()
    }

    /// Returns whether this copy may have come only from a node that is neither its origin nor a sender.
    pub(crate) fn is_hearsay(&self) -> bool {
        self.version == 0 && !self.is_observed
    }

    /// Returns whether a partition could explain the alert: the origin recorded it in a minority, and has not seen it
    /// still firing since it found the other nodes again.
    pub(crate) fn is_provisional(&self) -> bool {
        !self.unreachable_peers.is_empty()
    }

    /// Returns whether `other`, an episode of the same alert, overlaps this episode and so records the same event. Two
    /// episodes from one run of a daemon are always separate events.
    pub(crate) fn is_same_event(&self, other: &Episode) -> bool {
        let starts_within = |a: &Episode, b: &Episode| {
            b.end
                .as_ref()
                .is_none_or(|end| a.alert.since <= end.time + SAME_TIME)
        };
        (self.id.origin, self.id.run) != (other.id.origin, other.id.run)
            && starts_within(self, other)
            && starts_within(other, self)
    }

    /// Returns whether an end of `other` would also end this episode, because both record the same event. A provisional
    /// episode ends no other, because its origin may have lacked data.
    pub(crate) fn is_ended_by(&self, other: &Episode) -> bool {
        self.is_same_event(other) && !other.is_provisional()
    }

    /// Merges two copies of one episode. The result has the origin's fields from the higher version, the earlier of the
    /// two ends, and the owed and settled receivers of both.
    pub(crate) fn merged_with(&self, other: &Episode) -> Episode {
        let newer = if other.version > self.version {
            other
        } else {
            self
        };
        let mut end = self.end.iter().chain(&other.end).min().cloned();
        if let Some(end) = &mut end {
            for known in self.end.iter().chain(&other.end) {
                end.owed.extend(known.owed.iter().cloned());
            }
        }
        Episode {
            end,
            settled: &self.settled | &other.settled,
            via: self.via.clone(),
            ..newer.clone()
        }
    }

    /// Returns about how many bytes the episode takes as JSON.
    pub(crate) fn size(&self) -> usize {
        let owed = self.end.iter().flat_map(|end| &end.owed);
        let reason = self.end.iter().flat_map(|end| &end.reason);
        EPISODE_BASE_BYTES
            + self.rule.len()
            + alert_size(&self.alert)
            + text_size(self.settled.iter().chain(owed))
            + text_size(reason.map(EndReason::text))
            + NODE_BYTES * (self.unreachable_peers.len() + self.via.len())
    }
}
