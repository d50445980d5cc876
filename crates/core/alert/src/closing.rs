//! Decides whether an alert that was sent, and is no longer current, has ended, and why.

use crate::active::ActiveRule;
use crate::config::Policy;
use crate::describe::Cause;
use crate::log::Sourced;
use crate::moment::{Moment, is_live};
use crate::reports::{self, Reports};
use crate::rule::Scope;
use crate::rules::Rules;
use peermon_api::Alert;
use peermon_model::Principal;
use peermon_model::{Instant, NodeEntry, NodeId};
use peermon_targets::Summary as Polled;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for another node to take over a polled target and evaluate the rules for it.
const HANDOVER: Duration = Duration::from_secs(30);
/// Time after a start by which the table has all members that the node remembers.
const TABLE_COMPLETE: Duration = Duration::from_secs(90);
/// How long no notifier must have listed a node before its alerts are closed.
const UNLISTED_GRACE: Duration = Duration::from_mins(10);
/// How long another notifier's listing of a node counts against this node's table.
const DISPUTE: Duration = Duration::from_secs(10);

/// One member for each name.
pub(crate) type ByName<'a> = BTreeMap<&'a str, &'a NodeEntry>;

/// What a notifier knows at one step.
pub(crate) struct Evidence<'a> {
    pub(crate) moment: &'a Moment<'a>,
    pub(crate) by_name: &'a ByName<'a>,
    pub(crate) is_isolated: bool,
    pub(crate) policy: &'a Policy,
    pub(crate) revoked: &'a BTreeSet<NodeId>,
    pub(crate) rules: &'a Rules,
    pub(crate) reports: &'a Reports,
    pub(crate) unlisted: &'a Unlisted,
    /// The producers whose alerts did not all fit in this node's own report.
    pub(crate) omitted: &'a BTreeSet<Option<Principal>>,
}

impl Evidence<'_> {
    /// Returns whether the alert would be known if it still existed.
    pub(crate) fn is_observable(&self, Sourced { origin, alert, .. }: &Sourced) -> bool {
        let moment = self.moment;
        match origin {
            Some(id) if *id == moment.table.me => true,
            Some(id) => match moment.table.node(id) {
                Some(node) => {
                    self.reports.get(moment.now, node).is_some()
                        || (!self.is_isolated
                            && has_moved(self.rules, self.reports, moment, node, alert))
                }
                None => self.policy.removed.contains(id) || self.revoked.contains(id),
            },
            None if self.is_isolated || self.rules.is_warming_up(&alert.name) => false,
            None => alert.node.is_empty() || self.by_name.contains_key(alert.node.as_str()),
        }
    }

    /// Returns whether another notifier lists the alert's node, and would raise the alert again.
    /// Tables can disagree about a dead node, such as on its last name.
    pub(crate) fn is_disputed(&self, sent: &Sourced) -> bool {
        sent.origin.is_none() && self.unlisted.is_disputed(self.moment.now, &sent.alert)
    }

    /// Returns why a sent alert that is no longer current cannot have recovered, if that is so.
    pub(crate) fn cause(&self, sent: &Sourced) -> Option<Cause> {
        let alert = &sent.alert;
        if self.is_disputed(sent) {
            return None;
        }
        if is_listed(self.moment, self.by_name, sent) && !has_rule(self.policy, self.rules, alert) {
            return Some(Cause::RuleRemoved);
        }
        if let Some(member) = sent.origin.or(sent.subject) {
            let departure = departure(self.moment, self.policy, self.revoked, member, &alert.node);
            match departure {
                // The alert of a source may instead be about a target that the member polls.
                Some(Cause::NodeRenamed) if alert.producer.is_some() => {}
                Some(cause) => return Some(cause),
                None if self.is_replaced(member, sent) => return Some(Cause::NodeReinstalled),
                None => {}
            }
        }
        if self.is_observable(sent) {
            return self.may_be_omitted(sent).then_some(Cause::ReportFull);
        }
        let is_gone = self.unlisted.duration(self.moment.now, alert) >= UNLISTED_GRACE;
        (is_gone && !self.is_isolated).then_some(Cause::NodeUnlisted)
    }

    /// Returns whether another member has taken the name of the one that the alert is about, and
    /// has had time to raise the alert again.
    fn is_replaced(&self, member: NodeId, Sourced { alert, .. }: &Sourced) -> bool {
        let now = self.moment.now;
        let is_gone = match self.moment.table.node(&member) {
            Some(node) => !is_live(node) && node.record.name.as_str() == alert.node,
            // A new installation never learns of the old one, which other notifiers still list.
            None => self.unlisted.duration_here(now, alert) >= TABLE_COMPLETE,
        };
        let successor = self.by_name.get(alert.node.as_str());
        is_gone
            && successor.is_some_and(|node| {
                self.reports.get(now, node).is_some() || node.record.id == self.moment.table.me
            })
            && successor.is_some_and(|node| {
                has_had_time_to_fire(self.rules, self.rules.time_live(now, node), alert)
            })
    }

    fn may_be_omitted(&self, Sourced { origin, alert, .. }: &Sourced) -> bool {
        match origin {
            Some(id) if *id == self.moment.table.me => self.omitted.contains(&alert.producer),
            Some(id) => self.reports.has_omitted(*id, &alert.producer),
            None => false,
        }
    }
}

/// The sent alerts whose nodes this node's table lacks, by ID.
#[derive(Debug, Default)]
pub(crate) struct Unlisted(BTreeMap<String, Absence>);

#[derive(Clone, Copy, Debug)]
struct Absence {
    /// Since when this node has not listed the node.
    since_here: Instant,
    /// Since when no notifier has listed the node.
    since: Instant,
    /// Whether another notifier listed it then.
    was_listed_elsewhere: bool,
}

impl Unlisted {
    pub(crate) fn update<'a>(
        &mut self,
        moment: &Moment<'_>,
        by_name: &ByName<'_>,
        sent: impl Iterator<Item = &'a Sourced>,
    ) {
        let unlisted = sent.filter(|sent| !is_listed(moment, by_name, sent));
        let times = unlisted.map(|Sourced { alert, .. }| {
            let absence = self.0.get(&alert.id).copied().unwrap_or(Absence {
                since_here: moment.now,
                since: moment.now,
                was_listed_elsewhere: false,
            });
            (alert.id.clone(), absence)
        });
        self.0 = times.collect();
    }

    /// Takes the IDs of the alerts whose nodes another notifier lists.
    pub(crate) fn handle_listed(&mut self, now: Instant, ids: &BTreeSet<String>) {
        for (_, absence) in self.0.iter_mut().filter(|(id, _)| ids.contains(*id)) {
            absence.since = now;
            absence.was_listed_elsewhere = true;
        }
    }

    fn is_disputed(&self, now: Instant, alert: &Alert) -> bool {
        let absence = self.0.get(&alert.id);
        absence.is_some_and(|absence| absence.was_listed_elsewhere && now - absence.since < DISPUTE)
    }

    fn duration_here(&self, now: Instant, alert: &Alert) -> Duration {
        (self.0.get(&alert.id)).map_or(Duration::ZERO, |absence| now - absence.since_here)
    }

    fn duration(&self, now: Instant, alert: &Alert) -> Duration {
        (self.0.get(&alert.id)).map_or(Duration::ZERO, |absence| now - absence.since)
    }
}

/// Returns whether the table has the node that evaluates the alert, or else the one it is about.
pub(crate) fn is_listed(moment: &Moment<'_>, by_name: &ByName<'_>, sent: &Sourced) -> bool {
    match sent.origin {
        Some(id) => moment.table.node(&id).is_some(),
        None => sent.alert.node.is_empty() || by_name.contains_key(sent.alert.node.as_str()),
    }
}

/// Returns why the member with this ID is no longer listed as `name`, if that is known.
pub(crate) fn departure(
    moment: &Moment<'_>,
    policy: &Policy,
    revoked: &BTreeSet<NodeId>,
    member: NodeId,
    name: &str,
) -> Option<Cause> {
    match moment.table.node(&member) {
        Some(node) => (node.record.name.as_str() != name).then_some(Cause::NodeRenamed),
        None if revoked.contains(&member) => Some(Cause::NodeRevoked),
        None => (policy.removed.contains(&member)).then_some(Cause::NodeForgotten),
    }
}

/// Returns whether a rule can still raise the alert, even one that this node cannot compile.
pub(crate) fn has_rule(policy: &Policy, rules: &Rules, alert: &Alert) -> bool {
    let mut enabled = policy.rules.iter().filter(|(_, rule)| rule.enabled);
    alert.name == reports::UNREACHABLE
        || rules.named(&alert.name).next().is_some()
        || enabled.any(|(name, rule)| *rule.alert_name.as_ref().unwrap_or(name) == alert.name)
}

/// Returns whether a failed node raised the alert for a target that it polled or a rule that it
/// owned, and its successor has had time to raise the alert again.
fn has_moved(
    rules: &Rules,
    reports: &Reports,
    moment: &Moment<'_>,
    origin: &NodeEntry,
    alert: &Alert,
) -> bool {
    if is_live(origin) {
        return false;
    }
    let mut named = rules.named(&alert.name);
    if let Some(active) = named.find(|active| active.rule().scope() == Scope::Cluster) {
        let delay = active
            .rule()
            .rule()
            .hold
            .get()
            .saturating_add(active.interval());
        let owner = rules.owner().and_then(|id| moment.table.node(&id));
        let is_known = |owner: &NodeEntry| {
            owner.record.id == moment.table.me || reports.get(moment.now, owner).is_some()
        };
        return origin.in_state.saturating_sub(HANDOVER) > delay && owner.is_some_and(is_known);
    }
    if origin.record.name.as_str() == alert.node {
        return false;
    }
    has_had_time_to_fire(rules, origin.in_state, alert)
        && moment.members().any(|node| {
            Polled::may_poll(node, [&alert.node]) && reports.get(moment.now, node).is_some()
        })
}

/// Returns whether a node that took over the alert's subject `elapsed` ago would have raised it.
fn has_had_time_to_fire(rules: &Rules, elapsed: Duration, alert: &Alert) -> bool {
    let named = rules.named(&alert.name).map(ActiveRule::rule);
    let delay = (named.map(|rule| rule.rule().hold.get().saturating_add(rule.window()))).max();
    elapsed.saturating_sub(HANDOVER) > delay.unwrap_or_default()
}
