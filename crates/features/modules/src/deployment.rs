//! The cluster setting that describes a deployed module.

use crate::api::{ModuleKind, ModuleView};
use crate::manifest::{Params, check_name};
use crate::output::PREFIX;
use data_encoding::HEXLOWER;
use peermon_api::statement::SettingKey;
use peermon_model::{Selector, Timestamp};
use peermon_runtime::{Context, NodeSelector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const KEY_PREFIX: SettingKey<Deployment> = SettingKey::new("module/");
/// The start of the keys of [`Adjustment`]s.
pub(crate) const ADJUSTMENT_PREFIX: SettingKey<Adjustment> = SettingKey::new("module-set/");
/// Modules in a cluster. Each can take a thread, 8 MiB of memory and 1 MiB of disk on every node.
pub(crate) const MODULES_MAX: usize = 16;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Deployment {
    pub(crate) sha256: String,
    pub(crate) kind: ModuleKind,
    pub(crate) description: String,
    pub(crate) metrics: Vec<String>,
    pub(crate) nodes: String,
    pub(crate) inputs: Vec<Selector>,
    pub(crate) params: Params,
    /// The name of the node that had the file first.
    pub(crate) origin: String,
    /// A change of this time restarts the module.
    pub(crate) deployed: Timestamp,
    pub(crate) deployed_by: String,
    /// The time of the latest change, by which nodes report what they have applied.
    pub(crate) revision: Timestamp,
}

/// A change to a deployment. It is a separate setting so that signing it cannot approve other code.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Adjustment {
    /// The [`Deployment::deployed`] that it applies to.
    pub(crate) deployed: Timestamp,
    pub(crate) nodes: String,
    pub(crate) params: Params,
    pub(crate) revision: Timestamp,
}

impl Deployment {
    /// Returns the deployments by name. `peermon config import` can write invalid ones, which are
    /// skipped.
    pub(crate) fn all(cx: &Context) -> BTreeMap<String, Deployment> {
        let settings = cx.settings.watch();
        let settings = settings.borrow();
        let mut all = settings.list(KEY_PREFIX);
        all.retain(|name, deployment| {
            let is_valid = check_name(name).is_ok() && is_hash(&deployment.sha256);
            if !is_valid {
                settings.report_skipped(&format!("{KEY_PREFIX}{name}"), "invalid name or hash");
            }
            is_valid
        });

        let adjustments = cx.settings.watch().borrow().list(ADJUSTMENT_PREFIX);
        for (name, adjustment) in adjustments {
            if let Some(deployment) = all.get_mut(&name) {
                deployment.adjust(adjustment);
            }
        }
        all
    }

    /// Applies a change, unless that was for an earlier deployment.
    pub(crate) fn adjust(&mut self, adjustment: Adjustment) {
        if self.deployed == adjustment.deployed {
            self.nodes = adjustment.nodes;
            self.params = adjustment.params;
            self.revision = adjustment.revision;
        }
    }

    pub(crate) fn selector(&self) -> Option<NodeSelector> {
        self.nodes.parse().ok()
    }

    pub(crate) fn into_view(self, name: String) -> ModuleView {
        let full_name = |metric: &String| format!("{PREFIX}{name}.{metric}");
        ModuleView {
            metrics: self.metrics.iter().map(full_name).collect(),
            name,
            kind: self.kind,
            description: self.description,
            sha256: self.sha256,
            nodes: self.nodes,
            inputs: self.inputs.into_iter().map(String::from).collect(),
            params: self.params,
            deployed: self.deployed,
            deployed_by: self.deployed_by,
            instances: Vec::new(),
        }
    }
}

/// Returns whether `text` is a SHA-256 hash, and so a safe file name.
pub(crate) fn is_hash(text: &str) -> bool {
    text.len() == 64 && HEXLOWER.decode(text.as_bytes()).is_ok()
}
