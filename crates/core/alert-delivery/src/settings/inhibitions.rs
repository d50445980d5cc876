//! Finds the firing alerts that keep other alerts from being sent.

use super::policy::Policy;
use peermon_alert_rules::definition::config::DEFAULT_RULES;
use peermon_api::Alert;
use std::collections::BTreeMap;

/// An index of the names of the firing alerts that inhibit others. The key has the position of the inhibition rule in
/// the configuration, the alert's values for that rule's `equal` labels, and which alerts it can inhibit.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Inhibitions(BTreeMap<(usize, Vec<String>, Reach), Sources>);

/// Which alerts an alert can inhibit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    All,
    /// Only [native](Policy::is_native) alerts. This restriction applies if the inhibiting alert is from one of
    /// peermon's default rules, unless the inhibition rule selects its sources by `alertname`. A general matcher
    /// imported from Alertmanager, such as `severity=critical`, was not written with the default rules in mind.
    Native,
}

#[derive(Debug, PartialEq)]
struct Sources {
    any: String,
    /// The name of a source alert that does not also match the rule's `target_matchers`.
    one_sided: Option<String>,
}

impl Inhibitions {
    pub(crate) fn new<'a>(policy: &Policy, firing: impl Iterator<Item = &'a Alert>) -> Self {
        let mut found = BTreeMap::new();
        for alert in firing {
            let is_default = DEFAULT_RULES.contains_key(&alert.name) && policy.is_native(alert);
            let all = policy.routing.inhibit_rules.iter().enumerate();
            for (index, rule) in all.filter(|(_, rule)| rule.source_matchers.matches(&alert.labels))
            {
                let reach = if is_default && !rule.names_source() {
                    Reach::Native
                } else {
                    Reach::All
                };
                let sources = found
                    .entry((index, rule.values(alert), reach))
                    .or_insert_with(|| Sources {
                        any: alert.name.clone(),
                        one_sided: None,
                    });
                if sources.one_sided.is_none() && !rule.target_matchers.matches(&alert.labels) {
                    sources.one_sided = Some(alert.name.clone());
                }
            }
        }
        Inhibitions(found)
    }

    /// Returns the name of an alert that inhibits `alert`. As in Alertmanager, alerts that match both the source and
    /// the target matchers of a rule do not inhibit each other or themselves.
    pub(crate) fn source_of(&self, policy: &Policy, alert: &Alert) -> Option<&str> {
        let all = policy
            .routing
            .inhibit_rules
            .iter()
            .enumerate()
            .take_while(|_| !self.0.is_empty());
        let mut applying = all.filter(|(_, rule)| rule.target_matchers.matches(&alert.labels));
        applying.find_map(|(index, rule)| {
            let native = policy.is_native(alert).then_some(Reach::Native);
            let reaches = std::iter::once(Reach::All).chain(native);
            let mut found =
                reaches.filter_map(|reach| self.0.get(&(index, rule.values(alert), reach)));
            found.find_map(
                |sources| match rule.source_matchers.matches(&alert.labels) {
                    true => sources.one_sided.as_deref(),
                    false => Some(sources.any.as_str()),
                },
            )
        })
    }
}
