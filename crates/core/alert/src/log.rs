//! The record of what a receiver was last told about each alert.

use peermon_api::{Alert, AlertEvidence};
use peermon_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Alerts per receiver: two for each node of the largest cluster.
pub(crate) const ENTRIES_MAX: usize = 4_096;
/// How long entries are kept, so that a node returning with an old log cannot revive an alert.
const RETENTION: Duration = Duration::from_hours(7 * 24);

/// Entries by alert ID. Logs are merged by keeping the later entry for each alert.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Log(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The time of delivery. It is later than that of the entry it replaces, whatever the clock.
    pub(crate) time: Timestamp,
    /// The number of messages about the alert so far.
    pub(crate) sequence: u32,
    /// The alert, or `None` if the last message resolved it.
    pub(crate) firing: Option<Sourced>,
    /// Whether a node may have sent a resolution since, and failed before it could record that.
    pub(crate) in_doubt: bool,
}

/// An alert and the node that evaluates it. Alerts from the table have no origin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sourced {
    pub(crate) origin: Option<NodeId>,
    pub(crate) alert: Arc<Alert>,
}

impl Log {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Entry> {
        self.0.get(id)
    }

    pub(crate) fn firing(&self) -> impl Iterator<Item = &Sourced> {
        self.0.values().filter_map(|entry| entry.firing.as_ref())
    }

    pub(crate) fn next_sequence(&self, id: &str) -> u32 {
        self.get(id)
            .map_or(0, |entry| entry.sequence)
            .wrapping_add(1)
    }

    /// Records a delivery, with as much of the alert as its resolution needs.
    pub(crate) fn record(&mut self, now: Timestamp, sent: &Sourced) {
        let id = &sent.alert.id;
        let alert = Arc::new(Alert {
            advice: String::new(),
            value: None,
            evidence: AlertEvidence {
                metric: sent.alert.evidence.metric.clone(),
                ..AlertEvidence::default()
            },
            ..Alert::clone(&sent.alert)
        });
        let entry = Entry {
            time: self
                .get(id)
                .map_or(now, |old| now.max(old.time + Duration::from_millis(1))),
            sequence: self.next_sequence(id),
            in_doubt: false,
            firing: alert.state.is_firing().then_some(Sourced {
                origin: sent.origin,
                alert,
            }),
        };
        self.0.insert(id.clone(), entry);
    }

    pub(crate) fn mark_in_doubt(&mut self, id: &str) {
        if let Some(entry) = self.0.get_mut(id) {
            entry.in_doubt = entry.firing.is_some();
        }
    }

    /// Merges another node's log, and returns the IDs whose entries changed.
    pub(crate) fn merge(&mut self, other: &Log) -> Vec<String> {
        let version = |entry: &Entry| {
            (
                entry.time,
                entry.sequence,
                entry.firing.is_some(),
                entry.in_doubt,
            )
        };
        let mut changed = Vec::new();
        for (id, entry) in other.0.iter().take(ENTRIES_MAX) {
            if self.get(id).is_none_or(|own| version(own) < version(entry)) {
                self.0.insert(id.clone(), entry.clone());
                changed.push(id.clone());
            }
        }
        changed
    }

    /// Removes old entries and, above the limit, the oldest resolved ones.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, entry| now.since(entry.time) < RETENTION);
        if self.0.len() > ENTRIES_MAX {
            let mut entries: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            entries.sort_by_key(|(_, entry)| (entry.firing.is_some(), entry.time));
            self.0 = entries.into_iter().rev().take(ENTRIES_MAX).collect();
        }
    }
}
