//! Whether a node could have raised an alert without lying about anything but the samples that it reads.
//!
//! Any node's alert is sent. Only a *credible* one can inhibit, replace or end that of another node.
//! The origin chooses every field of an episode, so the answer comes from this node's settings and table.

use super::roles::Roles;
use super::view::View;
use crate::episode::{Episode, Kind};
use crate::rule::{CompiledRule, Scope};
use crate::rules::Rules;
use peermon_api::Alert;
use peermon_model::names::{INSTANCE, JOB, NODE_JOB};
use peermon_model::{LabelSet, Labels, NodeId, PolledTargets, Selector};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The label with the name of the node that an alert is about.
const NODE: &str = "node";

/// The duties and roles from which credibility follows.
#[derive(Debug, Default)]
pub(crate) struct Credibility {
    /// The nodes that have been found to be administrator nodes.
    pub(crate) administrators: BTreeSet<NodeId>,
    pub(crate) targets: Arc<PolledTargets>,
    senders: BTreeSet<NodeId>,
    evaluators: Vec<NodeId>,
    rules: Vec<Arc<CompiledRule>>,
}

impl Credibility {
    /// Takes the present rules and duties.
    pub(crate) fn follow(&mut self, rules: &Rules, roles: &Roles) {
        self.senders = roles.senders_or_keepers();
        self.evaluators.clone_from(&rules.evaluators);
        self.rules = rules
            .iter()
            .map(|active| Arc::clone(active.rule()))
            .collect();
    }
}

impl View<'_> {
    /// Returns whether an episode may affect those of other nodes.
    pub(super) fn is_credible(&self, episode: &Episode) -> bool {
        let known = self.credibility;
        let origin = episode.id.origin;
        let is_named = self
            .policy
            .named_senders
            .iter()
            .any(|nodes| nodes.contains(origin));
        if episode.is_hearsay() || self.revoked.contains(&origin) {
            return false;
        } else if is_named || known.administrators.contains(&origin) {
            return true;
        }

        let alert = &episode.alert;
        let labels = alert.rule_labels();
        let mut rules = known
            .rules
            .iter()
            .filter(|rule| self.can_raise(rule, alert, &labels));
        match episode.kind {
            Kind::Posted => false,
            Kind::Member => origin == self.me() || known.senders.contains(&origin),
            Kind::Cluster => {
                known.evaluators.contains(&origin)
                    && rules.any(|rule| rule.scope() == Scope::Cluster)
            }
            Kind::Own | Kind::Target => {
                let targets = self.targets_of(origin, &alert.node, &labels);
                rules
                    .filter(|rule| rule.scope() == Scope::Local)
                    .any(|rule| {
                        targets
                            .iter()
                            .any(|target| self.is_about(rule, target, &labels))
                    })
            }
        }
    }

    /// Returns whether an alert has the labels that `rule` fixes. `labels` are from before relabelling.
    fn can_raise(&self, rule: &CompiledRule, alert: &Alert, labels: &Labels) -> bool {
        let has = |name: &str, value: &str| labels.get(name).map_or("", String::as_str) == value;
        if rule.is_recording() || !has("alertname", rule.alert_name()) {
            return false;
        }

        let rule = rule.rule();
        let adds_severity = rule.group.is_none() && !rule.labels.contains_key("severity");
        let mut outgoing = labels.clone();
        rule.labels
            .iter()
            .all(|(name, value)| value.contains("{{") || has(name, value))
            && (!adds_severity || has("severity", rule.severity.name()))
            && self.policy.site_labels.relabel_alert(&mut outgoing).is_ok()
            && outgoing == alert.labels
    }

    /// Returns the labels of each target with this instance that `origin` may read, including its host.
    fn targets_of(&self, origin: NodeId, instance: &str, labels: &Labels) -> Vec<LabelSet> {
        let all = &self.credibility.targets;
        let polled = |instance| {
            all.of(instance)
                .iter()
                .filter(|target| target.pollers.contains(&origin))
        };
        let mut targets =
            Vec::from_iter(polled(Some(instance)).map(|target| target.labels.clone()));

        let job = labels.get(JOB).map_or(NODE_JOB, String::as_str);
        let is_own = self
            .node(origin)
            .is_some_and(|node| node.record.name.as_str() == instance);
        let is_relayed = (!targets.is_empty() || !self.is_known_instance(instance))
            && polled(None).next().is_some();
        if is_relayed || (is_own && (job == NODE_JOB || !all.has_job(job))) {
            targets.push([(INSTANCE, instance), (JOB, job)].into());
        }
        targets
    }

    /// Returns whether `rule` selects a target, and `labels` describe that target and name no other.
    fn is_about(&self, rule: &CompiledRule, target: &LabelSet, labels: &Labels) -> bool {
        let own = &rule.rule().labels;
        let instance = target.get(INSTANCE).unwrap_or_default();
        // Relabelling and recording rules can change the other labels.
        let identity = || {
            target
                .iter()
                .filter(|(name, _)| [INSTANCE, JOB].contains(name))
        };
        let selects = |selector: &Selector| {
            identity().all(|(name, value)| selector.matches_label(name, value))
        };
        let agrees = |(name, value): (&str, &str)| {
            own.contains_key(name) || labels.get(name).is_none_or(|given| given == value)
        };
        let names_no_other = |name: &str| match labels.get(name) {
            Some(value) => {
                value == instance
                    || target.get(name) == Some(value)
                    || own.get(name) == Some(value)
// The rule may copy it from a label that the settings give the target.
|| (own.contains_key(name) && target.values().any(|given| given == value))
                    || !self.is_known_instance(value)
            }
            None => instance.is_empty() || (name == NODE && rule.rule().group.is_some()),
        };
        rule.selectors().any(selects)
            && identity().all(agrees)
            && [INSTANCE, NODE].into_iter().all(names_no_other)
    }

    fn is_known_instance(&self, name: &str) -> bool {
        self.member_named(name).is_some() || !self.credibility.targets.of(Some(name)).is_empty()
    }
}
