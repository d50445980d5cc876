//! Alerts that keep others from being sent.

use peermon_api::Alert;
use peermon_model::Matchers;
use serde::{Deserialize, Serialize};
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

impl InhibitRule {
    pub(crate) fn names_source(&self) -> bool {
        self.source_matchers
            .iter()
            .any(|matcher| matcher.label() == "alertname" && matcher.possible_values().is_some())
    }

    pub(crate) fn values(&self, alert: &Alert) -> Vec<String> {
        let value = |name| alert.labels.get(name).cloned().unwrap_or_default();
        self.equal.iter().map(value).collect()
    }
}
