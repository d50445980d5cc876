//! Alerts that keep others from being sent.

use peermon_api::Alert;
use peermon_model::{Matchers, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Mutes the alerts that match the target while one fires that matches the source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InhibitRule {
    /// What the inhibiting alert matches.
    #[schema(value_type = Vec<String>)]
    pub source_matchers: Matchers,
    /// What the muted alert matches.
    #[schema(value_type = Vec<String>)]
    pub target_matchers: Matchers,
    /// The labels that have the same value in both, or are missing from both.
    pub equal: Vec<String>,
}

/// The names of the alerts that inhibit, by their rule's position, the values of its equal labels, and
/// the node to whose alerts they are confined, if they are.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Inhibitions(BTreeMap<(usize, Vec<String>, Option<NodeId>), Sources>);

#[derive(Debug, PartialEq)]
struct Sources {
    any: String,
    /// One that does not match the target too.
    one_sided: Option<String>,
}

impl Inhibitions {
    pub(crate) fn new<'a>(
        rules: &[InhibitRule],
        firing: impl Iterator<Item = (&'a Alert, Option<NodeId>)>,
    ) -> Self {
        let mut found = BTreeMap::new();
        for (alert, only) in firing {
            let all = rules.iter().enumerate();
            for (index, rule) in all.filter(|(_, rule)| rule.source_matchers.matches(&alert.labels))
            {
                let sources = found
                    .entry((index, rule.values(alert), only))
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

    /// Returns the name of an alert that inhibits this one. Alerts that match both sides of a rule do
    /// not inhibit each other, or themselves.
    pub(crate) fn source_of(
        &self,
        rules: &[InhibitRule],
        alert: &Alert,
        origin: NodeId,
    ) -> Option<&str> {
        let all = rules.iter().enumerate().take_while(|_| !self.0.is_empty());
        let mut applying = all.filter(|(_, rule)| rule.target_matchers.matches(&alert.labels));
        applying.find_map(|(index, rule)| {
            let found =
                [None, Some(origin)].map(|only| self.0.get(&(index, rule.values(alert), only)));
            found.into_iter().flatten().find_map(|sources| {
                match rule.source_matchers.matches(&alert.labels) {
                    true => sources.one_sided.as_deref(),
                    false => Some(sources.any.as_str()),
                }
            })
        })
    }
}

impl InhibitRule {
    fn values(&self, alert: &Alert) -> Vec<String> {
        let value = |name| alert.labels.get(name).cloned().unwrap_or_default();
        self.equal.iter().map(value).collect()
    }
}
