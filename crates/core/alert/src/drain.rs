//! The drain action and its cluster-wide limit.
//!
//! A fault often appears on many nodes at once, and draining them all would leave none for jobs. So a node first
//! gossips a request to drain. It drains only if the number of nodes ahead of it is below the limit. Nodes that are
//! already drained come first, and then those with a request, in the order of their IDs.

use peermon_alert_delivery::settings::policy::Policy;
use peermon_alert_rules::cluster::snapshot::{NodeSnapshot, is_live};
use peermon_alert_rules::cluster::summary::{DrainState, Summary};
use peermon_api::Alert;
use peermon_model::Instant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node waits between requesting a drain and draining, so that gossip can bring it the requests that other
/// nodes made at the same time.
const REQUEST_WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Drain {
    reason: Option<String>,
    /// The last seen value of [`Policy::undrain`].
    undrain: String,
    /// The IDs of the alerts that were firing when an administrator undrained the node. They cause no drain for as long
    /// as they keep firing.
    overridden: BTreeSet<String>,
    #[serde(skip)]
    requested: Option<Instant>,
}

impl Drain {
    /// Requests, starts or ends this node's drain. `causes` has the firing alerts whose action is a drain, each with
    /// whether it may start one. An alert that may not, such as a silenced one, still keeps an existing drain in place,
    /// because the node is still faulty.
    pub(crate) fn update(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        policy: &Policy,
        causes: &[(&Alert, bool)],
    ) {
        // A new value of `policy.undrain` means that an administrator has undrained this node. The exception is the
        // empty string, which only means that the setting has expired after a month.
        if self.undrain != policy.undrain && !policy.undrain.is_empty() {
            self.undrain.clone_from(&policy.undrain);
            self.overridden = causes.iter().map(|(alert, _)| alert.id.clone()).collect();
        }
        self.overridden
            .retain(|id| causes.iter().any(|(alert, _)| alert.id == *id));

        let is_drained = self.reason.is_some();
        let cause = causes.iter().find(|(alert, may_start)| {
            (is_drained || *may_start) && !self.overridden.contains(&alert.id)
        });
        let Some((alert, _)) = cause else {
            self.reason = None;
            self.requested = None;
            return;
        };

        let has_waited = snapshot.now - *self.requested.get_or_insert(snapshot.now) >= REQUEST_WAIT;
        let size = snapshot.members().filter(|node| !node.hidden).count();
        let limit = policy.drain_limit.unwrap_or((size / 10).max(1));
        let ahead = snapshot.members().filter(|node| {
            let state = Summary::of(node).unwrap_or_default().drain;
            let id = node.record.id;
            let me = snapshot.table.me;
            is_live(node)
                && id != me
                && state != DrainState::None
                && (state != DrainState::Drained, id) < (!is_drained, me)
        });
        self.reason = ((is_drained || has_waited) && ahead.count() < limit)
            .then(|| format!("alert {}", alert.name));
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    pub(crate) fn state(&self) -> DrainState {
        match (&self.reason, self.requested) {
            (Some(_), _) => DrainState::Drained,
            (None, Some(_)) => DrainState::Requested,
            (None, None) => DrainState::None,
        }
    }
}
