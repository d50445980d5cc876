//! Opens, updates and ends this node's episodes as the alerts of its rules change.
//!
//! A node in a minority cannot tell whether other nodes have failed or it is cut off itself. An episode that a
//! partition could explain is therefore *provisional*, until this node has found the others again and sees the alert
//! still firing. Meanwhile its senders [ask the history](super::review).
//!
//! # Invariants
//!
//! - Missing data is not a recovery. If another node can observe the alert, its episode stays open.
//! - All nodes see the same cluster table, so only senders and keepers open episodes about members.

use super::closing::end_of;
use super::posted::Posted;
use crate::log::Log;
use crate::log::episode::{EndReason, Episode, Kind, Sighting, UNREACHABLE};
use crate::protocol::output::{Note, Output};
use crate::replication::sync::Links;
use crate::view::View;
use peermon_alert_rules::cluster::clock::{TOLERANCE, distance};
use peermon_alert_rules::cluster::snapshot::SAME_CAUSE;
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::scheduling::active::MissedEpisode;
use peermon_alert_rules::scheduling::rules::Rules;
use peermon_alert_rules::support::fairness::Excess;
use peermon_alert_rules::support::hash::stable_hash;
use peermon_alert_rules::tracking::describe::{CLOSED_BECAUSE, Cause, HELD_BECAUSE, Transition};
use peermon_alert_rules::tracking::tracker::Firing;
use peermon_api::{Alert, AlertSeverity, AlertState};
use peermon_model::{Instant, NodeId, Timestamp};
use peermon_promql::Missing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for this node's cluster table and rule results to catch up after a partition ends.
const SETTLE: Duration = Duration::from_secs(20);
/// The time that a poll may take, which is Prometheus's default timeout.
const POLL_DURATION: Duration = Duration::from_secs(10);
/// The assumed interval of a target that is not in the cluster settings, which is Prometheus's default.
const ASSUMED_POLL_INTERVAL: Duration = Duration::from_mins(1);

/// The longest interval at which the current values of firing alerts are written to the log for the senders. It equals
/// Prometheus's default delay for resending alerts to Alertmanager.
const RESEND_DELAY: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(crate) struct Opener {
    /// This node's open episodes, by alert ID.
    open: BTreeMap<String, Open>,
    /// The alerts whose episodes another node has ended, and when.
    ended_elsewhere: BTreeMap<String, Instant>,
    /// The [`UNREACHABLE`] alert of each node whose episodes cannot be fetched.
    unreachable: BTreeMap<NodeId, Arc<Alert>>,
    /// The alerts that did not fit in the log at the last step.
    refused: Excess,
    /// Counts the changes to this node's episodes. The gossiped digest is derived from this count, so each change makes
    /// senders and keepers fetch from this node.
    changes: u32,
    pass: u64,
    /// When the current values of the firing alerts were last written to their episodes. All are written in the same
    /// step, so that the digest in this node's gossiped record changes once, and not once for each alert.
    resent: Instant,
}

/// What this node remembers about one of its open episodes.
#[derive(Debug)]
struct Open {
    id: EpisodeId,
    /// The rule's alert from which the episode was last written.
    source: Option<Arc<Alert>>,
    /// Whether this node was in a minority when `source` was written. The alert's value may then come from incomplete
    /// data, so [`Open::revise`] writes a new value without the usual delay once the partition ends.
    is_from_minority: bool,
    opened: Instant,
    muting: Option<String>,
    /// Since when the alert has been unmuted, or `None` while it is muted.
    unmuted_since: Option<Instant>,
    /// The longest completed period for which the alert was unmuted. It excludes the running period that began at
    /// `unmuted_since`.
    unmuted_before: Duration,
    /// For a provisional episode: since when this node has been out of the minority and has seen the alert firing.
    confirming_since: Option<Instant>,
    /// The value of [`Opener::pass`], which counts the calls of [`Opener::follow_rules`], when the alert was last seen
    /// firing.
    pass: u64,
}

/// A firing alert for which an episode may need to be opened or updated. `rule` and `is_posted` say where the alert
/// comes from, which decides the episode's [`Kind`].
struct Candidate<'a> {
    firing: Firing<'a>,
    rule: Option<&'a CompiledRule>,
    is_posted: bool,
}

impl Opener {
    /// Returns a number that changes with this node's episodes.
    pub(crate) fn changes(&self) -> u32 {
        self.changes
    }

    pub(crate) fn note_change(&mut self) {
        self.changes = self.changes.wrapping_add(1);
    }

    pub(crate) fn refused(&self) -> &Excess {
        &self.refused
    }

    pub(crate) fn unreachable(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.unreachable.values()
    }

    /// Ends the episodes of the alerts in `changes`, which were resolved or closed. If an alert disappeared only
    /// because its member is missing from this node's cluster table, its episode stays open and is marked as
    /// unobserved. Returns the IDs of those alerts. `stated_ends` has, by alert ID, the end times that clients gave for
    /// posted alerts. The same happens to an episode that `may_be_hidden`, given whether its series is missing.
    pub(crate) fn end(
        &mut self,
        view: &View<'_>,
        changes: impl Iterator<Item = Transition>,
        stated_ends: &BTreeMap<String, Timestamp>,
        may_be_hidden: impl Fn(&Episode, bool) -> bool,
        log: &mut Log,
    ) -> BTreeSet<String> {
        let mut released = BTreeSet::new();
        for Transition { alert, cause } in changes {
            debug_assert!(
                !alert.state.is_firing(),
                "only a resolved alert ends its episode: {alert:?}"
            );
            let Some(open) = self
                .open
                .remove(&alert.id)
                .or_else(|| self.adopt(view, &alert, log))
            else {
                continue;
            };
            // If there is no `cause`, use the `CLOSED_BECAUSE` annotation, which the client of a posted alert can set.
            let reason = cause.map(EndReason::Known).or_else(|| {
                alert
                    .annotations
                    .get(CLOSED_BECAUSE)
                    .cloned()
                    .map(EndReason::from)
            });
            let is_statement = cause.is_some_and(|cause| cause != Cause::MissingData);
            tracing::debug!(episode = ?open.id, labels = ?alert.labels, ?cause, "the alert of an episode has ended");
            let unmuted = open.unmuted(view.now());
            self.update(view, log, open.id, |episode| {
                let is_hidden =
                    has_lost_sight(view, episode) || may_be_hidden(episode, cause.is_some());
                if !is_statement && is_hidden {
                    episode.is_observed = false;
                    released.insert(alert.id.clone());
                } else if episode.is_open() {
                    let last = Arc::make_mut(&mut episode.alert);
                    last.annotations.remove(HELD_BECAUSE);
                    if reason.is_none() && episode.kind != Kind::Posted {
                        last.annotations.clone_from(&alert.annotations);
                        last.message.clone_from(&alert.message);
                    }
                    let mut end = end_of(view, episode, reason, unmuted);
                    end.stated = stated_ends.get(&alert.id).copied();
                    episode.end = Some(end);
                }
            });
        }
        released
    }

    /// Records an alert that fired and ended while no node could evaluate its rule, as an episode with those past
    /// times.
    pub(crate) fn add_missed(&mut self, view: &View<'_>, missed: &MissedEpisode, log: &mut Log) {
        let firing = Firing {
            alert: &missed.alert,
            member: None,
            active_for: Some(view.snapshot.wall.since(missed.alert.since)),
            is_observed: true,
            can_move: true,
        };
        let candidate = Candidate {
            firing,
            rule: Some(&missed.rule),
            is_posted: false,
        };
        let Some(open) = self.begin(view, &candidate, true, log) else {
            return;
        };
        let unmuted = open.unmuted_since.map(|_| missed.ended.since(missed.fired));
        self.update(view, log, open.id, |episode| {
            episode.fired = missed.fired;
            let mut end = end_of(view, episode, None, unmuted);
            end.time = missed.ended;
            episode.end = Some(end);
        });
    }

    /// Raises an [`UNREACHABLE`] alert for each running node whose episodes cannot be fetched, and resolves the alert
    /// when that is no longer so. Returns the alerts that this call raised or resolved.
    pub(crate) fn follow_links(&mut self, view: &View<'_>, links: &Links) -> Vec<Arc<Alert>> {
        let mut previous = std::mem::take(&mut self.unreachable);
        let mut changes = Vec::new();
        for (node, duration) in links.unreachable(view) {
            let alert = previous.remove(&node.record.id).unwrap_or_else(|| {
                let alert = Arc::new(unreachable_alert(view, node.record.name.as_str(), duration));
                changes.push(Arc::clone(&alert));
                alert
            });
            self.unreachable.insert(node.record.id, alert);
        }
        for mut alert in previous.into_values() {
            Arc::make_mut(&mut alert).state = AlertState::Resolved;
            changes.push(alert);
        }
        changes
    }

    /// Opens and updates the episodes of the alerts that fire. Episodes about members are opened only if this node is a
    /// sender or keeper (`stores_alert_log`). Every node raises those alerts from the same cluster table, so episodes
    /// from the other nodes would be duplicates.
    pub(crate) fn follow_rules(
        &mut self,
        view: &View<'_>,
        rules: &Rules,
        posted: &Posted,
        stores_alert_log: bool,
        log: &mut Log,
    ) {
        self.pass += 1;
        let reminders = view
            .router
            .routes()
            .iter()
            .map(|route| route.repeat_interval / 2);
        if view.now() - self.resent >= reminders.fold(RESEND_DELAY, Duration::min) {
            self.resent = view.now();
        }
        self.refused = Excess::default();
        for active in rules.iter() {
            let rule = active.rule();
            for firing in active.tracker().firing(view.snapshot.wall) {
                let may_open = stores_alert_log || rule.scope() != Scope::Members;
                self.follow(
                    view,
                    &Candidate {
                        firing,
                        rule: Some(rule),
                        is_posted: false,
                    },
                    may_open,
                    log,
                );
            }
        }
        for (node, alert) in self.unreachable.clone() {
            let firing = Firing {
                alert: &alert,
                member: Some(node),
                active_for: Some(view.snapshot.wall.since(alert.since)),
                is_observed: true,
                can_move: false,
            };
            let candidate = Candidate {
                firing,
                rule: None,
                is_posted: false,
            };
            self.follow(view, &candidate, stores_alert_log, log);
        }
        for alert in posted.firing() {
            let firing = Firing {
                alert,
                member: None,
                active_for: Some(view.snapshot.wall.since(alert.since)),
                is_observed: true,
                can_move: false,
            };
            let candidate = Candidate {
                firing,
                rule: None,
                is_posted: true,
            };
            self.follow(view, &candidate, true, log);
        }
    }

    /// Applies changes of silences, and marks the episodes that no local rule tracks as unobserved. Runs about once a
    /// second.
    pub(crate) fn review(&mut self, view: &View<'_>, log: &mut Log, outputs: &mut Vec<Output>) {
        let now = view.now();
        self.ended_elsewhere
            .retain(|_, time| now - *time < 2 * SETTLE);
        self.open.retain(|_, open| open.pass == self.pass);
        for open in self.open.values_mut() {
            if let Some(episode) = log.episode(&open.id) {
                open.follow_muting(view, episode, outputs);
            }
        }

        let abandoned = log.episodes_from(view.me()).filter(|episode| {
            let followed = self.open.get(&episode.alert.id);
            episode.is_open()
                && episode.is_observed
                && followed.is_none_or(|open| open.id != episode.id)
        });
        for id in Vec::from_iter(abandoned.map(|episode| episode.id)) {
            tracing::debug!(episode = ?id, "no rule of this node has an open episode, which becomes an orphan");
            self.update(view, log, id, |episode| {
                episode.is_observed = false;
                if episode.kind == Kind::Target {
                    outputs.push(Output::Note(Arc::clone(&episode.alert), Note::Unobserved));
                }
            });
        }
        if cfg!(debug_assertions) {
            self.assert_episodes_match_alerts(view, log);
        }
    }

    /// Checks that this node claims to observe at most one episode of each alert, and only for alerts that fire.
    fn assert_episodes_match_alerts(&self, view: &View<'_>, log: &Log) {
        let own = log.episodes_from(view.me());
        for episode in own.filter(|episode| episode.is_open() && episode.is_observed) {
            let followed = self.open.get(&episode.alert.id).map(|open| open.id);
            assert_eq!(followed, Some(episode.id), "no rule observes {episode:?}");
        }
    }

    /// Makes this node's open episodes about members certain.
    pub(crate) fn confirm_member_episodes(&mut self, view: &View<'_>, log: &mut Log) {
        let open = log
            .episodes_from(view.me())
            .filter(|episode| episode.is_open() && episode.kind == Kind::Member);
        for id in Vec::from_iter(open.map(|episode| episode.id)) {
            self.update(view, log, id, |episode| episode.unreachable_peers.clear());
        }
    }

    /// Ends all open episodes of this node. Called if this node has been revoked.
    pub(crate) fn close_all(&mut self, view: &View<'_>, log: &mut Log) {
        self.open.clear();
        let open = log
            .episodes_from(view.me())
            .filter(|episode| episode.is_open());
        for id in Vec::from_iter(open.map(|episode| episode.id)) {
            self.update(view, log, id, |episode| {
                let reason = Some(EndReason::Known(Cause::NodeRevoked));
                episode.end = Some(end_of(view, episode, reason, None));
            });
        }
    }

    fn follow(
        &mut self,
        view: &View<'_>,
        candidate: &Candidate<'_>,
        may_open: bool,
        log: &mut Log,
    ) {
        let alert = candidate.firing.alert;
        if !self.open.contains_key(&alert.id) {
            let Some(open) = self
                .adopt(view, alert, log)
                .or_else(|| self.begin(view, candidate, may_open, log))
            else {
                return;
            };
            self.open.insert(alert.id.clone(), open);
        }

        let open = self.open.get_mut(&alert.id).expect("it was just found");
        open.pass = self.pass;
        let Some(episode) = log.episode(&open.id).filter(|episode| episode.is_open()) else {
            // The alert still fires here, but another node has ended its episode, perhaps with newer data. Note when,
            // so that `begin` waits for `SETTLE` before it opens a new episode.
            self.open.remove(&alert.id);
            self.ended_elsewhere.insert(alert.id.clone(), view.now());
            return;
        };
        if let Some(revised) = open.revise(view, candidate, episode, self.resent == view.now()) {
            self.update(view, log, revised.id, |episode| *episode = revised);
        }
    }

    /// Resumes tracking this node's open episode of `alert`, if the log has one. Such an episode is left from before a
    /// restart, or from before the alert's target moved to another poller and back.
    fn adopt(&self, view: &View<'_>, alert: &Alert, log: &Log) -> Option<Open> {
        let mut episodes = log.episodes_of(&alert.id).map(|held| &held.value);
        let episode =
            episodes.find(|episode| episode.id.origin == view.me() && episode.is_open())?;
        let mut open = Open::new(view, episode);
        open.muting = view.muting(episode);
        if open.muting.is_none() {
            open.unmuted_before = Duration::MAX;
        }
        Some(open)
    }

    fn begin(
        &mut self,
        view: &View<'_>,
        candidate: &Candidate<'_>,
        may_open: bool,
        log: &mut Log,
    ) -> Option<Open> {
        let Firing {
            alert,
            member,
            active_for,
            ..
        } = candidate.firing;
        let since_end = self
            .ended_elsewhere
            .get(&alert.id)
            .map(|time| view.now() - *time);
        let active_for =
            active_for.filter(|_| may_open && since_end.is_none_or(|time| time >= SETTLE))?;
        let active_for = active_for.min(since_end.unwrap_or(active_for));
        let start = view.snapshot.wall - active_for;
        let mut alert = candidate.outgoing(view);
        if distance(start, alert.since) >= TOLERANCE {
            Arc::make_mut(&mut alert).since = start;
        }

        let mut episode = Episode {
            id: log.next_id(),
            version: 1,
            alert,
            rule: String::new(),
            kind: Kind::Own,
            member: None,

            fired: view.snapshot.wall,
            is_observed: true,
            unreachable_peers: Vec::new(),
            end: None,
            settled: [].into(),
            via: Vec::new(),
        };
        candidate.describe(view, &mut episode);
        if candidate.could_fire_from_partition(view, &episode) {
            episode.unreachable_peers = view.unreachable_peers(member);
        }
        tracing::debug!(episode = ?episode.id, labels = ?episode.alert.labels, kind = ?episode.kind, is_provisional = episode.is_provisional(), "opening an episode");
        let mut open = Open::new(view, &episode);
        open.source = Some(Arc::clone(candidate.firing.alert));
        if !log.open(view.now(), episode) {
            self.refused.add(candidate.firing.alert);
            return None;
        }
        self.note_change();
        Some(open)
    }

    fn update(
        &mut self,
        view: &View<'_>,
        log: &mut Log,
        id: EpisodeId,
        change: impl FnOnce(&mut Episode),
    ) {
        let Some(old) = log.episode(&id) else {
            return;
        };
        let mut episode = old.clone();
        change(&mut episode);
        debug_assert_eq!(id.origin, view.me(), "only its origin revises an episode");
        if episode != *old {
            episode.version += 1;
            log.update_episode(view.now(), &id, |stored| *stored = episode);
            self.note_change();
        }
    }
}

impl Open {
    fn new(view: &View<'_>, episode: &Episode) -> Open {
        Open {
            id: episode.id,

            source: None,
            is_from_minority: view.is_minority(),
            opened: view.now(),
            muting: None,
            unmuted_since: view.muting(episode).is_none().then(|| view.now()),
            unmuted_before: Duration::ZERO,
            confirming_since: None,
            pass: 0,
        }
    }

    /// Returns the longest period for which the alert was unmuted, or `None` if it has always been muted.
    fn unmuted(&self, now: Instant) -> Option<Duration> {
        let before = Some(self.unmuted_before).filter(|time| !time.is_zero());
        before.max(self.unmuted_since.map(|since| now - since))
    }

    fn follow_muting(&mut self, view: &View<'_>, episode: &Episode, outputs: &mut Vec<Output>) {
        let muting = view.muting(episode);
        if muting == self.muting && muting.is_none() == self.unmuted_since.is_some() {
            return;
        }
        self.unmuted_before = self.unmuted(view.now()).unwrap_or_default();
        self.unmuted_since = muting.is_none().then(|| view.now());
        if muting != self.muting {
            let note = muting.clone().map_or(Note::Unmuted, Note::Muted);
            outputs.push(Output::Note(Arc::clone(&episode.alert), note));
        }
        self.muting = muting;
    }

    /// Returns a copy of `episode` updated from `candidate`, the current state of its alert, or `None` if no update is
    /// needed. `resends` says that the periodic write of alert values is due, so that a new value alone causes an
    /// update.
    fn revise(
        &mut self,
        view: &View<'_>,
        candidate: &Candidate<'_>,
        episode: &Episode,
        resends: bool,
    ) -> Option<Episode> {
        let Firing {
            alert, is_observed, ..
        } = candidate.firing;
        let is_provisional = match episode.is_provisional() {
            true => !self.is_confirmed(view, candidate, episode),
            false => self.has_minority_followed(view, candidate, episode),
        };
        let resends = resends || (self.is_from_minority && !view.is_minority());
        let is_new = self.source.as_ref().is_none_or(|source| {
            !Arc::ptr_eq(source, alert) && (resends || !differs_only_in_value(source, alert))
        });
        // No other node can take over a `Kind::Own` alert, so marking its episode as unobserved would be useless.
        let is_observed = is_observed || episode.kind == Kind::Own;
        // Check whether the episode's `kind` or `member` is out of date. The kind switches between `Own` and `Target`
        // if the alert becomes or stops being movable. The member gets a new ID if its machine is reinstalled.
        let may_differ = match episode.kind {
            Kind::Own => candidate.firing.can_move,
            Kind::Target => !candidate.firing.can_move,
            Kind::Member => episode.member.map(|s| s.node) != candidate.firing.member,
            Kind::Cluster | Kind::Posted => false,
        };
        if !is_new
            && !may_differ
            && is_observed == episode.is_observed
            && is_provisional == episode.is_provisional()
        {
            return None;
        }

        let mut revised = Episode {
            alert: candidate.outgoing(view),
            is_observed,
            ..episode.clone()
        };
        if is_provisional != episode.is_provisional() {
            tracing::debug!(episode = ?episode.id, is_provisional, "an episode has become provisional or certain");
            revised.unreachable_peers = view.unreachable_peers(candidate.firing.member);
        }
        if alert.since != episode.alert.since {
            Arc::make_mut(&mut revised.alert).since = episode.alert.since;
        }
        if may_differ {
            candidate.describe(view, &mut revised);
        }
        self.source = Some(Arc::clone(alert));
        self.is_from_minority = view.is_minority();
        Some(revised)
    }

    /// Returns whether the alert of a provisional `episode` is real: this node is no longer in a minority, and the alert
    /// has kept firing for long enough that a false alarm would have cleared.
    fn is_confirmed(
        &mut self,
        view: &View<'_>,
        candidate: &Candidate<'_>,
        episode: &Episode,
    ) -> bool {
        if view.is_minority() || candidate.firing.active_for.is_none() {
            self.confirming_since = None;
            return false;
        }
        let wait = match episode.kind {
            Kind::Target | Kind::Own => candidate.time_to_next_result(view),
            _ => SETTLE,
        };
        view.now() - *self.confirming_since.get_or_insert(view.now()) >= wait
    }

    /// Returns whether this node found itself in a minority just after it opened `episode`. A rule can notice a partition
    /// sooner than gossip does.
    fn has_minority_followed(
        &self,
        view: &View<'_>,
        candidate: &Candidate<'_>,
        episode: &Episode,
    ) -> bool {
        let is_recent = |since| since - self.opened < SAME_CAUSE && since >= self.opened;
        // A starting node is in a minority until it finds its peers, which cannot have caused an episode from before the
        // start.
        view.minority_since.is_some_and(is_recent)
            && view.snapshot.wall.since(episode.fired) < (2 * SAME_CAUSE).min(view.uptime)
            && candidate.could_fire_from_partition(view, episode)
    }
}

impl Candidate<'_> {
    /// Returns the alert as receivers see it. A posted alert is unchanged, because its client has already added
    /// external labels.
    fn outgoing(&self, view: &View<'_>) -> Arc<Alert> {
        match self.is_posted {
            true => Arc::clone(self.firing.alert),
            false => view.outgoing(self.firing.alert),
        }
    }

    /// Sets the episode's `rule`, `kind` and `member`, which tell other nodes who can evaluate the alert.
    fn describe(&self, view: &View<'_>, episode: &mut Episode) {
        let can_move = self.firing.can_move;
        episode.rule = self
            .rule
            .filter(|_| can_move)
            .map(|rule| rule.name().into())
            .unwrap_or_default();
        episode.kind = match self.rule.map_or(Scope::Members, CompiledRule::scope) {
            _ if self.is_posted => Kind::Posted,
            Scope::Members => Kind::Member,
            Scope::Cluster => Kind::Cluster,
            Scope::Local if can_move => Kind::Target,
            Scope::Local => Kind::Own,
        };
        let member = self.firing.member.and_then(|id| view.node(id));
        episode.member = member.map(Sighting::of);
    }

    /// Returns the longest time until the alert's target has been polled again and its rule has seen the result. Only
    /// then can a false alarm clear. A rule without an explicit `interval` is evaluated as soon as a poll ends.
    fn time_to_next_result(&self, view: &View<'_>) -> Duration {
        let targets = view.targets.of(&self.firing.alert.node);
        let polls = targets.iter().map(|target| target.interval).max();
        let evaluations = self.rule.filter(|rule| rule.rule().interval.is_some());
        polls.unwrap_or(ASSUMED_POLL_INTERVAL)
            + POLL_DURATION
            + evaluations.map_or(Duration::ZERO, CompiledRule::interval)
    }

    /// Returns whether the alert would also fire if this node were merely cut off.
    fn could_fire_from_partition(&self, view: &View<'_>, episode: &Episode) -> bool {
        match episode.kind {
            Kind::Member => self.rule.is_some_and(CompiledRule::reads_reachability),
            Kind::Cluster => self.rule.is_some_and(|rule| {
                rule.reads_reachability() || rule.when().query.can_follow_from(Missing::Series)
            }),
            Kind::Target | Kind::Own => {
                episode.alert.node != view.snapshot.name
                    && self.rule.is_some_and(CompiledRule::reads_reachability)
            }
            Kind::Posted => false,
        }
    }
}

/// Returns whether an alert has left this node's results only because its member is missing from the table.
fn has_lost_sight(view: &View<'_>, episode: &Episode) -> bool {
    episode.kind == Kind::Member
        && episode.member.is_some()
        && view.member_named(&episode.alert.node).is_none()
}

/// Returns whether two versions of an alert have the same state, suppression, labels and annotation names. Any other
/// difference, such as a new value, is not urgent, and can wait up to [`RESEND_DELAY`] to be written to the log.
fn differs_only_in_value(old: &Alert, new: &Alert) -> bool {
    old.state == new.state
        && old.suppressed == new.suppressed
        && old.labels == new.labels
        && old.annotations.keys().eq(new.annotations.keys())
}

fn unreachable_alert(view: &View<'_>, node: &str, duration: Duration) -> Alert {
    let labels = [
        ("alertname", UNREACHABLE),
        ("instance", node),
        ("node", node),
        ("severity", "critical"),
    ];
    Alert {
        id: format!("{:016x}", stable_hash([UNREACHABLE, node])),
        name: UNREACHABLE.into(),
        node: node.into(),
        state: AlertState::Firing,
        severity: AlertSeverity::Critical,
        labels: labels
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .into(),
        since: view.snapshot.wall - duration,
        message: format!("{node} has alerts, but does not accept peer connections"),
        advice: "Run `peermon alert list` on it, and allow TCP on the gossip port.".into(),
        ..Alert::default()
    }
}

#[cfg(test)]
mod tests;
