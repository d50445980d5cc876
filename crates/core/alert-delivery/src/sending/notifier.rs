//! Sends what one receiver is owed, if this node is one of its senders.
//!
//! The owner sends when a message is due, and each standby 5 s after the one before it. An attempt first claims its
//! alerts from the other senders. A sender that does not answer is skipped: a duplicate is better than a loss.

use super::compose::{Sent, compose};
use super::groups::Groups;
use super::leases::Leases;
use super::notice::Notice;
use super::outbox::{BLOCKED_MAX, Batch, Due, Openings, Outbox};
use super::pace::{Pace, PathCheck};
use super::plan::{Plan, Planner};
use super::sweep::{Extent, Sweep};
use crate::attempt::{AttemptId, SendOutcome};
use crate::episodes::review::Reviews;
use crate::log::episode::Kind;
use crate::log::{Certainty, Entry, Log};
use crate::protocol::messages::{ClaimAlerts, ClaimReply, Claimed, Intent};
use crate::protocol::output::{DropReason, Note, Output};
use crate::replication::roles::Roles;
use crate::replication::sync::Links;
use crate::routing::receiver_of;
use crate::settings::inhibitions::Inhibitions;
use crate::view::View;
use peermon_api::Alert;
use peermon_model::{Instant, NodeId};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// How long the first standby waits beyond the time at which the owner should send a message. The second standby waits
/// twice as long.
const STANDBY_DELAY: Duration = Duration::from_secs(5);
/// How long after a claim its message may still be sent. If more time has passed, for example because the process was
/// suspended, the attempt is given up, because its leases could expire while the message is in transit.
const CLAIM_VALIDITY: Duration = Duration::from_secs(7);

#[derive(Debug)]
pub(crate) struct Notifier {
    receiver: String,
    /// This node's rank among the senders, if it is one.
    position: Option<usize>,
    sweep: Sweep,
    outbox: Outbox,
    /// The IDs of the alerts that were muted, and for which no message has become due since.
    muted: BTreeSet<String>,
    /// The groups as of the start of the last sweep, with the changes since.
    groups: OnceCell<Groups>,
    attempts: BTreeMap<AttemptId, Attempt>,
    pace: Pace,
    path: PathCheck,
    stepped_at: Instant,
}

/// The parts of `Delivery` that this node's notifiers, one for each destination, borrow in turn to plan and send
/// messages.
pub(crate) struct Shared<'a> {
    pub(crate) log: &'a mut Log,
    pub(crate) leases: &'a mut Leases,
    pub(crate) links: &'a mut Links,
    pub(crate) roles: &'a Roles,
    pub(crate) inhibitions: &'a Inhibitions,
    pub(crate) reviews: &'a Reviews,
    pub(crate) outputs: &'a mut Vec<Output>,
}

/// The state of one receiver on one of its senders.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReceiverStatus {
    /// The number of alerts about which a message is due.
    pub owed: usize,
    /// For how long the oldest undelivered message has been due.
    pub overdue: Duration,
    /// Whether this node's last attempt failed, and a message is still due.
    pub is_failing: bool,
    /// A description of each alert that the receiver refuses even when the alert is sent alone.
    pub refused: Vec<String>,
}

#[derive(Debug)]
struct Attempt {
    batch: Batch,
    started: Instant,
    grantors: Vec<NodeId>,
    /// The senders that have not answered the claim, or `None` once the message is on its way.
    waiting: Option<BTreeSet<NodeId>>,
    message: Sent,
}

impl ReceiverStatus {
    /// Merges `other`, the status of another destination of the same receiver, into this status, so that one status can
    /// be reported for the whole receiver.
    pub(crate) fn add(&mut self, other: ReceiverStatus) {
        self.owed += other.owed;
        self.overdue = self.overdue.max(other.overdue);
        self.is_failing |= other.is_failing;
        self.refused.extend(other.refused);
    }
}

impl Notifier {
    pub(crate) fn new(receiver: &str) -> Notifier {
        Notifier {
            receiver: receiver.into(),
            position: None,
            sweep: Sweep::default(),
            outbox: Outbox::default(),
            muted: BTreeSet::new(),
            groups: OnceCell::new(),
            attempts: BTreeMap::new(),
            pace: Pace::default(),
            path: PathCheck::default(),
            stepped_at: Instant::ZERO,
        }
    }

    pub(crate) fn status(&self, now: Instant) -> ReceiverStatus {
        let due = || self.outbox.iter().map(|(_, due)| due);
        let refused = due().filter(|due| due.is_refused());
        ReceiverStatus {
            owed: due().count(),
            // Count only the messages that are ready to be sent. If a message replaced an undelivered one,
            // `Due::overdue` counts from when the replaced message was due, even while the new one still waits for its
            // group interval.
            overdue: due()
                .filter(|due| due.is_ready(now))
                .map(|due| due.overdue(now))
                .max()
                .unwrap_or_default(),
            is_failing: self.pace.is_failing(),
            refused: refused
                .map(|due| describe(&due.notices[0].episode.alert))
                .collect(),
        }
    }

    /// Returns whether the receiver is reachable, but news about members is held up: messages fail, or one about a
    /// member waits for its route's `group_interval`. A resolution counts, because the alert's next episode waits
    /// behind it.
    pub(crate) fn is_held_up(&self, view: &View<'_>) -> bool {
        let is_waiting = self.outbox.iter().any(|(_, due)| {
            due.notices[0].episode.kind == Kind::Member && due.waits_for_group_interval(view.now())
        });
        (self.pace.is_failing() || is_waiting) && self.path.is_open(view)
    }

    pub(crate) fn unsent(&self) -> impl Iterator<Item = &Arc<Alert>> {
        let notices = self.outbox.iter().flat_map(|(_, due)| &due.notices);
        let episodes = notices.map(|notice| &notice.episode);
        episodes
            .filter(|episode| episode.is_open())
            .map(|episode| &episode.alert)
    }

    pub(crate) fn has_attempt(&self, attempt: AttemptId) -> bool {
        self.attempts.contains_key(&attempt)
    }

    /// Resets the backoff, size limits and refusals, because the receiver's settings have changed.
    pub(crate) fn handle_new_settings(&mut self) {
        self.pace = Pace::default();
        self.outbox.retry_all();
    }

    /// Ends all attempts, because the receiver has been removed.
    pub(crate) fn close(self, leases: &mut Leases) {
        self.attempts
            .into_keys()
            .for_each(|attempt| leases.end(attempt));
    }

    /// Updates the outbox from the log, for the `changed` alerts and those of `extent`. `position` is this
    /// node's rank among the senders, or `None` if it is not a sender.
    pub(crate) fn plan(
        &mut self,
        view: &View<'_>,
        position: Option<usize>,
        changed: &BTreeSet<String>,
        extent: Extent,
        shared: &mut Shared<'_>,
    ) {
        let was_sender = std::mem::replace(&mut self.position, position).is_some();
        if position.is_none() {
            self.groups.take();
            self.outbox = Outbox::default();
            self.muted.clear();
            return self.pace.handle_idle();
        }

        let extent = if was_sender { extent } else { Extent::All };
        let ids = self.sweep.advance(extent, shared.log);
        if matches!(ids, Some((Bound::Unbounded, _))) {
            self.groups.take();
        }
        if let Some(groups) = self.groups.get_mut() {
            let destination = &view.router.destinations()[&self.receiver];
            for alert in changed {
                let entry = shared.log.entry(&self.receiver, alert);
                groups.update(view, destination, alert, entry.map(|held| &held.value));
            }
        }
        let mut alerts: BTreeSet<&String> = changed.iter().collect();
        if let Some(ids) = ids {
            alerts.extend(shared.log.alerts_in(ids.clone()));
            alerts.extend(self.outbox.alerts_in(ids.clone()));
            alerts.extend(self.muted.range(ids));
        }
        if !was_sender {
            alerts.extend(shared.log.announced(&self.receiver));
        }
        let planner = shared.planner(view, &self.receiver, &self.muted, &self.groups);
        let plans = alerts.into_iter().map(|alert| (alert, planner.plan(alert)));
        let has_effect = |(alert, plan): &(&String, Plan)| {
            !plan.notices.is_empty()
                || !plan.settled.is_empty()
                || plan.is_entry_outdated
                || plan.is_muted != self.muted.contains(*alert)
                || self.outbox.get(alert).is_some()
        };
        let mut plans = Vec::from_iter(
            plans
                .filter(has_effect)
                .map(|(alert, plan)| (alert.clone(), plan)),
        );

        for (alert, plan) in &mut plans {
            self.outbox.update(
                &planner,
                alert,
                std::mem::take(&mut plan.notices),
                position > Some(0),
            );
        }

        // Skip `carry_out`, which settles episodes that need no message, for an alert that this node or another sender
        // is sending. That message may announce an episode, whose end would then need a message after all.
        let leased = shared.leases.leased(&self.receiver, None);
        let busy = busy(&self.attempts);
        for (alert, plan) in plans {
            if !leased.contains(alert.as_str()) && !busy.contains(alert.as_str()) {
                self.carry_out(view.now(), &alert, &plan, shared.log, shared.outputs);
            }
            match self.outbox.get(&alert) {
                // While the alert's message is not yet due, leave `self.muted` unchanged. `Outbox::update` keeps
                // recomputing the due time, which depends on whether the alert was muted.
                Some(due) if !due.is_ready(view.now()) => {}
                None if plan.is_muted => drop(self.muted.insert(alert)),
                _ => drop(self.muted.remove(&alert)),
            }
        }
        if !self.outbox.iter().any(|(_, due)| due.is_ready(view.now())) {
            self.pace.handle_idle();
        }
    }

    /// Claims the alerts whose messages are due, and sends the messages whose claims have been answered. `senders` is
    /// the receiver's owner followed by its standbys, or is empty if this node must not start any attempt.
    pub(crate) fn step(&mut self, view: &View<'_>, senders: &[NodeId], shared: &mut Shared<'_>) {
        let now = view.now();
        let elapsed = now - std::mem::replace(&mut self.stepped_at, now);
        if let Some(position) = senders.iter().position(|id| *id == view.me()) {
            let is_needed = || self.outbox.iter().any(|(_, due)| is_shared(view, due));
            if self.path.poll_probe(view, is_needed) {
                shared
                    .outputs
                    .push(Output::Probe(receiver_of(&self.receiver).into()));
            }
            for batch in self.take_batches(view, position, elapsed.min(STANDBY_DELAY), shared) {
                self.claim(view, senders, batch, shared);
            }
        }

        let is_answered = |attempt: &Attempt| {
            let waiting = attempt.waiting.as_ref();
            waiting.is_some_and(|waiting| {
                waiting.is_empty() || now - attempt.started >= CLAIM_VALIDITY
            })
        };
        let answered = self
            .attempts
            .iter()
            .filter(|(_, attempt)| is_answered(attempt));
        let answered = Vec::from_iter(answered);
        let alerts = answered
            .iter()
            .flat_map(|(_, attempt)| &attempt.batch.alerts);
        let alerts = BTreeSet::from_iter(alerts.map(|(alert, _)| alert.clone()));
        let answered = Vec::from_iter(answered.into_iter().map(|(id, _)| *id));
        if !alerts.is_empty() {
            self.plan(view, self.position, &alerts, Extent::None, shared);
        }
        for id in answered {
            self.send(view, id, shared);
        }
    }

    /// Handles a peer's claim, and returns the alerts to refuse because they are in an attempt of this node. If the
    /// peer is a known sender (`is_believed`) and has priority, this node gives up those alerts instead, unless their
    /// message is already on its way or the attempt [is forced](Attempt::is_forced). The node that has been blocked for
    /// longer has priority, and a hash of the node IDs breaks ties.
    pub(crate) fn handle_claim(
        &mut self,
        me: NodeId,
        peer: NodeId,
        claim: &ClaimAlerts,
        is_believed: bool,
    ) -> BTreeSet<String> {
        let claimed: BTreeSet<_> = claim
            .intent
            .alerts
            .iter()
            .map(|c| c.alert.as_str())
            .collect();
        // Otherwise each sender would repeat the slow search, and keep the others from sending meanwhile.
        if let Some(size) = claim.part_after_hang.filter(|_| is_believed) {
            claimed
                .iter()
                .for_each(|alert| self.outbox.limit(alert, size));
        }
        let is_peer_ranked_first = peermon_model::rendezvous::rank("alerts", [me, peer])[0] == peer;
        let mut refused = BTreeSet::new();
        for attempt in self.attempts.values_mut() {
            let is_peer_first = (claim.waited, is_peer_ranked_first) > (attempt.waited(), false);
            let yields =
                is_believed && is_peer_first && attempt.waiting.is_some() && !attempt.is_forced();
            attempt.batch.alerts.retain(|(alert, _)| {
                let is_claimed = claimed.contains(alert.as_str());
                refused.extend((is_claimed && !yields).then(|| alert.clone()));
                !(is_claimed && yields)
            });
        }
        refused
    }

    pub(crate) fn handle_claim_reply(
        &mut self,
        now: Instant,
        peer: NodeId,
        id: AttemptId,
        reply: Option<&ClaimReply>,
    ) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        let was_waiting = attempt
            .waiting
            .as_mut()
            .is_some_and(|waiting| waiting.remove(&peer));
        if let Some(reply) = reply.filter(|_| was_waiting && !attempt.is_forced()) {
            let refused = attempt
                .batch
                .alerts
                .extract_if(.., |(alert, _)| reply.refused.contains(alert));
            for (alert, _) in refused {
                self.outbox
                    .handle_refused_claim(now, &alert, attempt.started);
            }
        }
    }

    pub(crate) fn handle_probe(&mut self, now: Instant, outcome: SendOutcome) {
        self.path.handle_probe(now, outcome);
    }

    pub(crate) fn handle_sent(
        &mut self,
        view: &View<'_>,
        id: AttemptId,
        outcome: SendOutcome,
        shared: &mut Shared<'_>,
    ) {
        let now = view.now();
        let Some(attempt) = self.end_attempt(id, shared) else {
            return;
        };
        let alerts = &attempt.batch.alerts;
        for (alert, notices) in alerts {
            match outcome {
                SendOutcome::Accepted => {
                    self.record_delivery(view, alert, notices, &attempt.message, shared.log);
                }
                SendOutcome::Unconfirmed => self.record_doubt(view, alert, &notices[0], shared.log),
                _ => {}
            }
        }

        let sent = &attempt.message;
        for alert in sent
            .listed
            .iter()
            .filter(|_| outcome == SendOutcome::Accepted)
        {
            self.record_delivery(view, alert, &[], sent, shared.log);
        }

        let ids = Vec::from_iter(alerts.iter().map(|(alert, _)| alert.as_str()));
        let consequences = self.outbox.handle_outcome(now, &ids, sent.alerts, outcome);
        if !consequences.is_due_to_alert {
            self.pace
                .handle_outcome(now, outcome, (sent.alerts > 1).then_some(sent.bytes));
            if matches!(outcome, SendOutcome::Unreachable | SendOutcome::Unconfirmed) {
                self.path.handle_unanswered_message(view);
            }
        }
        for alert in consequences.hopeless {
            let due = self.outbox.remove(alert).expect("it was refused");
            self.record_delivery(view, alert, &due.notices[..1], &attempt.message, shared.log);
            let note = self.dropped(DropReason::Refused);
            shared.outputs.push(Output::Note(
                Arc::clone(&due.notices[0].episode.alert),
                note,
            ));
        }
    }

    fn carry_out(
        &self,
        now: Instant,
        alert: &str,
        plan: &Plan,
        log: &mut Log,
        outputs: &mut Vec<Output>,
    ) {
        if let Some(successor) = plan.successor.and_then(|id| log.episode(&id)).cloned() {
            log.update_entry(now, &self.receiver, alert, |entry| {
                entry.hand_over(&successor);
            });
        }
        for (id, reason) in &plan.settled {
            log.update_episode(now, id, |episode| {
                episode.settled.insert(self.receiver.clone());
                let note = reason.map(|reason| self.dropped(reason));
                outputs.extend(note.map(|note| Output::Note(Arc::clone(&episode.alert), note)));
            });
        }
        if plan.is_entry_outdated {
            log.remove_entry(&self.receiver, alert);
        }
    }

    fn take_batches(
        &mut self,
        view: &View<'_>,
        position: usize,
        elapsed: Duration,
        shared: &Shared<'_>,
    ) -> Vec<Batch> {
        let now = view.now();
        let (messages, retries) = self.pace.openings(now, self.attempts.len());
        if messages == 0 || self.outbox.is_empty() {
            return Vec::new();
        }
        let busy = busy(&self.attempts);
        let leased = shared.leases.leased(&self.receiver, None);
        let is_path_open = self.path.is_open(view);
        self.outbox.take_batches(&Openings {
            now,
            delay: STANDBY_DELAY * position as u32,
            elapsed,
            messages,
            retries,
            bytes_max: self.pace.bytes_max(now),
            must_wait: &|alert, due| {
                busy.contains(alert) || must_wait(view, shared.links, is_path_open, due)
            },
            leased: &leased,
        })
    }

    fn claim(
        &mut self,
        view: &View<'_>,
        senders: &[NodeId],
        batch: Batch,
        shared: &mut Shared<'_>,
    ) {
        let alerts = batch.alerts.iter().map(|(alert, notices)| Claimed {
            alert: alert.clone(),
            episode: notices[0]
                .settles
                .first()
                .copied()
                .unwrap_or(notices[0].episode.id),
            is_firing: notices[0].is_firing(),
            count: shared
                .log
                .entry(&self.receiver, alert)
                .map_or(0, |held| held.value.count()),
        });
        let intent = Arc::new(Intent {
            receiver: self.receiver.clone(),
            alerts: alerts.collect(),
        });
        let id = shared.leases.begin(view.now(), Arc::clone(&intent));

        let grantors = Vec::from_iter(senders.iter().copied().filter(|id| *id != view.me()));
        let attempt = Attempt {
            batch,
            started: view.now(),
            waiting: Some(grantors.iter().copied().collect()),
            grantors,
            message: Sent::default(),
        };
        for peer in &attempt.grantors {
            let claim = ClaimAlerts {
                run: shared.log.run(),
                attempt: id,
                cursor: shared.links.cursor(*peer),
                waited: attempt.waited(),
                part_after_hang: self.outbox.part_after_hang(&attempt.batch),
                intent: Arc::clone(&intent),
            };
            shared.outputs.push(Output::Claim(*peer, Arc::new(claim)));
        }
        self.attempts.insert(id, attempt);
    }

    /// Sends the message of an attempt, without the alerts that are no longer due.
    fn send(&mut self, view: &View<'_>, id: AttemptId, shared: &mut Shared<'_>) {
        let now = view.now();
        let is_path_open = self.path.is_open(view);
        let attempt = self.attempts.get_mut(&id).expect("it is in progress");
        let is_valid = now - attempt.started < CLAIM_VALIDITY;
        attempt.batch.alerts.retain_mut(|(alert, notices)| {
            let due = self.outbox.get(alert).filter(|due| {
                due.notices[0].is_firing() == notices[0].is_firing()
                    && !must_wait(view, shared.links, is_path_open, due)
            });
            let current = due.map_or(&[][..], |due| &due.notices);
            *notices = current.iter().take(notices.len()).cloned().collect();
            is_valid && !notices.is_empty()
        });
        if attempt.batch.alerts.is_empty() {
            self.end_attempt(id, shared);
            return;
        }

        let planner = shared.planner(view, &self.receiver, &self.muted, &self.groups);
        let composed = compose(
            &planner,
            &attempt.batch,
            &self.outbox,
            self.pace.bytes_max(now),
        );
        let Some((message, notification)) = composed else {
            return self.finish_without_message(view, id, shared);
        };
        debug_assert!(self.position.is_some(), "only a sender sends");
        attempt.waiting = None;
        attempt.message = message;
        for (alert, notices) in &attempt.batch.alerts {
            tracing::debug!(
                receiver = self.receiver,
                alert,
                reason = reason_to_send(&notices[0], shared.log, &self.receiver, alert),
                "sending an alert"
            );
            self.outbox.handle_attempt(now, alert);
        }
        shared.outputs.push(Output::Send(id, notification));
    }

    /// Ends an attempt that has only resolutions, for a receiver with `send_resolved` off. Records them as delivered
    /// without sending anything.
    fn finish_without_message(&mut self, view: &View<'_>, id: AttemptId, shared: &mut Shared<'_>) {
        let attempt = self.end_attempt(id, shared).expect("it is in progress");
        for (alert, notices) in &attempt.batch.alerts {
            self.record_delivery(view, alert, notices, &attempt.message, shared.log);
            self.outbox.remove(alert);
        }
    }

    fn end_attempt(&mut self, id: AttemptId, shared: &mut Shared<'_>) -> Option<Attempt> {
        let attempt = self.attempts.remove(&id)?;
        shared.leases.end(id);
        for peer in &attempt.grantors {
            shared.links.prompt(*peer);
        }
        Some(attempt)
    }

    fn record_delivery(
        &self,
        view: &View<'_>,
        alert: &str,
        notices: &[Notice],
        message: &Sent,
        log: &mut Log,
    ) {
        let run = log.run();
        log.update_entry(view.now(), &self.receiver, alert, |entry| {
            entry.advance(run, view.snapshot.wall, view.is_time_confirmed);
            entry.message = message.id;
            entry.flush = message.flush.or(entry.flush);
            for Notice { episode, .. } in notices {
                entry.sequence = entry.sequence.wrapping_add(1);
                match &episode.end {
                    Some(end) => entry.set_resolved(episode.alert.since, end.time),
                    None => entry.set_firing(episode),
                }
            }
        });
        for id in notices.iter().flat_map(|notice| &notice.settles) {
            log.update_episode(view.now(), id, |episode| {
                episode.settled.insert(self.receiver.clone());
            });
        }
    }

    fn record_doubt(&self, view: &View<'_>, alert: &str, notice: &Notice, log: &mut Log) {
        // If the entry already confirms that the receiver was told that this episode fires, do not mark it as in doubt.
        // The receiver has the same state whether or not this attempt's firing notice arrived.
        let is_known = |entry: &Entry| {
            let announced = entry.firing.as_ref().map(|episode| episode.id);
            entry.certainty == Certainty::Confirmed && announced == Some(notice.episode.id)
        };
        let entry = log.entry(&self.receiver, alert);
        if notice.is_firing() && entry.is_some_and(|held| is_known(&held.value)) {
            return;
        }

        tracing::debug!(
            receiver = self.receiver,
            alert,
            "the receiver did not confirm a message, so the alert will be sent again"
        );
        let run = log.run();
        log.update_entry(view.now(), &self.receiver, alert, |entry| {
            if notice.is_firing() {
                entry.set_firing(&notice.episode);
            }
            if entry.firing.is_some() {
                entry.advance(run, view.snapshot.wall, view.is_time_confirmed);
                entry.doubt(None);
            }
        });
    }

    fn dropped(&self, reason: DropReason) -> Note {
        tracing::debug!(
            receiver = self.receiver,
            ?reason,
            "dropping an episode without a message"
        );
        Note::Dropped {
            receiver: receiver_of(&self.receiver).into(),
            reason,
        }
    }
}

impl Shared<'_> {
    fn planner<'a, 'v>(
        &'a self,
        view: &'a View<'v>,
        receiver: &'a str,
        muted: &'a BTreeSet<String>,
        groups: &'a OnceCell<Groups>,
    ) -> Planner<'a, 'v> {
        Planner {
            view,
            log: self.log,
            links: self.links,
            receiver,
            destination: &view.router.destinations()[receiver],
            inhibitions: self.inhibitions,
            reviews: self.reviews,
            muted,
            is_stand_in: self.roles.is_stand_in(receiver),
            groups,
        }
    }
}

impl Attempt {
    fn waited(&self) -> u32 {
        self.batch.blocked_for.as_secs() as u32
    }

    /// Returns whether other senders have blocked an alert of this attempt for at least [`BLOCKED_MAX`]. If so, the
    /// message is sent even if they refuse the claim.
    fn is_forced(&self) -> bool {
        self.batch.blocked_for >= BLOCKED_MAX
    }
}

/// Returns the message of `alert`, and its labels, because all alerts of a rule can have the same message.
fn describe(alert: &Alert) -> String {
    let labels = alert
        .labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    format!("{} ({})", alert.message, Vec::from_iter(labels).join(", "))
}

/// Returns, for the debug log, why `notice` about `alert` is due for `receiver`.
fn reason_to_send(notice: &Notice, log: &Log, receiver: &str, alert: &str) -> &'static str {
    let certainty = log.entry(receiver, alert).map(|held| held.value.certainty);
    if !notice.is_firing() {
        "it has ended"
    } else if !notice.is_announced {
        "this node knows of no earlier message"
    } else if certainty == Some(Certainty::Confirmed) {
        "a reminder is due, or it has become more severe"
    } else {
        "an earlier message may not have arrived"
    }
}

/// Returns the IDs of the alerts that this node is busy claiming or sending in one of `attempts`.
fn busy(attempts: &BTreeMap<AttemptId, Attempt>) -> BTreeSet<&str> {
    let alerts = attempts.values().flat_map(|attempt| &attempt.batch.alerts);
    alerts.map(|(alert, _)| alert.as_str()).collect()
}

/// Returns whether a due message must be held back because it may be out of date. That is so if the other side of a
/// partition could know better and [`PathCheck`] does not allow sending (`is_path_open` is false). It is also so if the
/// message reports a firing alert while this node is still fetching the origin's changes, which may end it.
fn must_wait(view: &View<'_>, links: &Links, is_path_open: bool, due: &Due) -> bool {
    let first = &due.notices[0];
    (!is_path_open && is_shared(view, due))
        || (first.is_firing() && links.is_catching_up(view, first.episode.id.origin))
}

/// Returns whether the nodes on the other side of a partition could have newer data about the alert, or could have sent
/// the message already.
fn is_shared(view: &View<'_>, due: &Due) -> bool {
    let mut episodes = due.notices.iter().map(|notice| &notice.episode);
    episodes.any(|episode| episode.kind != Kind::Own || !view.is_up(episode.id.origin))
}
