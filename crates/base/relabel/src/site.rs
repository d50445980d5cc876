//! The labels that tell this cluster from others.

use crate::{Dropped, Rule, RuleConfig, apply};
use peermon_api::statement::SettingKey;
use peermon_model::Labels;
use serde::{Deserialize, Serialize};

/// The cluster setting that holds the [`SiteLabels`].
pub const SITE_LABELS: SettingKey<SiteLabels> = SettingKey::new("site-labels");

/// The labels that series and alerts get when they leave the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SiteLabels {
    /// Added in federation, remote write and notifications, unless the label is already there.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub external_labels: Labels,
    /// Applied to each alert after that, and before it is routed or silenced.
    #[schema(value_type = Vec<RuleConfig>)]
    pub alert_relabel_configs: Vec<Rule>,
}

impl SiteLabels {
    /// Returns whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.external_labels.is_empty() && self.alert_relabel_configs.is_empty()
    }

    /// Adds the external labels that `labels` lacks.
    pub fn add_external(&self, labels: &mut Labels) {
        for (name, value) in self.external_labels.iter().filter(|(_, v)| !v.is_empty()) {
            labels.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    /// Gives an alert the labels with which it is sent.
    ///
    /// # Errors
    ///
    /// Fails if a rule drops the alert.
    pub fn relabel_alert(&self, labels: &mut Labels) -> Result<(), Dropped> {
        self.add_external(labels);
        apply(&self.alert_relabel_configs, labels)
    }
}
