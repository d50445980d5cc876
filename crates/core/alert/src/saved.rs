//! What an alerter keeps across restarts.

use crate::drain::Drain;
use peermon_alert_delivery::log::Changes;
use peermon_alert_delivery::sending::leases::SavedLease;
use peermon_alert_rules::cluster::clock::Offsets;
use peermon_alert_rules::tracking::tracker::SavedAlert;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state file is rewritten once it exceeds twice the size of the state plus this many bytes.
const SLACK_BYTES: usize = 32 << 10;

/// The saved form of an [`Alerter`](crate::alerter::Alerter): either its whole state, or the changes since the previous
/// save.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedState {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<NodeState>,
    /// The alerts of each rule.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) alerts: BTreeMap<String, Vec<SavedAlert>>,
    #[serde(skip_serializing_if = "Changes::is_empty")]
    pub(crate) log: Changes,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) leases: Vec<SavedLease>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeState {
    pub(crate) name: String,
    /// The cluster's agreed time when the state was saved, if known.
    pub(crate) agreed_time: Option<Timestamp>,
    pub(crate) clock_offsets: Offsets,
    /// The wall-clock time that the rules were using when the state was saved.
    pub(crate) time: Timestamp,
    pub(crate) drain: Drain,
}

/// What to write to the disk.
#[derive(Clone, Debug)]
pub enum Save {
    /// The changes since the previous save, to append to the state file.
    Append(SavedState),
    /// The whole state, which replaces what is stored.
    Replace(SavedState),
}

impl SavedState {
    /// Merges `later`, a change that was appended to the state file after `self`, into `self`.
    pub fn extend(&mut self, later: SavedState) {
        self.node = later.node.or(self.node.take());
        for (rule, alerts) in later.alerts {
            self.alerts.entry(rule).or_default().extend(alerts);
        }
        self.log.extend(later.log);
        self.leases.extend(later.leases);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.alerts.is_empty() && self.log.is_empty() && self.leases.is_empty()
    }

    /// Returns about how many bytes the state takes as JSON, not counting the alert log records in `self.log`.
    pub(crate) fn size(&self) -> usize {
        let alerts = self.alerts.values().flatten().map(SavedAlert::size);
        200 + alerts
            .chain(self.leases.iter().map(SavedLease::size))
            .sum::<usize>()
    }
}

/// What is known about the state file: how far it covers the alert log, and its size.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// The serial number of the last change of the alert log that was saved.
    pub(crate) serial: u64,
    /// The approximate size of the state file, or `None` if the file must be rewritten.
    pub(crate) bytes: Option<usize>,
}

impl Stored {
    /// Returns whether to rewrite the state file instead of appending to it. `bytes` is the approximate size of the
    /// whole state. Waiting until the file is twice that size keeps the average cost of saving a change constant.
    pub(crate) fn needs_replacement(&self, bytes: usize) -> bool {
        self.bytes
            .is_none_or(|stored| stored > 2 * bytes + SLACK_BYTES)
    }
}
