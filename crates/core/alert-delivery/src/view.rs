//! What a node knows at one step, for the decisions about episodes.

use crate::log::Log;
use crate::log::episode::{Episode, Kind, Sighting};
use crate::routing::{Destination, ResolvedRoute, Router};
use crate::settings::inhibitions::Inhibitions;
use crate::settings::policy::Policy;
use crate::settings::silence::{Silence, TargetHost};
use peermon_alert_rules::cluster::clock::SilenceTime;
use peermon_alert_rules::cluster::members::is_lost;
use peermon_alert_rules::cluster::snapshot::{NodeSnapshot, is_live};
use peermon_alert_rules::tracking::describe::Cause;
use peermon_api::Alert;
use peermon_model::{Instant, NodeEntry, NodeId, PolledTarget, PolledTargets};
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of unreachable peers that a provisional episode lists.
const UNREACHABLE_PEERS_MAX: usize = 5;

/// The cluster state and settings that all stages of delivery read during one step.
pub struct View<'a> {
    /// This node's name, clocks and cluster table.
    pub snapshot: NodeSnapshot<'a>,
    /// Whether another node has confirmed this node's wall-clock time.
    pub is_time_confirmed: bool,
    /// The wall-clock time that decides which silences are active. If it includes an alternative time from a second
    /// clock, a silence that is active at either time applies.
    pub silence_time: SilenceTime,
    /// The time since the alerter started.
    pub uptime: Duration,
    /// The cluster settings for alerting.
    pub policy: &'a Policy,
    /// The routes compiled from `policy`.
    pub router: &'a Router,
    /// The polled targets, with the member that each target measures.
    pub targets: &'a PolledTargets,
    /// The nodes that an administrator has revoked.
    pub revoked: &'a BTreeSet<NodeId>,
    /// Since when this node has been in a minority, with at least as many members unreachable as up.
    pub minority_since: Option<Instant>,
    /// Whether this node's sources suspect that it has lost its network.
    pub is_cut_off: bool,

    /// A cache of the members by name, filled on first use.
    pub by_name: OnceCell<BTreeMap<&'a str, &'a NodeEntry>>,
    /// A cache of the routes that each alert matches.
    pub routed: RefCell<Routed>,
}

/// A cache of each alert's matching routes, keyed by pointer. The stored `Arc` keeps the address from being reused.
pub(crate) type Routed = BTreeMap<*const Alert, (Arc<Alert>, Vec<usize>)>;

impl<'a> View<'a> {
    pub(crate) fn now(&self) -> Instant {
        self.snapshot.now
    }

    /// Returns this node's ID.
    pub fn me(&self) -> NodeId {
        self.snapshot.table.me
    }

    /// Returns a node's entry in the cluster table.
    pub fn node(&self, id: NodeId) -> Option<&'a NodeEntry> {
        self.snapshot.table.node(&id)
    }

    pub(crate) fn member_named(&self, name: &str) -> Option<&'a NodeEntry> {
        let by_name = self.by_name.get_or_init(|| self.snapshot.members_by_name());
        by_name.get(name).copied()
    }

    /// Returns whether at least as many members are unreachable as up.
    pub(crate) fn is_minority(&self) -> bool {
        self.minority_since.is_some()
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        id == self.me() || self.node(id).is_some_and(is_live)
    }

    /// Returns whether the cluster table lists the episode's origin and, for a `Kind::Member` episode, the member that
    /// the alert is about. If either is missing, this node cannot tell whether a silence on that node applies, or
    /// whether the episode is left over from a node that went away long ago.
    pub(crate) fn is_listed(&self, episode: &Episode) -> bool {
        let is_listed = |id: NodeId| id == self.me() || self.node(id).is_some();
        let member = episode.member.filter(|_| episode.kind == Kind::Member);
        is_listed(episode.id.origin) && member.is_none_or(|sighting| is_listed(sighting.node))
    }

    /// Returns whether an episode has the labels of an older version of its rule. Once its alert has moved to another
    /// node, its origin no longer revises it, and only that node's episode says what is muted or sent where.
    pub(crate) fn is_superseded(&self, log: &Log, episode: &Episode) -> bool {
        let is_observed = |one: &Episode| one.is_observed && self.is_up(one.id.origin);
        let mut others = log.episodes_of(&episode.alert.id).map(|item| &item.value);
        !is_observed(episode)
            && others.any(|other| {
                let (old, new) = (&episode.alert, &other.alert);
                other.is_open()
                    && is_observed(other)
                    && !other.is_provisional()
                    && (old.severity, &old.labels) != (new.severity, &new.labels)
            })
    }

    /// Returns a rule's alert as silences and receivers see it, with external labels and relabelled.
    pub(crate) fn outgoing(&self, alert: &Arc<Alert>) -> Arc<Alert> {
        let site = &self.policy.site_labels;
        if site.is_empty() {
            return Arc::clone(alert);
        }
        let mut outgoing = Alert::clone(alert);
        if let Err(dropped) = site.relabel_alert(&mut outgoing.labels) {
            let number = dropped.index + 1;
            outgoing.suppressed =
                Some(format!("dropped by rule {number} of alert_relabel_configs"));
        }
        let names = alert.labels.keys().chain(outgoing.labels.keys());
        let changed = names.filter(|name| alert.labels.get(*name) != outgoing.labels.get(*name));
        let before = |name: &String| {
            (
                name.clone(),
                alert.labels.get(name).cloned().unwrap_or_default(),
            )
        };
        outgoing.relabelled = changed.map(before).collect();
        Arc::new(outgoing)
    }

    /// Returns the route by which an alert reaches a destination.
    pub(crate) fn route(&self, to: &Destination, alert: &Arc<Alert>) -> Option<&'a ResolvedRoute> {
        let mut routed = self.routed.borrow_mut();
        let (_, routes) = routed.entry(Arc::as_ptr(alert)).or_insert_with(|| {
            let routes = self.router.matches(&alert.labels, alert.severity);
            (Arc::clone(alert), routes)
        });
        let index = routes.iter().find(|index| to.has(**index))?;
        Some(&self.router.routes()[*index])
    }

    /// Returns the route whose grouping and intervals apply to messages about `alert` for the destination `to`. If the
    /// alert is no longer routed there, returns a route with default settings, so that it can still be resolved.
    pub(crate) fn timing(&self, to: &Destination, alert: &Arc<Alert>) -> &'a ResolvedRoute {
        self.route(to, alert).unwrap_or(ResolvedRoute::former())
    }

    /// Returns an index of the firing alerts that can inhibit other alerts. An alert that only its origin can evaluate
    /// is excluded while the origin is not up: no node can resolve it, and it could inhibit the alert that reports the
    /// origin as down.
    pub(crate) fn inhibitions(&self, log: &Log) -> Inhibitions {
        let rules = &self.policy.routing.inhibit_rules;
        let sources = log
            .episodes()
            .take_while(|_| !rules.is_empty())
            .filter(|episode| {
                episode.is_open()
                    && episode.alert.suppressed.is_none()
                    && (episode.kind != Kind::Own || self.is_up(episode.id.origin))
                    && !episode.is_hearsay()
                    && !self.revoked.contains(&episode.id.origin)
                    && self.may_inhibit(episode)
                    && !self.is_superseded(log, episode)
            });
        Inhibitions::new(self.policy, sources.map(|episode| &*episode.alert))
    }

    /// Returns whether the episode's alert matches the source of an inhibition rule.
    pub(crate) fn may_inhibit(&self, episode: &Episode) -> bool {
        let mut rules = self.policy.routing.inhibit_rules.iter();
        rules.any(|rule| rule.source_matchers.matches(&episode.alert.labels))
    }

    /// Returns why the episode is muted, if its alert is marked as `suppressed` or a silence covers it. Inhibitions and
    /// time intervals are not checked here.
    pub(crate) fn muting(&self, episode: &Episode) -> Option<String> {
        episode
            .alert
            .suppressed
            .clone()
            .or_else(|| self.silence_of(episode).map(Silence::reason))
    }

    pub(crate) fn silence_of(&self, episode: &Episode) -> Option<&'a Silence> {
        let origin = (episode.kind != Kind::Member).then_some(episode.id.origin);
        self.silence(
            &episode.alert,
            origin,
            episode.member.map(|sighting| sighting.node),
        )
    }

    /// Returns the silence that covers an alert. `origin` is the node that raised the alert, or `None` for an alert
    /// from the cluster table. `member` is the member that the alert is about, and is used only if no member has the
    /// name `alert.node`.
    pub fn silence(
        &self,
        alert: &Alert,
        origin: Option<NodeId>,
        member: Option<NodeId>,
    ) -> Option<&'a Silence> {
        if self.policy.silences.is_empty() {
            return None;
        }
        let named = self.member_named(&alert.node).map(|node| node.record.id);
        let member = named.or(member);
        let (table, time) = (self.snapshot.table, self.silence_time);
        let mut silences = self.policy.silences.values();
        let host = self.target_host(alert);
        silences.find(|s| s.covers(alert, origin, member, host, table, time))
    }

    /// Returns the member on which the alert's target runs, such as `n1` for `n1:9100`. Returns `None` if there is no
    /// such member, or if the alert fits targets on different machines equally well.
    fn target_host(&self, alert: &Alert) -> Option<TargetHost<'a>> {
        let targets = self.targets.of(&alert.node);
        if targets.is_empty() {
            // The target may be from a node's local configuration or from another Prometheus. Match it by host name.
            let (name, port) = alert.node.rsplit_once(':')?;
            let member = port.parse::<u16>().ok().and(self.member_named(name))?;
            return Some(TargetHost {
                member,
                may_poll: false,
            });
        }

        // Several targets can have the alert's `instance`, because different jobs can use one name for different
        // machines. Choose those whose labels differ least from the alert's. An exact match cannot be required, because
        // a rule can drop or replace labels.
        let differences = |target: &PolledTarget| {
            let labels = target.labels.iter();
            labels
                .filter(|(name, value)| alert.labels.get(*name).is_some_and(|own| own != value))
                .count()
        };
        let fewest = targets.iter().map(differences).min()?;
        let closest = || {
            targets
                .iter()
                .filter(|target| differences(target) == fewest)
        };
        let id = closest().next()?.member?;
        let host = TargetHost {
            member: self.node(id)?,
            may_poll: closest().all(|target| target.pollers.contains(&id)),
        };
        closest()
            .all(|target| target.member == Some(id))
            .then_some(host)
    }

    /// Returns why `member` is no longer listed as `name`, if it was renamed, revoked, forgotten or reinstalled.
    pub fn departure(&self, member: NodeId, name: &str) -> Option<Cause> {
        match self.node(member) {
            Some(node) => (node.record.name.as_str() != name).then_some(Cause::NodeRenamed),
            None if self.revoked.contains(&member) => Some(Cause::NodeRevoked),
            None if self.policy.removed.contains(&member) => Some(Cause::NodeForgotten),
            // A reinstallation counts as a departure only if no member has `name` now. If the new installation has kept
            // the name, it continues the alerts about that name.
            None => (self.policy.replaced.contains(&member) && self.member_named(name).is_none())
                .then_some(Cause::NodeReinstalled),
        }
    }

    /// Returns the unreachable peers that make an episode provisional, or none if this node is not in a minority.
    /// `member`, which the alert is about, comes first if it is lost, followed by the most recently lost members.
    pub(crate) fn unreachable_peers(&self, member: Option<NodeId>) -> Vec<Sighting> {
        if !self.is_minority() {
            return Vec::new();
        }
        let nodes = self.snapshot.table.nodes.iter();
        let mut lost: Vec<_> = nodes.filter(|node| is_lost(node)).collect();
        lost.sort_by_key(|node| (Some(node.record.id) != member, node.in_state));
        lost.into_iter()
            .take(UNREACHABLE_PEERS_MAX)
            .map(Sighting::of)
            .collect()
    }
}
