//! Decides which node sends to one receiver.
//!
//! Before every attempt, a node merges its log with those of the receiver's notifiers and takes a
//! lease from each. A notifier that does not answer is skipped: a duplicate is better than a loss.
//!
//! Only current and recent notifiers can change the log or hold the lease.

use crate::config::Routing;
use crate::fairness::{Claim, Excess, interleave};
use crate::log::{Log, Sourced};
use crate::moment::{Moment, is_live, rank};
use crate::outbox::{Outbox, View};
use crate::protocol::{Notification, Output, SyncLog, SyncReply};
use peermon_model::{Incarnation, Instant, NodeEntry, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time limit for one delivery attempt.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(15);
/// An owner and two standbys.
const NOTIFIERS: usize = 3;
/// The extra wait of each successive standby before it offers to send.
const STANDBY_DELAY: Duration = Duration::from_secs(5);
/// How long the owner waits for leases. Each successive standby waits this much longer.
const CLAIM_WAIT: Duration = Duration::from_secs(3);
/// Outlasts the longest claim followed by the longest attempt.
const LEASE: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
const SYNC_RETRY: Duration = Duration::from_secs(5);
/// Time for a node that is no longer a notifier to hand over its log.
const HANDOVER: Duration = Duration::from_mins(5);
/// An owner that standbys have kept from sending for this long sends without their leases.
const BLOCKED_MAX: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(crate) struct Notifier {
    receiver: String,
    /// The owner, then the standbys. A restarted node may have lost its log.
    notifiers: Vec<(NodeId, Incarnation)>,
    /// The recent notifiers, and when their [`HANDOVER`] ends.
    former: BTreeMap<NodeId, Instant>,
    revoked: BTreeSet<NodeId>,
    /// Since when this node has been the owner with a message due, and has not tried to send.
    blocked_since: Option<Instant>,
    /// Entries from other nodes that were not stored, since the last [`Notifier::take_dropped`].
    dropped: usize,
    log: Log,
    outbox: Outbox,
    phase: Phase,
    granted: Option<Lease>,
    /// The nodes that need our log or the release of our lease, and when to contact them.
    unsynced: BTreeMap<NodeId, Instant>,
    /// The nodes asked for a lease in the current attempt.
    claimed: BTreeSet<NodeId>,
    /// The resolutions announced to them.
    resolving: BTreeSet<String>,
    serial: u64,
    failures: u32,
    retry_at: Option<Instant>,
    log_changed: bool,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Claiming {
        waiting: BTreeSet<NodeId>,
        until: Instant,
    },
    Sending(Vec<Sourced>),
}

#[derive(Debug)]
struct Lease {
    holder: NodeId,
    incarnation: u32,
    resolving: BTreeSet<String>,
    serial: u64,
    until: Instant,
}

impl Notifier {
    pub(crate) fn new(receiver: &str, log: Log) -> Notifier {
        Notifier {
            receiver: receiver.into(),
            log,
            ..Notifier::default()
        }
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn take_log_changed(&mut self) -> bool {
        std::mem::take(&mut self.log_changed)
    }

    pub(crate) fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }

    /// Removes the entries and the lease of revoked nodes, and refuses them from now on.
    pub(crate) fn handle_revoked(&mut self, revoked: &BTreeSet<NodeId>) {
        self.revoked.clone_from(revoked);
        self.log_changed |= self.log.withdraw(revoked);
        self.outbox.withdraw(revoked);
        self.granted
            .take_if(|lease| revoked.contains(&lease.holder));
    }

    pub(crate) fn overflow(&self) -> &Excess {
        self.outbox.overflow()
    }

    pub(crate) fn notifiers(&self) -> impl Iterator<Item = NodeId> {
        self.notifiers.iter().map(|(id, _)| *id)
    }

    /// Returns 0 for the owner, 1 or 2 for a standby, and `None` for other nodes.
    pub(crate) fn position(&self, node: NodeId) -> Option<u32> {
        self.notifiers()
            .position(|id| id == node)
            .map(|position| position as u32)
    }

    /// Returns whether this node has messages that it failed to deliver.
    pub(crate) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Chooses the notifiers among `eligible`, and hands the log to new ones.
    pub(crate) fn assign(&mut self, moment: &Moment<'_>, eligible: &[&NodeEntry]) {
        let live = eligible
            .iter()
            .filter(|node| is_live(node) && !node.record.listen_only);
        let notifiers: Vec<_> = (rank(live.map(|node| node.record.id)).into_iter())
            .filter_map(|id| Some((id, moment.table.node(&id)?.record.incarnation)))
            .take(NOTIFIERS)
            .collect();

        if notifiers != self.notifiers {
            let previous = std::mem::replace(&mut self.notifiers, notifiers);
            self.former.retain(|_, until| moment.now < *until);
            self.former
                .extend(previous.iter().map(|(id, _)| (*id, moment.now + HANDOVER)));
            if !self.log.is_empty() {
                self.share_log(moment.now);
            }
        }
    }

    /// Advances the protocol. Without a `view`, the node only passes on its log.
    pub(crate) fn step(
        &mut self,
        moment: &Moment<'_>,
        view: Option<&View<'_>>,
        routing: &Routing,
        outputs: &mut Vec<Output>,
    ) {
        let (now, me) = (moment.now, moment.table.me);
        self.log.expire(moment.wall);
        self.expire_lease(moment);

        // A former notifier stays on as the last standby until its failed messages are delivered.
        let position = self
            .position(me)
            .or(self.is_failing().then_some(NOTIFIERS as u32));
        match view.filter(|_| position.is_some()) {
            Some(view) => self.outbox.update(moment, view, &self.log, routing),
            None => self.outbox = Outbox::default(),
        }
        if self.outbox.is_empty() {
            (self.failures, self.retry_at) = (0, None);
        }

        let position = position.unwrap_or_default();
        let mut group = self
            .outbox
            .next_group(now, STANDBY_DELAY * position, routing);
        let is_due = self.position(me) == Some(0) && !group.is_empty();
        self.blocked_since = is_due.then(|| self.blocked_since.unwrap_or(now));
        if self.is_blocked(now) {
            self.abandon_lease(now, |_| true);
        }
        if matches!(self.phase, Phase::Idle) {
            for (peer, _) in self
                .unsynced
                .extract_if(.., |_, due| *due <= now)
                .collect::<Vec<_>>()
            {
                if peer != me && moment.table.node(&peer).is_some_and(is_live) {
                    self.serial += 1;
                    outputs.push(Output::Sync(peer, self.request(moment, &[])));
                }
            }
            if !group.is_empty() && self.granted.is_none() && self.retry_at <= Some(now) {
                self.serial += 1;
                let resolved = group
                    .iter()
                    .filter(|change| !change.alert.state.is_firing());
                self.resolving = resolved.map(|change| change.alert.id.clone()).collect();
                self.claimed = self.notifiers().filter(|id| *id != me).collect();
                outputs.extend(
                    self.claimed
                        .iter()
                        .map(|peer| Output::Sync(*peer, self.request(moment, &group))),
                );
                let until = now + CLAIM_WAIT * (position + 1);
                self.phase = Phase::Claiming {
                    waiting: self.claimed.clone(),
                    until,
                };
            }
        }

        if let Phase::Claiming { waiting, until } = &self.phase
            && (waiting.is_empty() || now >= *until)
        {
            group.retain(|Sourced { alert, .. }| {
                alert.state.is_firing() || self.resolving.contains(&alert.id)
            });
            // A process that was suspended for a while no longer holds its leases.
            if group.is_empty() || now >= *until + CLAIM_WAIT {
                return self.release(now);
            }
            for sourced in &group {
                self.outbox.handle_attempt(now, &sourced.alert.id);
            }
            outputs.push(Output::Send(self.notification(&group, routing)));
            self.phase = Phase::Sending(group);
            self.blocked_since = None;
        }
    }

    pub(crate) fn handle_sync(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        request: &SyncLog,
    ) -> SyncReply {
        let is_entitled = self.is_entitled(moment.now, from);
        if is_entitled {
            self.merge(moment, from, &request.log);
        } else {
            self.dropped += request.log.len();
        }
        self.expire_lease(moment);
        self.abandon_lease(moment.now, |lease| {
            lease.holder == from && lease.incarnation != request.incarnation
        });
        if !request.claim {
            self.granted
                .take_if(|lease| lease.holder == from && lease.serial < request.serial);
            return SyncReply {
                granted: false,
                log: self.log.clone(),
            };
        }

        // A standby may send only after a failed delivery, or about a member that this node has
        // never heard of. Otherwise, nodes that disagree would take turns to fire and resolve.
        let listed = moment.members_by_name();
        let is_unknown = request
            .members
            .iter()
            .any(|name| !listed.contains_key(name.as_str()));
        let me = moment.table.me;
        let outranks = self.position(me).is_some() && rank([me, from])[0] == me;
        let granted = self
            .granted
            .as_ref()
            .is_none_or(|lease| lease.holder == from)
            && match self.phase {
                Phase::Idle => !outranks || self.is_failing() || request.is_retry || is_unknown,
                Phase::Claiming { .. } => !outranks,
                Phase::Sending(_) => false,
            };
        // Any other node gets the same answer, because it may be right about who the notifiers are.
        if granted && is_entitled && !self.is_blocked(moment.now) {
            let is_logged = |id: &&String| self.log.get(id).is_some();
            let resolving = request
                .resolving
                .iter()
                .filter(is_logged)
                .cloned()
                .collect();
            self.release(moment.now);
            self.granted = Some(Lease {
                holder: from,
                incarnation: request.incarnation,
                resolving,
                serial: request.serial,
                until: moment.now + LEASE,
            });
        }
        SyncReply {
            granted,
            log: self.log.clone(),
        }
    }

    pub(crate) fn handle_sync_reply(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        request: &SyncLog,
        reply: Option<&SyncReply>,
    ) {
        match reply {
            Some(reply) => self.merge(moment, from, &reply.log),
            None if self.position(from).is_some() => {
                self.unsynced.entry(from).or_insert(moment.now + SYNC_RETRY);
            }
            None => {}
        }

        let is_blocked = self.is_blocked(moment.now);
        if let Phase::Claiming { waiting, .. } = &mut self.phase
            && request.serial == self.serial
        {
            waiting.remove(&from);
            if reply.is_some_and(|reply| !reply.granted) && !is_blocked {
                let position = self.position(moment.table.me).unwrap_or(NOTIFIERS as u32);
                self.retry_at = Some(moment.now + Duration::from_secs(1) + CLAIM_WAIT * position);
                self.release(moment.now);
            }
        }
    }

    pub(crate) fn handle_sent(&mut self, moment: &Moment<'_>, delivered: bool) {
        let Phase::Sending(group) = &self.phase else {
            return;
        };
        if delivered {
            for sourced in group {
                self.log.record(moment.wall, sourced);
                self.outbox.handle_delivered(&sourced.alert.id);
            }
            (self.failures, self.log_changed) = (0, true);
            self.share_log(moment.now);
        } else {
            let backoff = Duration::from_secs(2u64.saturating_pow(self.failures)).min(BACKOFF_MAX);
            self.retry_at = Some(moment.now + backoff);
            self.failures += 1;
        }
        self.release(moment.now);
    }

    fn is_entitled(&self, now: Instant, node: NodeId) -> bool {
        let is_recent = self.former.get(&node).is_some_and(|until| now < *until);
        (self.position(node).is_some() || is_recent) && !self.revoked.contains(&node)
    }

    fn is_blocked(&self, now: Instant) -> bool {
        self.blocked_since
            .is_some_and(|since| now - since >= BLOCKED_MAX)
    }

    fn expire_lease(&mut self, moment: &Moment<'_>) {
        self.abandon_lease(moment.now, |lease| {
            moment.now >= lease.until
                || moment
                    .table
                    .node(&lease.holder)
                    .is_some_and(|node| !is_live(node))
        });
    }

    /// Ends a lease whose holder did not report back. If an alert that it meant to resolve fires
    /// again, the receiver must be told again.
    fn abandon_lease(&mut self, now: Instant, has_ended: impl FnOnce(&mut Lease) -> bool) {
        if let Some(lease) = self.granted.take_if(has_ended) {
            lease
                .resolving
                .iter()
                .for_each(|id| self.log.mark_in_doubt(id));
            self.log_changed = true;
            self.share_log(now);
        }
    }

    fn release(&mut self, now: Instant) {
        self.phase = Phase::Idle;
        self.resolving.clear();
        self.unsynced.extend(
            std::mem::take(&mut self.claimed)
                .into_iter()
                .map(|peer| (peer, now)),
        );
    }

    fn share_log(&mut self, now: Instant) {
        self.unsynced
            .extend(self.notifiers.iter().map(|(peer, _)| (*peer, now)));
    }

    fn merge(&mut self, moment: &Moment<'_>, from: NodeId, log: &Log) {
        let merged = self.log.merge(moment.wall, from, log, &self.revoked);
        self.dropped += merged.dropped;
        for id in merged.changed {
            self.outbox.handle_delivered_elsewhere(moment.now, id);
            self.log_changed = true;
        }
    }

    /// Returns a claim to send `group`, or a release if it is empty.
    fn request(&self, moment: &Moment<'_>, group: &[Sourced]) -> SyncLog {
        let about_members = group
            .iter()
            .filter(|change| change.origin.is_none() && !change.alert.node.is_empty());
        SyncLog {
            receiver: self.receiver.clone(),
            serial: self.serial,
            claim: !group.is_empty(),
            members: about_members
                .map(|change| change.alert.node.clone())
                .collect(),
            incarnation: moment
                .table
                .node(&moment.table.me)
                .map_or(0, |me| me.record.incarnation.0),
            resolving: self.resolving.clone(),
            is_retry: self.is_failing(),
            log: self.log.clone(),
        }
    }

    fn notification(&self, group: &[Sourced], routing: &Routing) -> Notification {
        let mut alerts: Vec<_> = (group.iter())
            .map(|Sourced { alert, .. }| (Arc::clone(alert), self.log.next_sequence(&alert.id)))
            .collect();
        let changes = alerts.iter().map(|(alert, sequence)| {
            format!("{} {sequence} {}", alert.id, alert.state.is_firing())
        });
        let id = crate::stable_hash(changes.chain([self.receiver.clone()]));

        alerts.sort_by(|a, b| a.0.node.cmp(&b.0.node));
        Notification {
            id: format!("{id:016x}"),
            receiver: self.receiver.clone(),
            group: routing.group(&group[0].alert),
            // A message for people describes only its first alerts.
            alerts: interleave(alerts, |(alert, _)| Claim::from(&**alert)),
        }
    }
}
