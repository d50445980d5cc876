//! What a node knows at one step, for the decisions about episodes.

use crate::clock::SilenceTime;
use crate::config::Policy;
use crate::describe::Cause;
use crate::episode::{Episode, Kind, Sighting};
use crate::members::is_lost;
use crate::moment::{Moment, is_live};
use peermon_api::Alert;
use peermon_model::{Instant, NodeEntry, NodeId, Timestamp};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The lost members that an episode names. One that returns is enough.
const WITNESSES_MAX: usize = 5;

pub(crate) struct View<'a> {
    /// Its wall-clock time is the one on which the nodes agree.
    pub(crate) moment: Moment<'a>,
    /// The time on this node's own clock.
    pub(crate) local_time: Timestamp,
    pub(crate) is_time_confirmed: bool,
    pub(crate) silence_time: SilenceTime,
    pub(crate) uptime: Duration,
    pub(crate) policy: &'a Policy,
    pub(crate) revoked: &'a BTreeSet<NodeId>,
    /// Since when this node has seen no more members up than it has lost.
    pub(crate) minority_since: Option<Instant>,
    pub(crate) by_name: OnceCell<BTreeMap<&'a str, &'a NodeEntry>>,
}

impl<'a> View<'a> {
    pub(crate) fn now(&self) -> Instant {
        self.moment.now
    }

    pub(crate) fn me(&self) -> NodeId {
        self.moment.table.me
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&'a NodeEntry> {
        self.moment.table.node(&id)
    }

    pub(crate) fn member_named(&self, name: &str) -> Option<&'a NodeEntry> {
        let by_name = self.by_name.get_or_init(|| self.moment.members_by_name());
        by_name.get(name).copied()
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        id == self.me() || self.node(id).is_some_and(is_live)
    }

    /// Returns whether the table has the episode's origin, and the member that it is about. Without
    /// them, it is unknown whether a silence applies, or whether the episode is from long ago.
    pub(crate) fn is_listed(&self, episode: &Episode) -> bool {
        let is_listed = |id: NodeId| id == self.me() || self.node(id).is_some();
        let subject = episode.subject.filter(|_| episode.kind == Kind::Member);
        is_listed(episode.id.origin) && subject.is_none_or(|subject| is_listed(subject.node))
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
        Arc::new(outgoing)
    }

    /// Returns why an episode causes no message.
    pub(crate) fn muting(&self, episode: &Episode) -> Option<String> {
        (episode.alert.suppressed.clone()).or_else(|| self.silence_of(episode))
    }

    pub(crate) fn silence_of(&self, episode: &Episode) -> Option<String> {
        let origin = Some(episode.id.origin).filter(|_| episode.kind != Kind::Member);
        self.silence(
            &episode.alert,
            origin,
            episode.subject.map(|subject| subject.node),
        )
    }

    /// Describes the silence that covers an alert. `origin` raised it, unless it is from the table.
    pub(crate) fn silence(
        &self,
        alert: &Alert,
        origin: Option<NodeId>,
        subject: Option<NodeId>,
    ) -> Option<String> {
        if self.policy.silences.is_empty() {
            return None;
        }
        let named = self.member_named(&alert.node).map(|node| node.record.id);
        let subject = named.or(subject);
        let (table, time) = (self.moment.table, self.silence_time);
        let mut silences = self.policy.silences.values();
        let silence = silences.find(|s| s.covers(alert, origin, subject, table, time))?;
        Some(format!("silenced by {}", silence.id))
    }

    /// Returns the statement by which the member with this ID is no longer listed as `name`.
    pub(crate) fn departure(&self, member: NodeId, name: &str) -> Option<Cause> {
        match self.node(member) {
            Some(node) => (node.record.name.as_str() != name).then_some(Cause::NodeRenamed),
            None if self.revoked.contains(&member) => Some(Cause::NodeRevoked),
            None if self.policy.removed.contains(&member) => Some(Cause::NodeForgotten),
            // The new installation continues the alerts that have its name.
            None => (self.policy.replaced.contains(&member) && self.member_named(name).is_none())
                .then_some(Cause::NodeReinstalled),
        }
    }

    /// Returns the members whose return would show that this node was cut off, if it is in a
    /// minority. `subject` comes first, and then those that were lost last.
    pub(crate) fn witnesses(&self, subject: Option<NodeId>) -> Vec<Sighting> {
        if self.minority_since.is_none() {
            return Vec::new();
        }
        let nodes = self.moment.table.nodes.iter();
        let mut lost: Vec<_> = nodes.filter(|node| is_lost(node)).collect();
        lost.sort_by_key(|node| (Some(node.record.id) != subject, node.in_state));
        lost.into_iter()
            .take(WITNESSES_MAX)
            .map(Sighting::of)
            .collect()
    }
}
