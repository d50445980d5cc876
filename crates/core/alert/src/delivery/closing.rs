//! Ends the episodes whose origins cannot.
//!
//! That takes another node's reading, or a statement: that a node was removed, renamed or
//! reinstalled, or that a rule was removed. Not knowing a node closes nothing for a week.

use super::posted::POSTED_LIFETIME;
use super::sync::Links;
use super::view::View;
use crate::active::ActiveRule;
use crate::describe::Cause;
use crate::episode::{End, Episode, EpisodeId, Kind, UNREACHABLE};
use crate::log::{Log, RETENTION};
use crate::moment::is_live;
use crate::rule::Scope;
use crate::rules::Rules;
use crate::setting::Unpolled;
use crate::summary::Summary;
use peermon_model::names::NO_INSTANCE;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, Timestamp};
use peermon_targets::Summary as Polled;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for another node to take over a target or a rule, and to evaluate it.
const HANDOVER: Duration = Duration::from_secs(30);
/// How long an alert stays open while the rules of its target's new poller fail.
const RESULTS_WAIT: Duration = Duration::from_mins(15);
/// Time for this node's table to agree with those of the others.
const TABLE_LAG: Duration = Duration::from_secs(3);
/// Time for a new rule to reach this node.
const SETTINGS_LAG: Duration = Duration::from_secs(45);
/// How long a minority waits before it closes an alert about the whole cluster.
const MINORITY_WAIT: Duration = Duration::from_mins(15);
/// How long the alerts of an ephemeral node outlast its entry in the table.
const EPHEMERAL_WAIT: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct Closer {
    unobserved: BTreeMap<EpisodeId, Absence>,
    /// The names of the alerts whose rules this node has seen being removed.
    removed_rules: BTreeSet<String>,
    pub(super) unpolled: Unpolled,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    /// Since when the origin has had no reading.
    since: Instant,
    /// Since when no other node has had the alert either, even as pending.
    alone_since: Instant,
    /// The node that took over, if the alert was last seen to be pending there.
    pending_on: Option<NodeId>,
    /// Since when the table has lacked the origin or the subject.
    unlisted_since: Option<Instant>,
}

/// What a node can judge an episode by.
pub(super) struct Evidence<'a, 'v> {
    pub(super) view: &'a View<'v>,
    pub(super) log: &'a Log,
    pub(super) rules: &'a Rules,
    pub(super) links: &'a Links,
    /// The IDs of the pending and firing alerts that follow from this node's table.
    pub(super) table_alerts: &'a BTreeSet<&'a str>,
    /// The IDs of all alerts that are pending on this node.
    pub(super) own_pending: &'a BTreeSet<&'a str>,
}

/// The result of [`Closer::judge`].
#[derive(Default)]
pub(super) struct Judgement {
    pub(super) ends: Vec<(EpisodeId, End)>,
    /// The nodes whose pending alerts would decide other episodes.
    pub(super) to_ask: BTreeSet<NodeId>,
}

/// When an episode ended, and why unless it recovered.
type Verdict = (Timestamp, Option<Cause>);

impl Closer {
    /// Notes which names of alerts have just lost their last rule.
    pub(super) fn handle_removed_rules(&mut self, names: BTreeSet<String>) {
        self.removed_rules = names;
    }

    /// Returns the ends of the episodes that can be closed now. Those of other nodes are judged only
    /// if this node follows them.
    pub(super) fn judge(&mut self, evidence: &Evidence<'_, '_>, follows_others: bool) -> Judgement {
        let view = evidence.view;
        let now = view.now();
        let previous = std::mem::take(&mut self.unobserved);
        let mut judgement = Judgement::default();
        for episode in evidence.log.episodes().filter(|episode| episode.is_open()) {
            if evidence.is_observed(episode) || !(follows_others || episode.id.origin == view.me())
            {
                continue;
            }
            let old = previous.get(&episode.id);
            let is_alone = !evidence
                .others(episode)
                .any(|other| other.is_open() && evidence.is_observed(other));
            let successors = if is_alone {
                evidence.successors(episode)
            } else {
                Vec::new()
            };
            let pending = successors
                .iter()
                .find(|node| evidence.is_pending_on(node, episode) == Some(true));
            let pending_on = pending.map(|node| node.record.id);
            let remote = successors
                .iter()
                .filter(|node| node.record.id != view.me() && has_pending(node));
            judgement.to_ask.extend(remote.map(|node| node.record.id));
            let is_alone = is_alone && pending_on.is_none();
            let absence = Absence {
                pending_on: pending_on.or(old.filter(|_| is_alone).and_then(|old| old.pending_on)),
                since: old.map_or(now, |old| old.since),
                alone_since: old.filter(|_| is_alone).map_or(now, |old| old.alone_since),
                unlisted_since: (!view.is_listed(episode))
                    .then(|| old.and_then(|old| old.unlisted_since).unwrap_or(now)),
            };
            self.unobserved.insert(episode.id, absence);

            if let Some((time, cause)) = self.verdict(evidence, episode, absence) {
                let reason = cause.map(|cause| cause.reason().into());
                let audible = view
                    .muting(episode)
                    .is_none()
                    .then(|| time.since(episode.fired));
                let end = end_of(view, episode, reason, audible);
                judgement.ends.push((
                    episode.id,
                    End {
                        time: time.max(episode.fired),
                        ..end
                    },
                ));
            }
        }
        judgement
    }

    fn verdict(
        &self,
        evidence: &Evidence<'_, '_>,
        episode: &Episode,
        absence: Absence,
    ) -> Option<Verdict> {
        let view = evidence.view;
        let now = view.now();
        let is_rule_removed = !evidence.has_rule(episode)
            && (self.removed_rules.contains(&episode.alert.name)
                || now - absence.since >= SETTINGS_LAG);
        let unlisted_max = if episode.is_ephemeral {
            EPHEMERAL_WAIT
        } else {
            RETENTION
        };
        if is_rule_removed {
            return Some((view.moment.wall, Some(Cause::RuleRemoved)));
        } else if absence
            .unlisted_since
            .is_some_and(|since| now - since >= unlisted_max)
        {
            return Some((view.moment.wall, Some(Cause::NodeUnlisted)));
        }

        match episode.kind {
            Kind::Own => {
                let cause = evidence.judge_own(episode, absence);
                let own_recovery = evidence
                    .recovery(episode)
                    .filter(|_| episode.id.origin == view.me());
                own_recovery.or(cause.map(|cause| (view.moment.wall, Some(cause))))
            }
            Kind::Posted => evidence.recovery(episode).or_else(|| {
                let has_expired = now - absence.since >= POSTED_LIFETIME;
                has_expired.then_some((view.moment.wall, Some(Cause::MissingData)))
            }),
            Kind::Member => evidence.judge_member(episode, absence),
            Kind::Target if self.unpolled.includes(&episode.alert) => evidence.recovery(episode),
            Kind::Target => evidence
                .recovery(episode)
                .or_else(|| evidence.judge_target(episode, absence)),
            Kind::Cluster if !evidence.sees_cluster() => None,
            Kind::Cluster => evidence
                .recovery(episode)
                .or_else(|| evidence.judge_cluster(episode, absence)),
        }
    }
}

impl Evidence<'_, '_> {
    fn is_observed(&self, episode: &Episode) -> bool {
        let origin = episode.id.origin;
        let is_reachable =
            episode.kind == Kind::Own || self.links.unreachable_for(self.view, origin).is_none();
        episode.is_observed && self.view.is_up(origin) && is_reachable
    }

    /// Returns the other episodes of the same alert.
    fn others(&self, episode: &Episode) -> impl Iterator<Item = &Episode> {
        let all = self
            .log
            .episodes_of(&episode.alert.id)
            .map(|held| &held.value);
        all.filter(|other| other.id != episode.id)
    }

    /// Returns whether a rule can still raise the alert, even one that this node cannot compile.
    fn has_rule(&self, episode: &Episode) -> bool {
        let name = &episode.alert.name;
        name == UNREACHABLE
            || episode.kind == Kind::Posted
            || self.rules.named(name).next().is_some()
            || self.view.policy.alert_names().any(|n| n == name)
    }

    fn judge_own(&self, episode: &Episode, absence: Absence) -> Option<Cause> {
        let view = self.view;
        let origin = episode.id.origin;
        let alert = &episode.alert;
        let is_about_origin = episode
            .subject
            .is_some_and(|subject| subject.node == origin);
        if origin == view.me() {
            // The rule has lost its alert, as it does with the state file.
            let is_renamed = is_about_origin && alert.node != view.moment.name;
            let has_waited = self.has_had_time(episode, view.now() - absence.since);
            return is_renamed
                .then_some(Cause::NodeRenamed)
                .or(has_waited.then_some(Cause::MissingData));
        } else if view.is_up(origin) {
            return None;
        }

        match self.departure(episode, origin) {
            Some(Cause::NodeRenamed) if !is_about_origin => {}
            Some(cause) => return Some(cause),
            None => {}
        }
        // A new installation must have had the time to raise the alert again.
        let elapsed = view.now() - absence.since;
        let successor = view
            .member_named(&alert.node)
            .filter(|node| is_about_origin && is_live(node));
        let is_replaced = match successor {
            Some(node) => {
                self.links.is_current(view, node)
                    && self
                        .has_had_time(episode, elapsed.min(self.rules.time_live(view.now(), node)))
            }
            None => {
                !is_about_origin
                    && view.policy.replaced.contains(&origin)
                    && self.has_had_time(episode, elapsed)
            }
        };
        is_replaced.then_some(Cause::NodeReinstalled)
    }

    fn judge_member(&self, episode: &Episode, absence: Absence) -> Option<Verdict> {
        let view = self.view;
        let now = view.moment.wall;
        if let Some(cause) = episode
            .subject
            .and_then(|subject| self.departure(episode, subject.node))
        {
            return Some((now, Some(cause)));
        }

        let mut rules = self
            .rules
            .named(&episode.alert.name)
            .filter(|r| r.rule().scope() == Scope::Members);
        let has_reading = view.now() - absence.since >= TABLE_LAG
            && self.has_rule(episode)
            && rules.all(|rule| rule.has_run() && rule.error().is_none());
        if !has_reading || self.table_alerts.contains(episode.alert.id.as_str()) {
            return None;
        }
        let Some(subject) = episode.subject else {
            return self.sees_cluster().then_some((now, None));
        };

        // A node that has missed a member's stop lists it as down, which is no news.
        let node = view.member_named(&episode.alert.node)?;
        let incarnation = node.record.incarnation.0;
        let is_news = match node.state {
            MemberState::Alive => node.in_state >= TABLE_LAG,
            MemberState::Left => incarnation >= subject.incarnation,
            MemberState::Suspect => false,
            MemberState::Down | MemberState::Stale => {
                subject.incarnation != 0 && incarnation > subject.incarnation
            }
        };
        is_news.then(|| (now - node.in_state.min(view.uptime), None))
    }

    fn judge_target(&self, episode: &Episode, absence: Absence) -> Option<Verdict> {
        let view = self.view;
        let origin = episode.id.origin;
        let successors = self.successors(episode);
        if !successors.is_empty() {
            return self.judge_successors(episode, absence, &successors);
        }

        let elapsed = view.now() - absence.alone_since;
        let is_polled = pollers(view, episode).next().is_some();
        let cause = match view.is_up(origin) {
            true if is_polled => {
                // A rule that still has the alert is waiting for its data, and will end it itself.
                let rules = self.rules.named(&episode.alert.name);
                let is_kept =
                    (rules.flat_map(ActiveRule::alerts)).any(|one| one.id == episode.alert.id);
                (origin == view.me() && !is_kept).then_some(Cause::MissingData)?
            }
            true => Cause::MissingData,
            false => self
                .departure(episode, origin)
                .filter(|cause| *cause != Cause::NodeRenamed)?,
        };
        self.has_had_time(episode, elapsed)
            .then_some((view.moment.wall, Some(cause)))
    }

    fn judge_cluster(&self, episode: &Episode, absence: Absence) -> Option<Verdict> {
        let mut rules = self.rules.named(&episode.alert.name);
        if rules.any(|rule| rule.error().is_some()) {
            return None;
        }
        self.judge_successors(episode, absence, &self.successors(episode))
    }

    /// Returns the nodes that may now evaluate the alert in place of its origin.
    fn successors(&self, episode: &Episode) -> Vec<&NodeEntry> {
        match episode.kind {
            Kind::Target => pollers(self.view, episode)
                .filter(|node| node.record.id != episode.id.origin)
                .collect(),
            Kind::Cluster => Vec::from_iter(self.rules.owner().and_then(|id| self.view.node(id))),
            Kind::Member | Kind::Posted | Kind::Own => Vec::new(),
        }
    }

    /// An alert has recovered if it is not even pending on the nodes that took over.
    fn judge_successors(
        &self,
        episode: &Episode,
        absence: Absence,
        successors: &[&NodeEntry],
    ) -> Option<Verdict> {
        let view = self.view;
        let elapsed = view.now() - absence.alone_since;
        let are_current = successors
            .iter()
            .all(|node| self.links.is_current(view, node));
        let is_absent = successors
            .iter()
            .all(|node| self.is_pending_on(node, episode) == Some(false));
        let has_ended_there = successors
            .iter()
            .any(|node| Some(node.record.id) == absence.pending_on);
        // A new poller reads the past of its windows from the other nodes. While it says that it
        // cannot, it does not know whether the alert holds.
        let has_past =
            episode.kind == Kind::Target && !successors.iter().any(|node| lacks_results(node));
        if episode.kind == Kind::Target && !has_past && elapsed < RESULTS_WAIT {
            return None;
        }
        let wait = match has_past {
            true => Duration::ZERO,
            false => self.longest(episode, evaluation_time),
        };
        let has_reading = has_ended_there || elapsed > HANDOVER + wait;
        let has_recovered = (is_absent && has_reading && elapsed >= TABLE_LAG)
            || self.has_had_time(episode, elapsed);
        (are_current && has_recovered).then_some((view.moment.wall, None))
    }

    fn is_pending_on(&self, node: &NodeEntry, episode: &Episode) -> Option<bool> {
        let alert = &episode.alert;
        if node.record.id != self.view.me() {
            return self.links.is_pending_on(self.view.now(), node, &alert.id);
        }
        Some(self.own_pending.contains(alert.id.as_str()))
    }

    /// Returns the recovery that another node has read, unless some node still has the alert.
    fn recovery(&self, episode: &Episode) -> Option<Verdict> {
        if self
            .others(episode)
            .any(|other| other.is_open() && self.is_observed(other))
        {
            return None;
        }
        let same = self
            .others(episode)
            .filter(|other| episode.is_same_event(other) && other.witnesses.is_empty());
        let ends = same.filter_map(|other| other.end.as_ref());
        let recoveries = ends.filter(|end| end.reason.is_none() && end.time > episode.fired);
        recoveries.map(|end| (end.time, None)).next()
    }

    /// Like [`View::departure`], except for a name that this node may have from an older record.
    fn departure(&self, episode: &Episode, member: NodeId) -> Option<Cause> {
        let seen = episode.subject.filter(|subject| subject.node == member);
        let is_newer = |node: &NodeEntry| {
            seen.is_some_and(|seen| node.record.incarnation.0 > seen.incarnation)
        };
        let cause = self.view.departure(member, &episode.alert.node)?;
        (cause != Cause::NodeRenamed || self.view.node(member).is_some_and(is_newer))
            .then_some(cause)
    }

    /// Returns whether this node's view can stand for the whole cluster's.
    fn sees_cluster(&self) -> bool {
        let view = self.view;
        let is_minority = view
            .minority_since
            .is_some_and(|since| view.now() - since < MINORITY_WAIT);
        !is_minority && !view.moment.table.nodes.iter().any(|node| node.awaited)
    }

    /// Returns whether a node that took over `elapsed` ago would have raised the alert.
    fn has_had_time(&self, episode: &Episode, elapsed: Duration) -> bool {
        let delay =
            |rule: &ActiveRule| evaluation_time(rule).saturating_add(rule.rule().rule().hold.get());
        elapsed.saturating_sub(HANDOVER) > self.longest(episode, delay)
    }

    /// Returns the longest `time` of the rules that raise the alert.
    fn longest(&self, episode: &Episode, time: impl Fn(&ActiveRule) -> Duration) -> Duration {
        self.rules
            .named(&episode.alert.name)
            .map(time)
            .max()
            .unwrap_or_default()
    }
}

/// Returns an end at the present time. The episode is owed to the receivers for whose group wait it
/// was `audible`, as Alertmanager sends no alert that ends within that wait.
pub(super) fn end_of(
    view: &View<'_>,
    episode: &Episode,
    reason: Option<String>,
    audible: Option<Duration>,
) -> End {
    let receivers = view.router.destinations().iter().filter(|(_, to)| {
        let route = view.route(to, &episode.alert);
        route.is_some_and(|route| audible >= Some(route.group_wait))
    });
    End {
        time: view.moment.wall.max(episode.alert.since),
        reason,
        owed: receivers.map(|(name, _)| name.clone()).collect(),
    }
}

/// Returns how long a node that has just got a rule's data needs for a full result.
fn evaluation_time(active: &ActiveRule) -> Duration {
    match active.rule().scope() {
        Scope::Cluster => active.interval(),
        Scope::Local | Scope::Members => active.rule().window(),
    }
}

fn lacks_results(node: &NodeEntry) -> bool {
    Summary::of(node).is_none_or(|summary| summary.lacks_results)
}

fn has_pending(node: &NodeEntry) -> bool {
    Summary::of(node).is_some_and(|summary| summary.pending)
}

/// Returns the nodes that are up, and poll the target of an episode.
pub(super) fn pollers<'a>(
    view: &View<'a>,
    episode: &Episode,
) -> impl Iterator<Item = &'a NodeEntry> {
    view.moment
        .members()
        .filter(|node| is_live(node) && is_polled_by(node, episode))
}

/// Returns whether a node may poll the target that an episode is about. False positives are possible.
pub(super) fn is_polled_by(node: &NodeEntry, episode: &Episode) -> bool {
    match episode.alert.node.is_empty() {
        true => Polled::may_poll(node, [&NO_INSTANCE.into()]),
        false => Polled::may_poll(node, [&episode.alert.node]),
    }
}
