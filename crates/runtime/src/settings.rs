//! Access to cluster settings.

use async_trait::async_trait;
use peermon_api::{Caller, Error};
use peermon_model::{NodeId, Timestamp};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The replicated map of entries signed by an administrator. Every member can read all of it.
#[async_trait]
pub trait Settings: Send + Sync {
    /// Returns the current entries and notifications of changes.
    fn watch(&self) -> watch::Receiver<SettingsMap>;

    /// Signs, stores and replicates `changes`, and records them in the audit log. They are visible
    /// on this node when the call returns.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Forbidden`] unless the caller has the admin role, and one of these holds: the
    /// caller has an administrator key, this node is an administrator, or every key is one of this
    /// node's [`NodeSetting`](peermon_api::statement::NodeSetting)s.
    async fn write(&self, caller: &Caller, changes: Vec<Change>) -> Result<(), Error>;

    /// Returns the name of the person with this administrator key, unless it is revoked.
    fn administrator(&self, key: NodeId) -> Option<String>;
}

/// A key such as `alert/rule/disk-full` and its new value, or `None` to delete it.
pub type Change = (String, Option<serde_json::Value>);

/// Cluster settings by key.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct SettingsMap(pub BTreeMap<String, Setting>);

/// One cluster setting.
#[derive(Clone, PartialEq, Debug)]
pub struct Setting {
    /// The value.
    pub value: serde_json::Value,
    /// Who wrote it.
    pub author: String,
    /// When it was written, on the author's clock.
    pub time: Timestamp,
}

impl SettingsMap {
    /// Returns the values whose keys start with `prefix`, by the rest of the key. Values that this
    /// version cannot decode are logged and skipped.
    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, T> {
        let mut values = BTreeMap::new();
        for (key, setting) in self.0.range(prefix.to_string()..) {
            let Some(name) = key.strip_prefix(prefix) else {
                break;
            };
            match T::deserialize(&setting.value) {
                Ok(value) => drop(values.insert(name.to_string(), value)),
                Err(error) => tracing::warn!(key, %error, "ignoring an invalid cluster setting"),
            }
        }
        values
    }
}
