//! Ends the episodes that their origins can no longer end, for example because the origin is down.
//!
//! Ending such an episode needs another node's evaluation, or an explicit change: a node was removed, renamed or
//! reinstalled, or a rule was removed. If a node is only missing from the cluster table, its episodes stay open for a
//! week.

use super::orphans::Orphans;
use super::posted::POSTED_LIFETIME;
use crate::log::episode::{End, EndReason, Episode, Kind, UNREACHABLE};
use crate::log::{Log, RETENTION};
use crate::protocol::output::Output;
use crate::replication::sync::Links;
use crate::view::View;
use peermon_alert_rules::cluster::snapshot::{FULL_TABLE_WAIT, is_live};
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::scheduling::active::ActiveRule;
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_alert_rules::tracking::describe::Cause;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for a node that has lost its state to collect its own metrics, and to evaluate them.
const FIRST_READING: Duration = Duration::from_secs(30);
/// The time allowed for gossip to bring this node's cluster table up to date with those of other nodes.
const TABLE_LAG: Duration = Duration::from_secs(3);
/// The time allowed for a new rule to reach this node. An unobserved episode whose rule this node does not know stays
/// open for this long, in case the rule is new and not removed.
const SETTINGS_LAG: Duration = Duration::from_secs(45);
/// How long a node must have been in a minority before it may end an unobserved episode about the members as a whole,
/// such as a count of them. Until then, it assumes that its view of the cluster is incomplete.
const MINORITY_WAIT: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
pub(crate) struct Closer {
    unobserved: BTreeMap<EpisodeId, Absence>,
    /// The names of the alerts whose rules this node has seen being removed.
    removed_rules: BTreeSet<String>,
    pub(crate) orphans: Orphans,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    /// Since when the origin has not been evaluating the alert.
    since: Instant,

    /// Since when the cluster table has lacked the origin, or the member that the alert is about.
    unlisted_since: Option<Instant>,
}

/// The state from which a node decides whether an unobserved episode has ended.
pub(crate) struct Evidence<'a, 'v> {
    pub(crate) view: &'a View<'v>,
    pub(crate) log: &'a Log,
    pub(crate) rules: &'a Rules,
    pub(crate) links: &'a Links,
    /// The IDs of the pending and firing alerts that this node derives from its cluster table.
    pub(crate) table_alerts: &'a BTreeSet<&'a str>,
    /// Whether this node is a sender or keeper.
    pub(crate) stores_alert_log: bool,
    /// The IDs of the alerts that fire on this node, whose rules will end them.
    pub(crate) own_firing: &'a BTreeSet<&'a str>,
}

/// When an episode ended, and the cause. The cause is `None` for a normal recovery.
type Verdict = (Timestamp, Option<Cause>);

impl Closer {
    /// Records the alert names that no enabled rule raises after a change of the settings. Their unobserved episodes
    /// can be closed without waiting for [`SETTINGS_LAG`].
    pub(crate) fn handle_removed_rules(&mut self, names: BTreeSet<String>) {
        self.removed_rules = names;
    }

    /// Returns the unobserved episodes that can be closed now, each with its end, and adds the due queries for orphans
    /// to `outputs`. `follows_others` says whether this node keeps fetching other nodes' episodes. If not, its copies
    /// may be outdated, so it judges only its own episodes.
    pub(crate) fn judge(
        &mut self,
        evidence: &Evidence<'_, '_>,
        follows_others: bool,
        outputs: &mut Vec<Output>,
    ) -> Vec<(EpisodeId, End)> {
        let view = evidence.view;
        let now = view.now();
        let previous = std::mem::take(&mut self.unobserved);
        let mut ends = Vec::new();
        let mut orphans = Vec::new();
        for episode in evidence.log.episodes().filter(|episode| episode.is_open()) {
            if evidence.is_observed(episode) || !(follows_others || episode.id.origin == view.me())
            {
                continue;
            }
            let old = previous.get(&episode.id);
            let absence = Absence {
                since: old.map_or(now, |old| old.since),
                unlisted_since: (!view.is_listed(episode))
                    .then(|| old.and_then(|old| old.unlisted_since).unwrap_or(now)),
            };
            self.unobserved.insert(episode.id, absence);

            if let Some((time, cause)) = self.verdict(evidence, episode, absence) {
                let reason = cause.map(EndReason::Known);
                let unmuted = view
                    .muting(episode)
                    .is_none()
                    .then(|| time.since(episode.fired));
                let end = end_of(view, episode, reason, unmuted);
                ends.push((
                    episode.id,
                    End {
                        time: time.max(episode.fired),
                        stated: evidence.stated_end(episode),
                        ..end
                    },
                ));
            } else if evidence.is_orphan(episode) {
                orphans.extend(evidence.rule_of(episode).map(|rule| (episode, rule)));
            }
        }
        self.orphans.follow(
            &evidence.rules.round(&view.snapshot, view.uptime),
            &orphans,
            outputs,
        );
        ends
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
        // If another node can evaluate the rule, revoking the origin does not end the episode. It becomes an orphan,
        // and `Orphans` runs the rule as a query to find out whether the alert still fires.
        let can_continue = matches!(episode.kind, Kind::Target | Kind::Cluster)
            && evidence.rule_of(episode).is_some();
        if view.revoked.contains(&episode.id.origin) && !can_continue {
            return Some((view.snapshot.wall, Some(Cause::NodeRevoked)));
        } else if is_rule_removed {
            return Some((view.snapshot.wall, Some(Cause::RuleRemoved)));
        } else if absence
            .unlisted_since
            .is_some_and(|since| now - since >= RETENTION)
        {
            return Some((view.snapshot.wall, Some(Cause::NodeUnlisted)));
        }

        match episode.kind {
            Kind::Own => {
                let cause = evidence.judge_own(episode, absence);
                // Even a `Kind::Own` alert can have episodes from several origins, if each is configured to poll the
                // same target. Accept a recovery that another origin recorded, unless this is a peer's episode about
                // that peer itself.
                let is_about_origin = episode
                    .member
                    .is_some_and(|sighting| sighting.node == episode.id.origin);
                let recovery = evidence
                    .recovery(episode)
                    .filter(|_| episode.id.origin == view.me() || !is_about_origin);
                recovery.or(cause.map(|cause| (view.snapshot.wall, Some(cause))))
            }
            Kind::Posted => evidence.recovery(episode).or_else(|| {
                let has_expired = now - absence.since >= POSTED_LIFETIME;
                has_expired.then_some((view.snapshot.wall, Some(Cause::MissingData)))
            }),
            Kind::Member => evidence.judge_member(episode, absence),
            Kind::Target | Kind::Cluster if evidence.rule_of(episode).is_none() => {
                (now - absence.since >= SETTINGS_LAG)
                    .then_some((view.snapshot.wall, Some(Cause::RuleChanged)))
            }
            Kind::Target | Kind::Cluster => evidence
                .recovery(episode)
                .or_else(|| evidence.announced_end(episode))
                .or_else(|| {
                    self.orphans
                        .end(&episode.id)
                        .filter(|_| evidence.is_orphan(episode))
                }),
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

    fn is_observed_elsewhere(&self, episode: &Episode) -> bool {
        self.others(episode)
            .any(|other| other.is_open() && self.is_observed(other))
    }

    /// Returns whether the unobserved `episode` is an orphan that this node, as a sender or keeper, must check: no node
    /// is known to evaluate its alert, but its rule can be run as a query.
    fn is_orphan(&self, episode: &Episode) -> bool {
        matches!(episode.kind, Kind::Target | Kind::Cluster)
            && self.stores_alert_log
            && self.view.uptime >= FULL_TABLE_WAIT
            && !self.is_observed_elsewhere(episode)
            && !self.own_firing.contains(episode.alert.id.as_str())
    }

    fn rule_of(&self, episode: &Episode) -> Option<&Arc<CompiledRule>> {
        let mut rules = self.rules.iter().map(ActiveRule::rule);
        rules.find(|rule| {
            rule.name() == episode.rule && rule.scope() != Scope::Members && !rule.is_recording()
        })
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
            .member
            .is_some_and(|sighting| sighting.node == origin);
        if origin == view.me() {
            // This node's own episode is unobserved, so no local rule tracks its alert, for example because the state
            // file was lost. Close it if this node was renamed, or once the rule has had time to raise the alert and
            // has not.
            let is_renamed = is_about_origin && alert.node != view.snapshot.name;
            let has_waited = self.has_had_time(episode, Some(origin), view.now() - absence.since);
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
        // The origin is not up. If its machine was reinstalled, close the episode only after the new installation has
        // had time to raise the same alert. A problem that persists is then not reported as resolved in between.
        let elapsed = view.now() - absence.since;
        let successor = view
            .member_named(&alert.node)
            .filter(|node| is_about_origin && is_live(node));
        let is_replaced = match successor {
            Some(node) => {
                self.links.is_current(view, node)
                    && self.has_had_time(
                        episode,
                        Some(node.record.id),
                        elapsed.min(self.rules.time_live(view.now(), node)),
                    )
            }
            None => {
                !is_about_origin
                    && view.policy.replaced.contains(&origin)
                    && self.has_had_time(episode, None, elapsed)
            }
        };
        is_replaced.then_some(Cause::NodeReinstalled)
    }

    fn judge_member(&self, episode: &Episode, absence: Absence) -> Option<Verdict> {
        let view = self.view;
        let now = view.snapshot.wall;
        if let Some(cause) = episode
            .member
            .and_then(|sighting| self.departure(episode, sighting.node))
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
        let Some(sighting) = episode.member else {
            return self.sees_cluster().then_some((now, None));
        };

        // The alert does not fire in this node's table, but that is a recovery only if this node's state of the member
        // is newer than what the origin saw (`sighting`). For example, if the origin saw a clean shutdown that this
        // node missed, this node lists the member as down instead of stopped, although nothing has changed.
        let node = view.member_named(&episode.alert.node)?;
        let incarnation = node.record.incarnation.0;
        let is_news = match node.state {
            MemberState::Alive => node.in_state >= TABLE_LAG,
            MemberState::Left => incarnation >= sighting.incarnation,
            MemberState::Suspect => false,
            MemberState::Down | MemberState::Stale | MemberState::Off => {
                sighting.incarnation != 0 && incarnation > sighting.incarnation
            }
        };
        is_news.then(|| (now - node.in_state.min(view.uptime), None))
    }

    /// Returns the end that another evaluator recorded for the same event, unless a node still sees the alert fire.
    fn recovery(&self, episode: &Episode) -> Option<Verdict> {
        if self.is_observed_elsewhere(episode) {
            return None;
        }
        let same = self
            .others(episode)
            .filter(|other| episode.is_ended_by(other));
        let ends = same.filter_map(|other| other.end.as_ref());
        ends.filter(|end| end.time > episode.fired)
            .find_map(|end| match end.reason {
                None => Some((end.time, None)),
                Some(EndReason::Known(cause @ (Cause::MissingData | Cause::MissingNode))) => {
                    Some((end.time, Some(cause)))
                }
                Some(_) => None,
            })
    }

    /// Returns the `endsAt` that a client gave another node for the same event.
    fn stated_end(&self, episode: &Episode) -> Option<Timestamp> {
        let same = self
            .others(episode)
            .filter(|other| episode.is_ended_by(other));
        same.filter_map(|other| other.end.as_ref()?.stated).max()
    }

    /// Returns an end for an orphan if an entry shows that a receiver was told that the alert ended after `episode`
    /// fired. This finds a recovery that another origin recorded, even if that origin's episode has already left the
    /// log.
    fn announced_end(&self, episode: &Episode) -> Option<Verdict> {
        let receivers = self.view.router.destinations().keys();
        let entries = receivers.filter_map(|receiver| self.log.entry(receiver, &episode.alert.id));
        let resolved = entries
            .map(|held| &held.value)
            .filter(|entry| entry.firing.is_none());
        let end = resolved
            .filter_map(|entry| entry.end_after(episode.fired))
            .min()?;
        self.is_orphan(episode).then_some((end, None))
    }

    /// Like [`View::departure`], but reports a rename only if the member has a higher incarnation in this node's table
    /// than in the episode. Otherwise the episode may have the new name, and this node's table the old one.
    fn departure(&self, episode: &Episode, member: NodeId) -> Option<Cause> {
        let seen = episode.member.filter(|sighting| sighting.node == member);
        let is_newer = |node: &NodeEntry| {
            seen.is_some_and(|seen| node.record.incarnation.0 > seen.incarnation)
        };
        let cause = self.view.departure(member, &episode.alert.node)?;
        (cause != Cause::NodeRenamed || self.view.node(member).is_some_and(is_newer))
            .then_some(cause)
    }

    /// Returns whether this node sees enough members to close an alert about the whole cluster.
    fn sees_cluster(&self) -> bool {
        let view = self.view;
        let is_minority = view
            .minority_since
            .is_some_and(|since| view.now() - since < MINORITY_WAIT);
        !is_minority && !view.snapshot.table.nodes.iter().any(|node| node.awaited)
    }

    fn may_be_pending(&self, node: NodeId, id: &str) -> bool {
        if node == self.view.me() {
            return self
                .rules
                .iter()
                .flat_map(ActiveRule::alerts)
                .any(|alert| alert.id == id);
        }
        self.links
            .pending_of(node)
            .is_none_or(|alerts| alerts.iter().any(|alert| alert.id == id))
    }

    /// Returns whether `elapsed` is long enough for `node`, starting without saved state, to raise the episode's alert
    /// if the condition still holds. That takes [`FIRST_READING`] plus the rule's window, plus the rule's `for` time if
    /// the alert may be pending on `node`.
    fn has_had_time(&self, episode: &Episode, node: Option<NodeId>, elapsed: Duration) -> bool {
        let may_be_pending = node.is_none_or(|node| self.may_be_pending(node, &episode.alert.id));
        let rules = self.rules.named(&episode.alert.name).map(ActiveRule::rule);
        let delay = rules
            .map(|rule| {
                rule.window()
                    .saturating_add(rule.rule().for_duration.get() * u32::from(may_be_pending))
            })
            .max();
        elapsed.saturating_sub(FIRST_READING) > delay.unwrap_or_default()
    }
}

/// Returns an [`End`] at the current time. `unmuted` is the longest time for which the alert fired unmuted.
///
/// The episode is owed to each receiver whose `group_wait` is at most `unmuted`. As in Alertmanager, an alert that
/// fired for 10 s is not sent on a route that waits 30 s.
pub(crate) fn end_of(
    view: &View<'_>,
    episode: &Episode,
    reason: Option<EndReason>,
    unmuted: Option<Duration>,
) -> End {
    let receivers = view.router.destinations().iter().filter(|(_, to)| {
        let route = view.route(to, &episode.alert);
        route.is_some_and(|route| unmuted >= Some(route.group_wait))
    });
    End {
        time: view.snapshot.wall.max(episode.alert.since),
        stated: None,
        reason,
        owed: receivers.map(|(name, _)| name.clone()).collect(),
    }
}

#[cfg(test)]
mod tests;
