//! The messages that are due for one receiver: when each may be tried, and with which others.
//!
//! The log says what is owed. The outbox only orders and delays it, and so need not be saved.
//!
//! # Invariants
//!
//! - An alert has at most one next message.
//! - Origins, producers and groups take turns, so one that has very many alerts, or whose message keeps failing, does
//!   not block the others.
//! - Other senders can keep this node from sending an alert for at most [`BLOCKED_MAX`].
//! - An episode that the receiver keeps refusing is dropped only if it has ended, and only if the receiver accepts
//!   other messages.

use super::groups::Change;
use super::leases::ALERTS_PER_MESSAGE_MAX;
use super::notice::Notice;
use super::plan::Planner;
use crate::attempt::SendOutcome;
use peermon_alert_rules::support::fairness::{Claim, interleave};
use peermon_alert_rules::support::size::alert_size;
use peermon_model::{Instant, NodeId, Principal};
use std::collections::BTreeMap;
use std::time::Duration;

/// The wait after another sender has refused a claim.
const CLAIM_RETRY: Duration = Duration::from_secs(1);
/// How long other senders can block this node from sending an alert, before it sends without their consent. This is
/// longer than two other senders need to time out one after the other.
pub(crate) const BLOCKED_MAX: Duration = Duration::from_secs(36);
/// The first wait before retrying an alert that the receiver refused when sent alone. Each refusal doubles the wait.
const REFUSED_RETRY: Duration = Duration::from_secs(15);
/// The longest wait before retrying a refused alert.
const REFUSED_RETRY_MAX: Duration = Duration::from_mins(5);
/// The number of refusals after which an episode that has ended is dropped.
const REFUSALS_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    due: BTreeMap<String, Due>,
    /// For each origin, the value of `turns` at its latest batch. `turns` counts all batches, so the origin with the
    /// lowest value has waited longest, and goes next.
    served: BTreeMap<NodeId, u64>,
    /// Like `served`, but for each producer of each origin. It decides which of an origin's producers goes next.
    served_producers: BTreeMap<(NodeId, Option<Principal>), u64>,
    turns: u64,
    /// The number of messages from this outbox that the receiver has accepted. If it grows while one alert keeps
    /// failing, the receiver works, and that alert may be the cause.
    accepted: u64,
}

/// The next message about one alert.
#[derive(Debug)]
pub(crate) struct Due {
    pub(crate) notices: Vec<Notice>,
    group: u64,
    /// When this node learnt that the alert needs this message.
    seen: Instant,
    /// If this message replaced one that was due but not delivered, as when an alert ends while the receiver is down:
    /// when the replaced message became due.
    owed_since: Option<Instant>,
    ready_at: Instant,
    /// The route's `group_wait`, which is the longest wait unless the group has had a message.
    group_wait: Duration,
    retry_at: Instant,
    attempted: Option<Instant>,
    blocked_for: Duration,
    /// The maximum number of alerts in a message that includes this alert.
    pub(crate) batch_max: usize,
    /// How many messages the receiver had accepted ([`Outbox::accepted`]) when a message with this alert last failed.
    /// If that count has grown since, the receiver works, and this alert may be the cause of the failures.
    accepted_at_failure: Option<u64>,
    /// How often the alert was refused when sent alone, and the value of [`Outbox::accepted`] at the first refusal.
    refusals: Option<(u32, u64)>,
    /// Whether the alert is sent without annotations and evidence, because the receiver refused the full alert.
    pub(crate) is_shortened: bool,
}

/// The alerts of one message.
#[derive(Debug)]
pub(crate) struct Batch {
    /// Each alert's ID, with as many of the alert's waiting notices as fit in the message.
    pub(crate) alerts: Vec<(String, Vec<Notice>)>,
    /// The longest time for which other senders have blocked this node from sending any of `alerts`.
    pub(crate) blocked_for: Duration,
}

/// The limits and conditions that decide which messages [`Outbox::take_batches`] may start now.
pub(crate) struct Openings<'a> {
    pub(crate) now: Instant,
    /// How long this node waits after a message is due, so that the senders ranked before it can send first. Zero on
    /// the owner.
    pub(crate) delay: Duration,
    /// The time since the last call to [`Outbox::take_batches`].
    pub(crate) elapsed: Duration,
    /// How many messages may start.
    pub(crate) messages: usize,
    /// How many of `messages` may be retries.
    pub(crate) retries: usize,
    pub(crate) bytes_max: usize,
    /// Returns whether an alert must wait for a local reason, such as an attempt in progress.
    pub(crate) must_wait: &'a dyn Fn(&str, &Due) -> bool,
    /// Returns whether another sender has a lease on an alert.
    pub(crate) is_leased: &'a dyn Fn(&str) -> bool,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    pub(crate) fn get(&self, alert: &str) -> Option<&Due> {
        self.due.get(alert)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Due)> {
        self.due.iter()
    }

    /// Makes `notices` the next message about `alert` and computes when it is due, or removes the message if `notices`
    /// is empty. A waiting message keeps its retry state unless it changes between firing and resolved. `is_standby`
    /// says whether this node is a standby for the receiver.
    pub(crate) fn update(
        &mut self,
        planner: &Planner<'_, '_>,
        alert: &str,
        notices: Vec<Notice>,
        is_standby: bool,
    ) {
        let Some(first) = notices.first() else {
            self.due.remove(alert);
            return;
        };
        let (view, now) = (planner.view, planner.view.now());
        let is_firing = first.is_firing();
        let route = view.timing(planner.destination, &first.episode.alert);
        let group = route.group_id(&first.episode.alert);
        let entry = planner.log.entry(planner.receiver, alert);
        // If the change happened before this standby started, the standby cannot know why the owner has not sent it.
        // Assume that the alert was muted. `Change::wait` then waits for the next group interval, as the owner would,
        // so the standby does not send ahead of the owner.
        let may_have_been_muted =
            is_standby && view.snapshot.wall.since(first.time()) > view.uptime;
        let ready_at = |seen: Instant| {
            let change = Change {
                notice: first,
                route,
                seen: view.snapshot.wall - (now - seen),
                was_muted: may_have_been_muted || planner.muted.contains(alert),
                last_own: entry.and_then(|held| Some(held.value.flush?.time)),
            };
            seen + change.wait(planner.groups())
        };

        let old = self.due.get_mut(alert);
        let owed_since = old.as_ref().and_then(|old| old.owed_since(now));
        if let Some(old) = old.filter(|old| old.notices[0].is_firing() == is_firing) {
            if now < old.ready_at {
                old.ready_at = ready_at(old.seen).max(now);
            }
            old.group = group;
            old.notices = notices;
            return;
        }

        let due = Due {
            ready_at: ready_at(now),
            group_wait: route.group_wait,
            notices,
            group,
            seen: now,
            owed_since,
            retry_at: Instant::ZERO,
            attempted: None,
            blocked_for: Duration::ZERO,
            batch_max: ALERTS_PER_MESSAGE_MAX,
            accepted_at_failure: None,
            refusals: None,
            is_shortened: false,
        };
        self.due.insert(alert.into(), due);
    }

    /// Returns the batches to send now. Origins, their producers and their groups take turns, so one that has very many
    /// alerts, or whose message keeps failing, does not keep the others waiting.
    pub(crate) fn take_batches(&mut self, openings: &Openings<'_>) -> Vec<Batch> {
        let now = openings.now;
        let mut groups = BTreeMap::<_, Vec<(&String, &Due)>>::new();
        for (alert, due) in &mut self.due {
            if now < due.retry_at || (openings.must_wait)(alert, due) {
                continue;
            }
            if (openings.is_leased)(alert) && due.blocked_for < BLOCKED_MAX {
                if now >= due.ready_at + openings.delay {
                    due.blocked_for += openings.elapsed;
                }
                continue;
            }
            groups
                .entry((due.group, due.batch_max))
                .or_default()
                .push((alert, due));
        }

        let is_ready = |due: &Due| now >= due.ready_at + openings.delay;
        let mut groups = Vec::from_iter(groups.into_values());
        for group in &mut groups {
            group.sort_by_key(|(_, due)| (!is_ready(due), due.attempted));
            *group = interleave(std::mem::take(group), |(_, due)| {
                Claim::from(&*due.notices[0].episode.alert)
            });
        }

        let mut batches = Vec::new();
        let mut retries = 0;
        while batches.len() < openings.messages {
            let may_start = |due: &Due| {
                is_ready(due) && (due.attempted.is_none() || retries < openings.retries)
            };
            let leaders = groups.iter().enumerate().filter_map(|(index, group)| {
                let (_, due) = group.iter().find(|(_, due)| may_start(due))?;
                let share = due.share();
                let served = (self.served.get(&share.0), self.served_producers.get(&share));
                Some((served, due.attempted, due.ready_at, index, *due))
            });
            let Some((.., index, leader)) = leaders.min_by_key(|(a, b, c, d, _)| (*a, *b, *c, *d))
            else {
                break;
            };

            retries += usize::from(leader.attempted.is_some());
            self.turns += 1;
            self.served.insert(leader.share().0, self.turns);
            self.served_producers.insert(leader.share(), self.turns);
            batches.push(fill(&mut groups[index], openings.bytes_max));
        }

        if self.due.is_empty() {
            self.served.clear();
            self.served_producers.clear();
        }
        batches
    }

    /// Delays `alert` by [`CLAIM_RETRY`], because another sender has refused the claim that this node made at
    /// `claimed_at`. The time from that claim until the retry counts towards [`BLOCKED_MAX`].
    pub(crate) fn handle_refused_claim(&mut self, now: Instant, alert: &str, claimed_at: Instant) {
        if let Some(due) = self.due.get_mut(alert) {
            due.retry_at = now + CLAIM_RETRY;
            due.blocked_for += due.retry_at - claimed_at;
        }
    }

    pub(crate) fn handle_attempt(&mut self, now: Instant, alert: &str) {
        if let Some(due) = self.due.get_mut(alert) {
            due.attempted = Some(now);
            due.blocked_for = Duration::ZERO;
        }
    }

    /// Updates the retry state of `alerts` with the outcome of their message, or removes them if it was accepted.
    /// `notices` is the number of notices in that message. Returns the alerts that the caller should drop, because the
    /// receiver keeps refusing them.
    pub(crate) fn handle_outcome<'a>(
        &mut self,
        now: Instant,
        alerts: &[&'a str],
        notices: usize,
        outcome: SendOutcome,
    ) -> Vec<&'a str> {
        if outcome == SendOutcome::Accepted {
            self.handle_accepted(alerts);
            return Vec::new();
        }

        let accepted = self.accepted;
        let half = notices.div_ceil(2);
        let mut hopeless = Vec::new();
        for alert in alerts {
            let Some(due) = self.due.get_mut(*alert) else {
                continue;
            };
            let have_others_passed = due
                .accepted_at_failure
                .is_some_and(|count| count < accepted);
            match outcome {
                SendOutcome::TooLarge if notices > 1 => {}
                SendOutcome::Refused if notices > 1 => due.batch_max = half,
                SendOutcome::TooLarge | SendOutcome::Refused if !due.is_shortened => {
                    due.is_shortened = true;
                }
                SendOutcome::TooLarge | SendOutcome::Refused => {
                    hopeless.extend(due.handle_refusal(now, accepted).then_some(*alert));
                }
                // If the receiver has accepted other messages since this alert last failed, an alert in this message
                // may be causing the failures. Halve the batch size until that alert is alone.
                SendOutcome::Failed | SendOutcome::Unconfirmed => {
                    if have_others_passed || due.batch_max < ALERTS_PER_MESSAGE_MAX {
                        due.batch_max = half;
                    }
                    due.accepted_at_failure = Some(accepted);
                }
                SendOutcome::TryLater(_) | SendOutcome::Unreachable | SendOutcome::Accepted => {}
            }
        }
        hopeless
    }

    /// Forgets what the receiver has refused, because its settings or behaviour have changed.
    pub(crate) fn retry_all(&mut self) {
        for due in self.due.values_mut() {
            due.retry_at = Instant::ZERO;
            due.batch_max = ALERTS_PER_MESSAGE_MAX;
            due.refusals = None;
            due.is_shortened = false;
        }
    }

    pub(crate) fn remove(&mut self, alert: &str) -> Option<Due> {
        self.due.remove(alert)
    }

    fn handle_accepted(&mut self, alerts: &[&str]) {
        self.accepted += 1;
        let delivered = alerts.iter().filter_map(|alert| self.due.remove(*alert));
        if delivered.filter(Due::is_refused).count() > 0 {
            self.retry_all();
        }
    }
}

impl Due {
    /// Returns for how long the message has been due.
    pub(crate) fn overdue(&self, now: Instant) -> Duration {
        self.owed_since(now)
            .map_or(Duration::ZERO, |since| now - since)
    }

    pub(crate) fn is_ready(&self, now: Instant) -> bool {
        now >= self.ready_at
    }

    /// Returns whether the message still waits, after its `group_wait`, because its group has had a message recently.
    pub(crate) fn waits_for_group_interval(&self, now: Instant) -> bool {
        now - self.seen > self.group_wait && !self.is_ready(now)
    }

    /// Returns whether this message replaced another about the same alert that was due but never delivered, as when an
    /// alert fires and ends while the receiver is down.
    pub(crate) fn was_missed(&self) -> bool {
        self.owed_since.is_some()
    }

    fn owed_since(&self, now: Instant) -> Option<Instant> {
        self.owed_since
            .or(self.is_ready(now).then_some(self.ready_at))
    }

    /// Returns whether the receiver has refused this alert in a message without other alerts.
    pub(crate) fn is_refused(&self) -> bool {
        self.refusals.is_some()
    }

    fn share(&self) -> (NodeId, Option<Principal>) {
        let episode = &self.notices[0].episode;
        (episode.id.origin, episode.alert.producer.clone())
    }

    /// Schedules a retry after a refusal, and returns whether to drop the alert instead. Only an ended alert is
    /// dropped, and only if the receiver has accepted other messages since the first refusal. `accepted` is the number
    /// of messages that it has accepted so far.
    fn handle_refusal(&mut self, now: Instant, accepted: u64) -> bool {
        let (count, accepted_before) = self.refusals.get_or_insert((0, accepted));
        let wait = REFUSED_RETRY.saturating_mul(2_u32.saturating_pow(*count));
        *count += 1;
        self.retry_at = now + wait.min(REFUSED_RETRY_MAX);
        self.batch_max = 1;
        *count >= REFUSALS_MAX && accepted > *accepted_before && !self.notices[0].is_firing()
    }
}

/// Takes as many notices from the front of a group as fit in one message, and at least one.
fn fill(group: &mut Vec<(&String, &Due)>, bytes_max: usize) -> Batch {
    let mut batch = Batch {
        alerts: Vec::new(),
        blocked_for: Duration::ZERO,
    };
    let mut count = 0;
    let mut bytes = 0;
    for (alert, due) in group.iter() {
        let fitting = due.notices.iter().take_while(|notice| {
            count += 1;
            bytes += alert_size(&notice.episode.alert);
            count == 1 || (count <= due.batch_max && bytes <= bytes_max)
        });
        let notices = Vec::from_iter(fitting.cloned());
        if notices.is_empty() {
            break;
        }
        batch.alerts.push(((*alert).clone(), notices));
        batch.blocked_for = batch.blocked_for.max(due.blocked_for);
    }
    group.drain(..batch.alerts.len());
    batch
}
