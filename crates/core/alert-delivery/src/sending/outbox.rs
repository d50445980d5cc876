//! The messages that are due for one receiver: when each may be tried, and with which others.
//!
//! The log says what is owed. The outbox only orders and delays it, and so need not be saved.
//!
//! # Invariants
//!
//! - An alert has at most one next message.
//! - Other senders can keep this node from sending an alert for at most [`BLOCKED_MAX`].
//! - An episode that the receiver keeps refusing is dropped only if it has ended, and only if the receiver accepts
//!   other messages.

use super::groups::Change;
use super::notice::Notice;
use super::plan::Planner;
use super::queue::{Place, Queue};
use super::search::{Next, Search};
use super::sweep::Ids;
use crate::attempt::SendOutcome;
use crate::log::Certainty;
use peermon_alert_rules::support::fairness::{Claim, interleave};
use peermon_alert_rules::support::size::alert_size;
use peermon_model::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The wait after another sender has refused a claim.
const CLAIM_RETRY: Duration = Duration::from_secs(1);
/// How long other senders can block this node from sending an alert, before it sends without their consent. This is
/// longer than two other senders need to time out one after the other.
pub(crate) const BLOCKED_MAX: Duration = Duration::from_secs(36);
/// After this many failures in a row, the receiver may have been down. One bad alert causes no more.
const OUTAGE_FAILURES: u32 = 3;
/// If more alerts than this fail alone while no message arrives, the receiver is more likely to be the cause.
const CAUSES_MAX: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    due: BTreeMap<String, Due>,
    queue: Queue,
    /// Grows whenever the receiver accepts an alert of this outbox, from any sender.
    accepted: u64,
    /// The number of messages that have failed since it last accepted one.
    failures: u32,
    /// The alerts that were the cause of such failures.
    causes: BTreeSet<String>,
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
    search: Search,
}

/// The alerts of one message.
#[derive(Debug)]
pub(crate) struct Batch {
    /// Each alert's ID, with as many of the alert's waiting notices as fit in the message.
    pub(crate) alerts: Vec<(String, Vec<Notice>)>,
    /// The longest time for which other senders have blocked this node from sending any of `alerts`.
    pub(crate) blocked_for: Duration,
}

/// What the outcome of a message means beyond its alerts' next attempts.
#[derive(Debug, Default)]
pub(crate) struct Consequences<'a> {
    /// Whether the message failed because of its only alert, so that other messages need not wait.
    pub(crate) is_due_to_alert: bool,
    /// The alerts to drop, because they have ended and the receiver keeps refusing them.
    pub(crate) hopeless: Vec<&'a str>,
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
    /// The alerts on which other senders have leases.
    pub(crate) leased: &'a BTreeSet<&'a str>,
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

    pub(crate) fn alerts_in(&self, ids: Ids) -> impl Iterator<Item = &String> {
        self.due.range(ids).map(|(alert, _)| alert)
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
            let entry = planner.log.entry(planner.receiver, alert);
            let delivered = entry.filter(|held| held.value.certainty == Certainty::Confirmed);
            let attempted = self.get(alert).and_then(|due| due.attempted);
            if delivered
                .zip(attempted)
                .is_some_and(|(held, time)| held.changed >= time)
            {
                // Another sender has delivered it.
                self.handle_accepted(&[alert]);
            }
            self.remove(alert);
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

        let old = self.due.get(alert);
        if old.is_some_and(|old| old.notices[0].is_firing() == is_firing) {
            let old = old.filter(|old| now < old.ready_at);
            let ready_at = old.map(|old| ready_at(old.seen).max(now));
            return self.change(alert, |due| {
                due.ready_at = ready_at.unwrap_or(due.ready_at);
                due.group = group;
                due.notices = notices;
            });
        }

        let ready_at = ready_at(now);
        let old = self.remove(alert);
        let due = Due {
            ready_at,
            group_wait: route.group_wait,
            notices,
            group,
            seen: now,
            owed_since: old.as_ref().and_then(|old| old.owed_since(now)),
            retry_at: Instant::ZERO,
            attempted: None,
            blocked_for: Duration::ZERO,
            search: old.map(|old| old.search.inherited()).unwrap_or_default(),
        };
        self.queue.insert(alert, &due.place());
        self.due.insert(alert.into(), due);
    }

    /// Returns the batches to send now.
    pub(crate) fn take_batches(&mut self, openings: &Openings<'_>) -> Vec<Batch> {
        let now = openings.now;
        let is_ready = |ready_at: Instant| now >= ready_at + openings.delay;
        let is_free =
            |alert: &str, due: &Due| now >= due.retry_at && !(openings.must_wait)(alert, due);
        for alert in openings.leased {
            if let Some(due) = self.due.get_mut(*alert)
                && is_ready(due.ready_at)
                && is_free(alert, due)
                && due.blocked_for < BLOCKED_MAX
            {
                due.blocked_for += openings.elapsed;
            }
        }

        let mut taken = BTreeSet::<String>::new();
        let mut batches = Vec::new();
        let mut retries = 0;
        while batches.len() < openings.messages {
            let available = |alert: &str| {
                Some(&self.due[alert]).filter(|due| {
                    let is_leased =
                        openings.leased.contains(alert) && due.blocked_for < BLOCKED_MAX;
                    !is_leased && !taken.contains(alert) && is_free(alert, due)
                })
            };
            let may_start =
                |alert: &str| available(alert).is_some_and(|due| is_ready(due.ready_at));
            let may_retry = retries < openings.retries;
            let Some(leader) = self.queue.take_turn(is_ready, may_retry, may_start) else {
                break;
            };
            let leader = &self.due[&leader];
            retries += usize::from(leader.attempted.is_some());

            let alerts = self.queue.alerts_of(leader.place().part);
            let mut part = Vec::from_iter(alerts.filter_map(|one| Some((one, available(one)?))));
            part.sort_by_key(|(_, due)| (!is_ready(due.ready_at), due.attempted));
            let part = interleave(part, |(_, due)| Claim::from(&*due.notices[0].episode.alert));
            let batch = fill(&part, openings.bytes_max);
            taken.extend(batch.alerts.iter().map(|(alert, _)| alert.clone()));
            batches.push(batch);
        }
        batches
    }

    /// Returns the size of the parts into which `batch` is divided if it hangs, if its last attempt has hung too.
    pub(crate) fn part_after_hang(&self, batch: &Batch) -> Option<usize> {
        let (first, _) = batch.alerts.first()?;
        self.get(first)?.search.part_after_hang(batch.alerts.len())
    }

    /// Limits the messages with `alert` to `size` alerts, because larger ones from another sender hang.
    pub(crate) fn limit(&mut self, alert: &str, size: usize) {
        self.change(alert, |due| due.search.limit(size));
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
        self.change(alert, |due| {
            due.attempted = Some(now);
            due.blocked_for = Duration::ZERO;
        });
    }

    /// Updates the retry state of `alerts` with the outcome of their message, or removes them if it was accepted.
    /// `notices` is the number of notices in that message.
    pub(crate) fn handle_outcome<'a>(
        &mut self,
        now: Instant,
        alerts: &[&'a str],
        notices: usize,
        outcome: SendOutcome,
    ) -> Consequences<'a> {
        let mut consequences = Consequences::default();
        if outcome == SendOutcome::Accepted {
            self.handle_accepted(alerts);
            return consequences;
        }

        let accepted = self.accepted;
        let dues = alerts.iter().filter_map(|alert| self.get(alert));
        let changes = dues
            .map(|due| due.notices.len())
            .sum::<usize>()
            .min(notices);
        let mut cause = None;
        for &alert in alerts {
            self.change(alert, |due| {
                let next = due
                    .search
                    .handle_failure(outcome, (changes, notices), accepted);
                if let Next::Wait(wait) | Next::GiveUp(wait) = next {
                    due.retry_at = now + wait;
                    cause = Some(alert);
                }
                if matches!(next, Next::GiveUp(_)) && !due.notices[0].is_firing() {
                    consequences.hopeless.push(alert);
                }
            });
        }
        if let Some(alert) = cause {
            if self.causes.len() < CAUSES_MAX {
                self.causes.insert(alert.into());
            }
            consequences.is_due_to_alert = self.causes.contains(alert);
        }
        // A refusal shows that the receiver runs.
        let is_refusal = matches!(outcome, SendOutcome::Refused | SendOutcome::TooLarge);
        self.failures += u32::from(!is_refusal && !consequences.is_due_to_alert);
        consequences
    }

    /// Forgets what the receiver has refused, because its settings or behaviour have changed.
    pub(crate) fn retry_all(&mut self) {
        self.change_suspects(|due| {
            due.retry_at = Instant::ZERO;
            due.search = Search::default();
        });
    }

    pub(crate) fn remove(&mut self, alert: &str) -> Option<Due> {
        let due = self.due.remove(alert)?;
        self.queue.remove(alert, &due.place());
        if self.due.is_empty() {
            self.queue.reset_turns();
        }
        Some(due)
    }

    fn handle_accepted(&mut self, alerts: &[&str]) {
        self.accepted += 1;
        self.causes.clear();
        let was_down = std::mem::take(&mut self.failures) >= OUTAGE_FAILURES;
        let delivered = alerts.iter().filter_map(|alert| self.remove(alert));
        if delivered.filter(Due::is_refused).count() > 0 {
            self.retry_all();
        } else if was_down {
            self.change_suspects(|due| due.search.handle_recovery());
        }
    }

    fn change_suspects(&mut self, change: impl Fn(&mut Due)) {
        let suspects = self
            .due
            .iter()
            .filter(|(_, due)| due.is_suspect() || due.is_shortened());
        for alert in Vec::from_iter(suspects.map(|(alert, _)| alert.clone())) {
            self.change(&alert, &change);
        }
    }

    /// Changes the message about `alert`, if there is one, and moves it to its new place in the queue.
    fn change(&mut self, alert: &str, change: impl FnOnce(&mut Due)) {
        let Some(due) = self.due.get_mut(alert) else {
            return;
        };
        let before = due.place();
        change(due);
        let after = due.place();
        if after != before {
            self.queue.remove(alert, &before);
            self.queue.insert(alert, &after);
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

    /// Returns whether the receiver fails on this alert even in a message without other alerts.
    pub(crate) fn is_refused(&self) -> bool {
        self.search.is_refused()
    }

    /// Returns whether this alert may be one that the receiver fails on.
    pub(crate) fn is_suspect(&self) -> bool {
        self.search.is_suspect()
    }

    /// Returns whether the alert is sent without annotations and evidence.
    pub(crate) fn is_shortened(&self) -> bool {
        self.search.is_shortened()
    }

    /// Returns the most alerts that a message with this one may have.
    pub(crate) fn batch_max(&self) -> usize {
        self.search.batch_max()
    }

    fn place(&self) -> Place {
        let episode = &self.notices[0].episode;
        Place {
            share: (episode.id.origin, episode.alert.producer.clone()),
            part: (self.group, self.batch_max()),
            attempted: self.attempted,
            ready_at: self.ready_at,
        }
    }
}

/// Takes as many notices from the front of a group as fit in one message, and at least one.
fn fill(group: &[(&String, &Due)], bytes_max: usize) -> Batch {
    let mut batch = Batch {
        alerts: Vec::new(),
        blocked_for: Duration::ZERO,
    };
    let mut count = 0;
    let mut bytes = 0;
    for (alert, due) in group {
        let fitting = due.notices.iter().take_while(|notice| {
            count += 1;
            bytes += alert_size(&notice.episode.alert);
            count == 1 || (count <= due.batch_max() && bytes <= bytes_max)
        });
        let notices = Vec::from_iter(fitting.cloned());
        if notices.is_empty() {
            break;
        }
        batch.alerts.push(((*alert).clone(), notices));
        batch.blocked_for = batch.blocked_for.max(due.blocked_for);
    }
    batch
}
