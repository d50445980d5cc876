//! The attempts to send that are in progress, on this node and on the other senders.
//!
//! Before each attempt, a sender claims the message's alerts from the other senders, which then do not send them. If
//! the claiming sender never reports the outcome, the message may or may not have arrived, so the others mark the
//! alerts' entries as in doubt.
//!
//! # Invariants
//!
//! - A peer's lease is released normally only after the results of its attempt are in this node's log.
//! - A lease that expires, or whose sender fails or restarts, leaves its alerts in doubt.
//! - One peer holds at most `CLAIMED_MAX` alerts.

use crate::attempt::AttemptId;
use crate::log::Log;
use crate::protocol::messages::{ClaimAlerts, ClaimReply, InProgress, Intent};
use crate::view::View;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_model::{Instant, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a lease lasts. This covers the longest claim, the longest attempt and the report of its result.
const LEASE: Duration = Duration::from_secs(25);
/// The maximum number of alerts in one message.
pub(crate) const ALERTS_PER_MESSAGE_MAX: usize = 500;
/// The maximum number of alerts that one peer can have claimed at a time.
const CLAIMED_MAX: usize = 32 * ALERTS_PER_MESSAGE_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LeaseId {
    holder: NodeId,
    run: StartId,
    attempt: AttemptId,
}

/// The beginning of a lease, or its end, in the state file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedLease {
    id: LeaseId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    intent: Option<Arc<Intent>>,
}

impl SavedLease {
    /// Returns about how many bytes the lease takes as JSON.
    pub fn size(&self) -> usize {
        200 * (1 + self.intent.as_ref().map_or(0, |intent| intent.alerts.len()))
    }
}

#[derive(Debug)]
struct Lease {
    intent: Arc<Intent>,
    until: Instant,
    is_saved: bool,
}

#[derive(Debug)]
pub(crate) struct Leases {
    me: NodeId,
    run: StartId,
    own: InProgress,
    leases: BTreeMap<LeaseId, Lease>,
    /// The leases that have ended since they were written to the state file. The next save must record their ends.
    ended: Vec<LeaseId>,
}

impl Leases {
    /// Starts without leases. For each saved lease that never ended, marks the entries of its alerts as in doubt.
    pub(crate) fn new(now: Instant, me: NodeId, saved: Vec<SavedLease>, log: &mut Log) -> Leases {
        let last: BTreeMap<_, _> = saved.into_iter().map(|s| (s.id, s.intent)).collect();
        for intent in last.into_values().flatten() {
            intent.leave_doubts(now, log);
        }
        Leases {
            me,
            run: log.run(),
            // Derive the first attempt ID from the random run ID. If the alerter is recreated after a panic, the
            // results of its old attempts can still arrive, and must not match the IDs of new attempts.
            own: InProgress {
                open: BTreeSet::new(),
                next: log.run().0 >> 32,
            },
            leases: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    pub(crate) fn in_progress(&self) -> &InProgress {
        &self.own
    }

    /// Returns the IDs of the alerts on which other nodes hold a lease for sending to `receiver`. The leases of the
    /// node `except` are ignored.
    pub(crate) fn leased(&self, receiver: &str, except: Option<NodeId>) -> BTreeSet<&str> {
        let leases = self.leases.iter().filter(|(id, lease)| {
            id.holder != self.me && Some(id.holder) != except && lease.intent.receiver == receiver
        });
        let alerts = leases.flat_map(|(_, lease)| &lease.intent.alerts);
        alerts.map(|claimed| claimed.alert.as_str()).collect()
    }

    /// Registers a new attempt by this node to send the alerts in `intent`, and returns its ID. Also records a lease,
    /// so that a restart can tell from the state file that the attempt was interrupted.
    pub(crate) fn begin(&mut self, now: Instant, intent: Arc<Intent>) -> AttemptId {
        let attempt = AttemptId(self.own.next);
        self.own.next += 1;
        self.own.open.insert(attempt);
        self.insert(now, self.own_id(attempt), intent);
        attempt
    }

    pub(crate) fn end(&mut self, attempt: AttemptId) {
        self.own.open.remove(&attempt);
        self.remove(self.own_id(attempt));
    }

    /// Gives the peer `holder` a lease on the alerts in its `claim`, except for those that this node's `reply` refuses.
    pub(crate) fn grant(
        &mut self,
        now: Instant,
        holder: NodeId,
        claim: &ClaimAlerts,
        reply: &ClaimReply,
    ) {
        let held = self.leases.iter().filter(|(id, _)| id.holder == holder);
        let held: usize = held.map(|(_, lease)| lease.intent.alerts.len()).sum();
        let alerts = claim.intent.alerts.iter();
        let granted = alerts.filter(|c| c.alert.len() <= 64 && !reply.refused.contains(&c.alert));
        let intent = Intent {
            receiver: claim.intent.receiver.clone(),
            alerts: granted
                .take(CLAIMED_MAX.saturating_sub(held))
                .cloned()
                .collect(),
        };
        let id = LeaseId {
            holder,
            run: claim.run,
            attempt: claim.attempt,
        };
        if !intent.alerts.is_empty() {
            self.insert(now, id, Arc::new(intent));
        }
    }

    /// Ends the leases of `holder` whose attempts are over, according to the `attempts` that it reported. If a lease is
    /// from another run than `run`, the holder has restarted, and the lease's alerts are marked as in doubt. Call this
    /// only after merging all of the holder's log changes, which contain the outcomes of its attempts.
    pub(crate) fn release(
        &mut self,
        now: Instant,
        holder: NodeId,
        run: StartId,
        attempts: &InProgress,
        log: &mut Log,
    ) {
        let of_holder = self.leases.keys().filter(|id| id.holder == holder);
        for id in Vec::from_iter(of_holder.copied()) {
            if id.run != run {
                self.abandon(now, id, log);
            } else if id.attempt.0 < attempts.next && !attempts.open.contains(&id.attempt) {
                self.remove(id);
            }
        }
    }

    /// Ends the peers' leases that have run out, or whose holder is no longer up. Their messages may or may not have
    /// arrived, so `abandon` marks the entries of their alerts as in doubt.
    pub(crate) fn expire(&mut self, view: &View<'_>, log: &mut Log) {
        let expired = self.leases.iter().filter(|(id, lease)| {
            id.holder != self.me && (view.now() >= lease.until || !view.is_up(id.holder))
        });
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.abandon(view.now(), id, log);
        }
    }

    /// Returns the leases that have begun or ended since the last call, or all leases if `is_complete`.
    pub(crate) fn take_unsaved(&mut self, is_complete: bool) -> Vec<SavedLease> {
        let ended = self.ended.drain(..).filter(|_| !is_complete);
        let mut saved = Vec::from_iter(ended.map(|id| SavedLease { id, intent: None }));
        for (id, lease) in &mut self.leases {
            if !std::mem::replace(&mut lease.is_saved, true) || is_complete {
                saved.push(SavedLease {
                    id: *id,
                    intent: Some(Arc::clone(&lease.intent)),
                });
            }
        }
        saved
    }

    fn own_id(&self, attempt: AttemptId) -> LeaseId {
        LeaseId {
            holder: self.me,
            run: self.run,
            attempt,
        }
    }

    fn insert(&mut self, now: Instant, id: LeaseId, intent: Arc<Intent>) {
        let lease = Lease {
            intent,
            until: now + LEASE,
            is_saved: false,
        };
        self.leases.insert(id, lease);
    }

    fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.ended.extend(lease.is_saved.then_some(id));
        Some(lease)
    }

    fn abandon(&mut self, now: Instant, id: LeaseId, log: &mut Log) {
        if let Some(lease) = self.remove(id) {
            tracing::debug!(
                receiver = lease.intent.receiver,
                alerts = lease.intent.alerts.len(),
                "a sender did not report the outcome of its message, so the alerts may be sent again"
            );
            lease.intent.leave_doubts(now, log);
        }
    }
}

impl Intent {
    /// Marks the entries of the claimed alerts as in doubt, except for entries that were written after the claim.
    fn leave_doubts(&self, now: Instant, log: &mut Log) {
        for claimed in &self.alerts {
            let episode = log.episode(&claimed.episode).filter(|_| claimed.is_firing);
            let episode = episode.filter(|e| e.alert.id == claimed.alert).cloned();
            log.update_entry(now, &self.receiver, &claimed.alert, |entry| {
                if entry.count() <= claimed.count {
                    entry.doubt(episode.as_ref());
                }
            });
        }
    }
}
