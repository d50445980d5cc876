//! Decides which node sends to one receiver.
//!
//! Before every attempt, a node merges its log with those of the receiver's notifiers and takes a
//! lease from each. A notifier that does not answer is skipped: a duplicate is better than a loss.
//!
//! Only current and recent notifiers can change the log or hold the lease. Any other node that has
//! sent a message, for example during a partition, follows that alert itself until the notifiers'
//! logs agree with its own.

use crate::clock::AgreedClock;
use crate::closing::is_listed;
use crate::config::Routing;
use crate::fairness::{Claim, Excess, interleave};
use crate::log::{ENTRIES_MAX, Log, LogTime, Sourced};
use crate::moment::{Moment, is_live, rank};
use crate::outbox::{Outbox, View};
use crate::protocol::{Notification, Output, SyncLog, SyncReply};
use peermon_model::{Incarnation, Instant, NodeEntry, NodeId, Timestamp};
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
/// The time between comparisons of the logs while the notifiers lack some of this node's entries.
const UNSHARED_SYNC: Duration = Duration::from_secs(30);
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
    /// The alerts for which the last notifier to answer did not take over this node's entry.
    unshared: BTreeSet<String>,
    /// The alerts that this node closed because their members were renamed, with those members.
    renamed: BTreeMap<String, NodeId>,
    /// The nodes asked for a lease in the current attempt.
    claimed: BTreeSet<NodeId>,
    /// The message announced to them.
    intent: Intent,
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
    intent: Intent,
    serial: u64,
    until: Instant,
}

/// How a message would change the log. If its sender fails, the log is in doubt about these alerts.
#[derive(Debug, Default)]
struct Intent {
    resolving: BTreeSet<String>,
    raising: BTreeMap<String, Sourced>,
}

impl Intent {
    fn of(group: &[Sourced], log: &Log) -> Intent {
        let mut intent = Intent::default();
        for change in group {
            let id = &change.alert.id;
            if !change.alert.state.is_firing() {
                intent.resolving.insert(id.clone());
            } else if !log.is_firing(id) {
                intent.raising.insert(id.clone(), change.shortened());
            }
        }
        intent
    }

    /// Returns the part of another node's intent that is within the limits of the log.
    fn received(request: &SyncLog, log: &Log, now: Timestamp) -> Intent {
        let mut intent = Intent::default();
        let resolving = request.resolving.iter().filter(|id| log.is_firing(id));
        intent.resolving.extend(resolving.cloned());
        let raising = request.raising.iter().take(ENTRIES_MAX);
        for mut change in raising.filter(|change| change.is_small()).cloned() {
            change.bound_start(now);
            intent.raising.insert(change.alert.id.clone(), change);
        }
        intent
    }

    fn is_empty(&self) -> bool {
        self.resolving.is_empty() && self.raising.is_empty()
    }

    fn covers(&self, change: &Sourced, log: &Log) -> bool {
        let id = &change.alert.id;
        if change.alert.state.is_firing() {
            self.raising.contains_key(id) || log.is_firing(id)
        } else {
            self.resolving.contains(id)
        }
    }

    fn mark_in_doubt(&self, log: &mut Log, sender: Option<NodeId>) {
        for id in &self.resolving {
            log.mark_in_doubt(id);
        }
        for change in self.raising.values() {
            log.mark_possibly_sent(change, sender);
        }
        log.limit_received();
    }
}

impl Notifier {
    pub(crate) fn new(receiver: &str, mut log: Log) -> Notifier {
        log.mark_unfollowed();
        Notifier {
            receiver: receiver.into(),
            log,
            ..Notifier::default()
        }
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the log with which to start again after a crash, which would interrupt the current
    /// attempts.
    pub(crate) fn log_to_save(&self) -> Log {
        let mut log = self.log.clone();
        self.intent.mark_in_doubt(&mut log, None);
        if let Some(lease) = &self.granted {
            lease.intent.mark_in_doubt(&mut log, Some(lease.holder));
        }
        log
    }

    pub(crate) fn take_log_changed(&mut self) -> bool {
        std::mem::take(&mut self.log_changed)
    }

    pub(crate) fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }

    /// Withdraws the entries and the lease of revoked nodes, and refuses them from now on.
    pub(crate) fn handle_revoked(&mut self, revoked: &BTreeSet<NodeId>) {
        self.revoked.clone_from(revoked);
        if let Some(lease) = (self.granted).take_if(|lease| revoked.contains(&lease.holder)) {
            (lease.intent).mark_in_doubt(&mut self.log, Some(lease.holder));
        }
        self.log_changed |= self.log.withdraw(revoked);
        self.outbox.withdraw(revoked);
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

    /// Returns 0 for the owner, and more for each standby. A node that is not a notifier is the last
    /// standby while it has failed messages, or entries that the notifiers lack.
    pub(crate) fn turn(&self, me: NodeId) -> Option<u32> {
        let has_work = self.is_failing() || !self.unshared.is_empty();
        self.position(me).or(has_work.then_some(NOTIFIERS as u32))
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
        clock: &AgreedClock,
        view: Option<&View<'_>>,
        routing: &Routing,
        outputs: &mut Vec<Output>,
    ) {
        let moment = &clock.correct(moment);
        let now = moment.now;
        let me = moment.table.me;
        if clock.is_confirmed() && self.log.correct_times(moment.wall) {
            self.log_changed = true;
            self.share_log(now);
        }
        self.log.expire(moment.wall);
        self.expire_lease(moment);

        let position = self.turn(me);
        if position.is_none() {
            self.log.mark_unfollowed();
        }
        match view.filter(|_| position.is_some()) {
            Some(view) => {
                self.log_changed |= self.log.update_subjects(view.alerts);
                self.log.confirm_continuing(view.alerts);
                self.outbox.update(moment, view, &self.log, routing);
            }
            None => self.outbox = Outbox::default(),
        }
        if self.position(me).is_none() && !self.is_failing() {
            // The notifiers may still count such an alert as sent, and never learn the new name.
            let renamed = self.unshared.iter().filter_map(|id| self.renamed.get(id));
            let renamed = renamed.copied().collect();
            self.outbox.restrict(&self.unshared, &renamed);
        }
        if self.outbox.is_empty() {
            self.failures = 0;
            self.retry_at = None;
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
                self.intent = Intent::of(&group, &self.log);
                self.log_changed |= !self.intent.is_empty();
                self.claimed = self.grantors(moment);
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
            group.retain(|change| self.intent.covers(change, &self.log));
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
        let dropped_before = self.dropped;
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
            let is_released =
                |lease: &mut Lease| lease.holder == from && lease.serial < request.serial;
            if self.dropped == dropped_before {
                self.end_lease(is_released);
            } else {
                // The entries of its message may be among those dropped, as with a wrong clock.
                self.abandon_lease(moment.now, is_released);
            }
            return self.reply(moment, false);
        }

        // A standby may send only after a failed delivery, or about a member that this node has
        // never heard of. Otherwise, nodes that disagree would take turns to fire and resolve.
        let listed = moment.members_by_name();
        let is_unknown = request
            .members
            .iter()
            .any(|name| !listed.contains_key(name.as_str()));
        let me = moment.table.me;
        let is_first = rank([me, from])[0] == me;
        let outranks = is_first && self.position(me).is_some();
        let granted = self
            .granted
            .as_ref()
            .is_none_or(|lease| lease.holder == from)
            && match self.phase {
                Phase::Idle => !outranks || self.is_failing() || request.is_retry || is_unknown,
                Phase::Claiming { .. } => !outranks && (!is_first || self.position(from).is_some()),
                Phase::Sending(_) => false,
            };
        // Any other node gets the same answer, because it may be right about who the notifiers are.
        if granted && is_entitled && !self.is_blocked(moment.now) {
            self.release(moment.now);
            self.log_changed = true;
            self.granted = Some(Lease {
                holder: from,
                incarnation: request.incarnation,
                intent: Intent::received(request, &self.log, moment.wall),
                serial: request.serial,
                until: moment.now + LEASE,
            });
        }
        self.reply(moment, granted)
    }

    pub(crate) fn handle_sync_reply(
        &mut self,
        moment: &Moment<'_>,
        from: NodeId,
        request: &SyncLog,
        reply: Option<&SyncReply>,
    ) {
        match reply {
            Some(reply) => {
                self.merge(moment, from, &reply.log);
                if self.position(from).is_some() {
                    self.unshared = self.log.unknown_to(&reply.log);
                    if !self.unshared.is_empty() {
                        let due = moment.now + UNSHARED_SYNC;
                        self.unsynced.entry(from).or_insert(due);
                    }
                }
            }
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
                if position > 0 {
                    let intent = &self.intent;
                    for id in intent.resolving.iter().chain(intent.raising.keys()) {
                        self.outbox.handle_refusal(moment.now, id);
                    }
                }
                self.release(moment.now);
            }
        }
    }

    pub(crate) fn handle_sent(
        &mut self,
        moment: &Moment<'_>,
        clock: &AgreedClock,
        delivered: bool,
    ) {
        let Phase::Sending(group) = &self.phase else {
            return;
        };
        if delivered {
            let time = LogTime {
                now: clock.now(moment),
                is_confirmed: clock.is_confirmed(),
            };
            for sourced in group {
                self.log.record(time, sourced);
                self.outbox.handle_delivered(&sourced.alert.id);
                let subject = sourced.subject.and_then(|id| moment.table.node(&id));
                if let Some(node) = subject.filter(|n| n.record.name.as_str() != sourced.alert.node)
                {
                    (self.renamed).insert(sourced.alert.id.clone(), node.record.id);
                }
            }
            self.renamed.retain(|id, _| self.log.get(id).is_some());
            self.failures = 0;
            self.log_changed = true;
            self.share_log(moment.now);
        } else {
            let backoff = Duration::from_secs(2u64.saturating_pow(self.failures)).min(BACKOFF_MAX);
            self.retry_at = Some(moment.now + backoff);
            self.failures += 1;
        }
        self.release(moment.now);
    }

    /// Returns the nodes to ask for a lease. Former notifiers also ask each other, because they may
    /// have the same unshared entries.
    fn grantors(&self, moment: &Moment<'_>) -> BTreeSet<NodeId> {
        let me = moment.table.me;
        let mut nodes: BTreeSet<_> = self.notifiers().collect();
        if !nodes.remove(&me) {
            nodes.extend(self.former.keys().filter(|id| {
                **id != me
                    && self.is_entitled(moment.now, **id)
                    && moment.table.node(id).is_some_and(is_live)
            }));
        }
        nodes
    }

    fn reply(&self, moment: &Moment<'_>, granted: bool) -> SyncReply {
        let by_name = moment.members_by_name();
        let listed = (self.log.firing()).filter(|sent| is_listed(moment, &by_name, sent));
        SyncReply {
            granted,
            log: self.log.clone(),
            listed: listed.map(|sent| sent.alert.id.clone()).collect(),
        }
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

    fn end_lease(&mut self, has_ended: impl FnOnce(&mut Lease) -> bool) {
        self.log_changed |= self.granted.take_if(has_ended).is_some();
    }

    /// Ends a lease whose holder did not report back, and may or may not have sent its message.
    fn abandon_lease(&mut self, now: Instant, has_ended: impl FnOnce(&mut Lease) -> bool) {
        if let Some(lease) = self.granted.take_if(has_ended) {
            (lease.intent).mark_in_doubt(&mut self.log, Some(lease.holder));
            self.log_changed = true;
            self.share_log(now);
        }
    }

    fn release(&mut self, now: Instant) {
        self.phase = Phase::Idle;
        self.log_changed |= !std::mem::take(&mut self.intent).is_empty();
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
            if self.log.get(&id).is_some_and(|entry| !entry.in_doubt) {
                self.outbox.handle_delivered_elsewhere(moment.now, id);
            }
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
            resolving: self.intent.resolving.clone(),
            raising: self.intent.raising.values().cloned().collect(),
            is_retry: self.is_failing()
                || (group.iter()).any(|change| self.unshared.contains(&change.alert.id)),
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
