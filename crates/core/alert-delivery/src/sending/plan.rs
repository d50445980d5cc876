//! What one receiver is owed about one alert.
//!
//! A plan is derived from the log and changes nothing, so any sender can continue another's work.
//!
//! # Invariants
//!
//! - The ends of an alert's episodes are sent before its open episode, so that the receiver's last message has the
//!   alert's present state.
//! - The records that several nodes have of one event give one message.
//! - Every message about an episode has the start time that was first announced, because receivers tell episodes apart
//!   by their start times.
//! - A provisional episode is announced only if it is upheld, and dropped only if it is refuted.

use super::groups::Groups;
use super::notice::Notice;
use crate::episodes::review::{Reviews, Verdict};
use crate::log::episode::{End, Episode, Kind};
use crate::log::{Certainty, Entry, Log, LogItem};
use crate::protocol::output::DropReason;
use crate::replication::sync::Links;
use crate::routing::{Destination, ResolvedRoute};
use crate::settings::inhibitions::Inhibitions;
use crate::view::View;
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::tracking::describe::HELD_BECAUSE;
use peermon_model::Timestamp;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long an ended episode waits for other nodes' episodes of the same event to end too. If one is still open after
/// this time, the ended episode is settled without a message, and the open one represents the event.
const HANDOVER_WAIT: Duration = Duration::from_secs(20);
/// How long after its start a node may still be fetching the log changes that were made while it was down.
const CATCHING_UP: Duration = Duration::from_mins(5);

/// What a sender must do next about one alert for one receiver: the notices to send, and the changes to make to the
/// log.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The next message: one firing episode, or all episodes that have ended.
    pub(crate) notices: Vec<Notice>,
    /// The ended episodes to mark as settled for the receiver without sending a message. If an episode was owed, it
    /// comes with the reason why it is dropped.
    pub(crate) settled: Vec<(EpisodeId, Option<DropReason>)>,
    /// If the announced episode has ended but another node's episode of the same event is still open: that open
    /// episode, which the entry should name from now on.
    pub(crate) successor: Option<EpisodeId>,
    /// Whether to remove the entry without a message, because it is old and shows a finished episode as firing. This
    /// happens if this node was down when the resolution was sent, and the other senders have since expired their
    /// entries.
    pub(crate) is_entry_outdated: bool,
    /// Whether the alert would be announced if it were not muted.
    pub(crate) is_muted: bool,
}

/// Derives from the log what one receiver must be sent.
pub(crate) struct Planner<'a, 'v> {
    pub(crate) view: &'a View<'v>,
    pub(crate) log: &'a Log,
    pub(crate) links: &'a Links,
    pub(crate) receiver: &'a str,
    pub(crate) destination: &'a Destination,
    pub(crate) inhibitions: &'a Inhibitions,
    pub(crate) reviews: &'a Reviews,
    /// The IDs of the alerts that were muted, and for which no message has become due since.
    pub(crate) muted: &'a BTreeSet<String>,
    /// Whether this node stands in for unreachable senders. Its copies of other nodes' episodes are then out of date.
    pub(crate) is_stand_in: bool,
    /// The receiver's groups, which are derived from the log when they are first needed.
    pub(crate) groups: &'a OnceCell<Groups>,
}

/// The episodes of one alert, and one receiver's entry for that alert, from which a [`Plan`] is derived.
struct Records<'a> {
    entry: Option<&'a LogItem<Entry>>,
    /// The episode that the receiver may count as firing.
    announced: Option<&'a Episode>,
    /// The open episodes, without those that [are withheld](Planner::is_withheld).
    open: Vec<&'a Episode>,
    /// The ended episodes that are not settled for this receiver: the announced episode first, then by end time.
    ended: Vec<&'a LogItem<Episode>>,
}

impl<'a> Planner<'a, '_> {
    /// Returns the next steps for an alert. An open episode is reported only once no ends remain to be sent, so that
    /// the receiver's last message has the alert's present state.
    pub(crate) fn plan(&self, alert: &str) -> Plan {
        let records = self.records(alert);
        let mut plan = Plan::default();
        self.plan_ends(&records, &mut plan);
        if plan.notices.is_empty() {
            self.plan_present(&records, &mut plan);
        }

        // While a time interval mutes the route, even resolutions wait until the interval is over.
        let now = self.view.snapshot.wall;
        plan.notices
            .retain(|notice| !self.is_route_muted(&notice.episode, now));
        plan.is_muted = match records.open.first() {
            Some(_) => {
                records.announced.is_none()
                    && records
                        .open
                        .iter()
                        .all(|episode| self.is_postponed(episode))
            }
            None => !records.ended.is_empty() && self.muted.contains(alert),
        };

        // If this node has been revoked, it sends only the resolutions of its own announced alerts. The remaining
        // members send everything else.
        let me = self.view.me();
        if self.view.revoked.contains(&me) {
            plan.notices.retain(|notice| {
                let is_own = notice.episode.id.origin == me && notice.episode.kind == Kind::Own;
                is_own && notice.is_announced && !notice.is_firing()
            });
        }
        if cfg!(debug_assertions) {
            self.assert_may_be_sent(&records, &plan);
        }
        plan
    }

    fn assert_may_be_sent(&self, records: &Records<'a>, plan: &Plan) {
        for notice in &plan.notices {
            let episode = &notice.episode;
            assert!(
                !self.is_withheld(episode, records.announced),
                "a provisional episode is announced only if it is upheld: {plan:?}"
            );
            assert!(
                !notice.is_firing() || plan.notices.len() == 1,
                "ends are sent before the open episode: {plan:?}"
            );
            assert!(
                !notice.is_firing() || !self.is_postponed(episode),
                "a muted alert is not announced: {plan:?}"
            );
            assert!(
                plan.settled
                    .iter()
                    .all(|(id, _)| !notice.settles.contains(id)),
                "an episode is either sent or settled without a message: {plan:?}"
            );
        }
    }

    pub(crate) fn groups(&self) -> &Groups {
        let build = || {
            Groups::new(
                self.view,
                self.destination,
                self.log.entries_of(self.receiver),
            )
        };
        self.groups.get_or_init(build)
    }

    /// Returns a notice that lists an already announced alert as still firing, for a message about its group. Returns
    /// `None` if the alert has no open episode that may be sent, for example because it has ended or is muted.
    pub(crate) fn unchanged(&self, alert: &str) -> Option<Notice> {
        let records = self.records(alert);
        let open = records
            .open
            .iter()
            .filter(|episode| self.may_announce(&records, episode));
        let episode = open.min_by_key(|episode| !self.is_observed(episode))?;
        Some(Notice {
            episode: with_start_of(episode, records.announced),
            is_announced: true,
            settles: Vec::new(),
        })
    }

    fn route(&self, episode: &Episode) -> Option<&ResolvedRoute> {
        self.view.route(self.destination, &episode.alert)
    }

    fn is_route_muted(&self, episode: &Episode, time: Timestamp) -> bool {
        let config = &self.view.policy.routing;
        self.route(episode)
            .is_some_and(|route| route.muting(config, time).is_some())
    }

    fn is_inhibited(&self, episode: &Episode) -> bool {
        self.inhibitions
            .source_of(self.view.policy, &episode.alert)
            .is_some()
    }

    /// Returns whether the episode is routed to this receiver, but muted by an inhibition, a time interval or a
    /// silence.
    fn is_postponed(&self, episode: &Episode) -> bool {
        self.route(episode).is_some_and(|_| {
            self.is_inhibited(episode)
                || self.is_route_muted(episode, self.view.snapshot.wall)
                || self.view.silence_of(episode).is_some()
        })
    }

    /// Returns whether an inhibition or other muting kept an ended episode from being sent while it fired.
    fn was_muted(&self, episode: &Episode) -> bool {
        let end = episode.end.as_ref().map_or(episode.fired, |end| end.time);
        self.muted.contains(&episode.alert.id)
            || self.is_inhibited(episode)
            || (self.is_route_muted(episode, episode.fired) && self.is_route_muted(episode, end))
    }

    fn records(&self, alert: &str) -> Records<'a> {
        let counts = |episode: &Episode| !self.is_stand_in || episode.id.origin == self.view.me();
        let entry = self.log.entry(self.receiver, alert);
        let entry = entry.filter(|item| item.value.firing.as_ref().is_none_or(counts));
        let announced = entry.and_then(|item| item.value.firing.as_ref());
        let (open, mut ended): (Vec<_>, Vec<_>) = self
            .log
            .episodes_of(alert)
            .filter(|item| counts(&item.value))
            .partition(|item| item.value.is_open());
        ended.retain(|item| !item.value.settled.contains(self.receiver));
        ended.sort_by_key(|LogItem { value, .. }| {
            let is_announced = announced.is_some_and(|a| a.id == value.id);
            (
                !is_announced,
                value.end.as_ref().map(|end| end.time),
                value.id,
            )
        });
        let open = open.into_iter().map(|item| &item.value);
        Records {
            entry,
            announced,
            open: open
                .filter(|one| !self.is_withheld(one, announced))
                .collect(),
            ended,
        }
    }

    fn plan_ends(&self, records: &Records<'a>, plan: &mut Plan) {
        let mut remaining = records.ended.clone();
        while !remaining.is_empty() {
            let item = remaining.remove(0);
            let episode = &item.value;
            let announced = records.announced.filter(|a| a.id == episode.id);
            let age = self.view.now() - item.changed;

            match self.verdict(episode, records.announced) {
                Verdict::Upheld => {}
                Verdict::Awaited => continue,
                Verdict::Refuted => {
                    let is_told = records.announced.is_some() || records.has_resolved(episode);
                    let is_dropped = self.is_owed(episode) && !is_told;
                    plan.settled
                        .push((episode.id, is_dropped.then_some(DropReason::Refuted)));
                    continue;
                }
            }
            if let Some(successor) = records.open.iter().find(|o| episode.is_same_event(o)) {
                let is_told = records.is_confirmed()
                    && (announced.is_some() || records.is_announced_open(self.log));
                if is_told && age >= HANDOVER_WAIT && plan.notices.is_empty() {
                    plan.settled.push((episode.id, None));
                    plan.successor = plan.successor.or(announced.map(|_| successor.id));
                }
                continue;
            }

            let copies = self.take_copies(episode, &mut remaining);
            if let Some(announced) = announced {
                plan.notices.push(self.resolution(announced, &copies));
            } else if let Err(reason) = self.check_owed(records, &copies) {
                plan.settled
                    .extend(copies.iter().map(|copy| (copy.id, reason)));
            } else {
                plan.notices.push(Notice {
                    is_announced: false,
                    ..self.resolution(episode, &copies)
                });
            }
        }
    }

    /// Returns `episode` together with other origins' episodes of the same event, which are removed from `remaining`.
    /// Takes at most one episode per origin, and skips withheld ones.
    fn take_copies(
        &self,
        episode: &'a Episode,
        remaining: &mut Vec<&'a LogItem<Episode>>,
    ) -> Vec<&'a Episode> {
        let mut copies = vec![episode];
        remaining.retain(|LogItem { value, .. }| {
            let is_copy = episode.is_same_event(value)
                && !self.is_withheld(value, None)
                && copies.iter().all(|copy| copy.id.origin != value.id.origin);
            copies.extend(is_copy.then_some(value));
            !is_copy
        });
        copies
    }

    /// Checks that an ended event that was never announced still needs a message. Returns `Err(None)` if no message is
    /// owed, and `Err(Some(reason))` if an owed message is dropped. `copies` are the episodes that different origins
    /// recorded of the event.
    fn check_owed(
        &self,
        records: &Records<'a>,
        copies: &[&Episode],
    ) -> Result<(), Option<DropReason>> {
        if records.has_resolved(copies[0]) || !copies.iter().any(|copy| self.is_owed(copy)) {
            Err(None)
        } else if copies
            .iter()
            .all(|copy| self.view.revoked.contains(&copy.id.origin))
        {
            Err(Some(DropReason::Revoked))
        } else if copies
            .iter()
            .all(|copy| self.view.silence_of(copy).is_some())
        {
            Err(Some(DropReason::Silenced))
        } else if copies.iter().all(|copy| self.was_muted(copy)) {
            Err(Some(DropReason::Muted))
        } else {
            Ok(())
        }
    }

    /// Returns the notice that resolves an event. `copies` are the event's episodes from different origins, and the
    /// notice has the latest of their ends. Its labels and start time come from `known`: the episode that was announced
    /// to the receiver, or one of `copies` if none was.
    fn resolution(&self, known: &Episode, copies: &[&Episode]) -> Notice {
        let ends = copies.iter().filter_map(|copy| copy.end.as_ref());
        let end = ends.max_by_key(|end| end.time).cloned();
        // As in Alertmanager, a resolution shows the alert's last value. Take the annotations and message, which
        // contain that value, from the last episode in `copies` that is marked as observed.
        let mut alert = Arc::clone(&known.alert);
        let last = copies
            .iter()
            .rfind(|copy| copy.is_observed)
            .unwrap_or(&copies[0]);
        let resolved = Arc::make_mut(&mut alert);
        resolved.annotations.clone_from(&last.alert.annotations);
        resolved.annotations.remove(HELD_BECAUSE);
        resolved.message.clone_from(&last.alert.message);
        Notice {
            episode: Episode {
                end,
                alert,
                ..known.clone()
            },
            is_announced: true,
            settles: copies.iter().map(|copy| copy.id).collect(),
        }
    }

    fn plan_present(&self, records: &Records<'a>, plan: &mut Plan) {
        let announced_id = records.announced.map(|announced| announced.id);
        let candidates = records
            .open
            .iter()
            .filter(|e| self.may_announce(records, e));
        let candidate = candidates.min_by_key(|episode| {
            let is_announced = Some(episode.id) == announced_id;
            (
                !self.is_observed(episode),
                !is_announced,
                episode.alert.since,
                episode.id,
            )
        });
        let current = records.announced.filter(|announced| {
            self.log.episode(&announced.id).is_some_and(|episode| {
                episode.alert.id == announced.alert.id && !episode.settled.contains(self.receiver)
            })
        });

        match (candidate, current) {
            // A receiver hears again of an alert whose rule has become more severe.
            (Some(episode), Some(told))
                if records.is_confirmed()
                    && episode.alert.severity <= told.alert.severity
                    && !self.is_reminder_due(records, episode) => {}
            (Some(episode), _) => plan.notices.push(Notice {
                episode: Episode {
                    fired: self.first_fired(episode),
                    ..with_start_of(episode, current)
                },
                is_announced: current.is_some(),
                settles: Vec::new(),
            }),
            (None, None) if records.open.is_empty() => self.plan_without_episode(records, plan),
            (None, _) => {}
        }
    }

    /// Returns when any node first saw the event of the open `episode`. Its `group_wait` counts from then.
    fn first_fired(&self, episode: &Episode) -> Timestamp {
        self.log
            .episodes_of(&episode.alert.id)
            .map(|item| &item.value)
            .filter(|other| other.is_open() && episode.is_same_event(other))
            .fold(episode.fired, |time, other| time.min(other.fired))
    }

    /// Handles an entry that shows an alert as firing, although its episode is already settled or finished. That
    /// happens if the node that settled the episode did not know that it had been announced. Plans a resolution, unless
    /// this node has just started and the entry is merely outdated.
    fn plan_without_episode(&self, records: &Records<'a>, plan: &mut Plan) {
        let (Some(entry), Some(announced)) = (records.entry, records.announced) else {
            return;
        };
        let item = self.log.episode(&announced.id);
        let now = self.view.snapshot.wall;
        if self.view.uptime < CATCHING_UP && self.log.is_outdated(now, &entry.value) {
            plan.is_entry_outdated = true;
        } else if item.is_some() || self.log.is_finished(&announced.id) {
            let end = item.and_then(|episode| episode.end.clone()).unwrap_or(End {
                time: now,
                stated: None,
                reason: None,
                owed: [].into(),
            });
            plan.notices.push(Notice {
                episode: Episode {
                    end: Some(end),
                    ..announced.clone()
                },
                is_announced: true,
                settles: Vec::new(),
            });
        }
    }

    /// Returns whether the open `episode` may be reported as firing now.
    fn may_announce(&self, records: &Records<'a>, episode: &Episode) -> bool {
        let origin = episode.id.origin;
        self.route(episode).is_some()
            && (self.view.is_up(origin) || self.links.has_followed(origin))
            && self.view.is_listed(episode)
            && !self.may_be_over(records, episode)
            && !self.view.is_superseded(self.log, episode)
            && self.view.muting(episode).is_none()
            && !self.is_inhibited(episode)
    }

    /// Returns whether the event of the open `episode` may have ended although its origin has not said so.
    fn may_be_over(&self, records: &Records<'a>, episode: &Episode) -> bool {
        if !self.is_observed(episode) {
            // For example, the origin recorded that a member was down and then died itself, so it could not record the
            // member's return.
            return records.has_resolved(episode)
                || episode.kind == Kind::Member
                || records.has_recovered(episode);
        }
        matches!(episode.kind, Kind::Target | Kind::Cluster)
            && records.has_resolved(episode)
            && records.announced.is_none()
            && self.was_just_resolved(records)
    }

    fn is_reminder_due(&self, records: &Records<'a>, episode: &Episode) -> bool {
        let Some(LogItem {
            value: entry,
            changed,
            ..
        }) = records.entry
        else {
            return false;
        };
        let now = self.view.snapshot.wall;
        let route = self.view.timing(self.destination, &episode.alert);
        let known_for = self.view.now() - *changed;
        let was_overdue = (now - known_for).since(entry.time) >= route.repeat_interval;
        let is_time_wrong = entry.time > now
            || (was_overdue && self.view.is_time_confirmed && !entry.is_time_confirmed);
        let age = if is_time_wrong {
            known_for
        } else {
            now.since(entry.time)
        };
        let was_listed = || {
            let group = self.groups().get(route.group_id(&episode.alert));
            let listed = group
                .and_then(|group| group.last_complete)
                .filter(|time| *time <= now);
            listed.is_some_and(|time| now.since(time) < route.repeat_interval)
        };
        age >= route.repeat_interval && self.is_observed(episode) && !was_listed()
    }

    /// Returns whether the entry, which the caller has found to record a resolution, changed less than
    /// [`HANDOVER_WAIT`] ago. Another evaluator whose episode of the event is still open may then be about to end it
    /// too.
    fn was_just_resolved(&self, records: &Records<'a>) -> bool {
        records
            .entry
            .is_some_and(|item| self.view.now() - item.changed < HANDOVER_WAIT)
    }

    pub(crate) fn is_observed(&self, episode: &Episode) -> bool {
        let origin = episode.id.origin;
        episode.is_observed
            && self.view.is_up(origin)
            && self.links.unreachable_for(self.view, origin).is_none()
    }

    fn is_owed(&self, episode: &Episode) -> bool {
        let end = episode.end.as_ref();
        end.is_some_and(|end| end.owed.contains(self.receiver)) && self.route(episode).is_some()
    }

    /// Returns whether the receiver must not hear of `episode`, at least for now.
    fn is_withheld(&self, episode: &Episode, announced: Option<&Episode>) -> bool {
        self.verdict(episode, announced) != Verdict::Upheld
    }

    /// Returns what the history says about `episode`. That does not matter for the `announced` episode, which the receiver
    /// may count as firing.
    fn verdict(&self, episode: &Episode, announced: Option<&Episode>) -> Verdict {
        match announced {
            Some(announced) if announced.id == episode.id => Verdict::Upheld,
            _ => self.reviews.verdict(self.view, episode),
        }
    }
}

impl Records<'_> {
    /// Returns whether the receiver was told of the end of the event that `episode` records.
    fn has_resolved(&self, episode: &Episode) -> bool {
        self.entry
            .is_some_and(|item| item.value.has_resolved(episode))
    }

    /// Returns whether the receiver certainly counts the alert as firing.
    fn is_confirmed(&self) -> bool {
        let certainty = self.entry.map(|item| item.value.certainty);
        self.announced.is_some() && certainty == Some(Certainty::Confirmed)
    }

    /// Returns whether another origin has recorded a recovery for the same event as `episode`. If so, `episode` is
    /// over, even if `Closer` has not ended it yet.
    fn has_recovered(&self, episode: &Episode) -> bool {
        let others = self
            .ended
            .iter()
            .map(|item| &item.value)
            .filter(|other| episode.is_ended_by(other));
        others
            .filter_map(|other| other.end.as_ref())
            .any(|end| end.reason.is_none() && end.time > episode.fired)
    }

    fn is_announced_open(&self, log: &Log) -> bool {
        let episode = self
            .announced
            .and_then(|announced| log.episode(&announced.id));
        episode.is_some_and(Episode::is_open)
    }
}

/// Returns `episode` with the start time of `announced`, because receivers tell episodes apart by their starts.
fn with_start_of(episode: &Episode, announced: Option<&Episode>) -> Episode {
    let mut episode = episode.clone();
    if let Some(announced) = announced.filter(|a| a.alert.since != episode.alert.since) {
        Arc::make_mut(&mut episode.alert).since = announced.alert.since;
    }
    episode
}

#[cfg(test)]
mod tests;
