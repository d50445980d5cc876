//! Access to cluster settings.

use crate::{Readers, decode_tolerantly};
use async_trait::async_trait;
use parking_lot::Mutex;
use peermon_api::statement::SettingKey;
use peermon_api::{Caller, Error};
use peermon_model::{NodeId, Timestamp};
use peermon_settings::Draft;
use peermon_settings::secrets::{DataKeys, Envelope, Secrets, reveal};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Settings that `peermon status` names. An upgrade can add a field to thousands.
const PROBLEMS_MAX: usize = 20;

/// The replicated map of entries signed by an administrator. Every member can read all but its secrets.
#[async_trait]
pub trait Settings: Send + Sync {
    /// Returns the current entries and notifications of changes.
    fn watch(&self) -> watch::Receiver<SettingsMap>;

    /// Signs, stores and replicates the statements that `edit` adds to a draft, and records them in
    /// the audit log. They are visible on this node when the call returns.
    /// Use [`Context::edit`](crate::Context::edit).
    ///
    /// # Errors
    ///
    /// Returns [`Error::Forbidden`] unless the caller has the admin role, and fails if `edit` does.
    async fn commit(&self, caller: &Caller, facts: String, edit: EditFn<'_>) -> Result<(), Error>;

    /// Returns the name of the person with this administrator key, unless it is revoked.
    fn administrator(&self, key: NodeId) -> Option<String>;

    /// Returns the name of the only one of several members that could read a new secret for the members that
    /// stay on, as the server of a lab of workstations.
    fn only_reader(&self) -> Option<String>;

    /// Returns a proof for peers that this node holds the root secret, if it does.
    fn root_proof(&self) -> Option<Vec<u8>>;

    /// Returns whether a member may sign changes for the whole cluster: it was admitted as an
    /// administrator, or has sent a valid [`Settings::root_proof`].
    fn is_administrator_node(&self, node: NodeId, root_proof: Option<&[u8]>) -> bool;
}

/// A function that adds the statements of a change to a draft.
pub type EditFn<'a> = &'a mut (dyn FnMut(&mut Draft<'_>) -> Result<(), Error> + Send);

impl dyn Settings {
    /// Writes or deletes settings without a request, so a client cannot sign them.
    ///
    /// # Errors
    ///
    /// See [`Settings::commit`].
    pub async fn write(&self, caller: &Caller, changes: Vec<Change>) -> Result<(), Error> {
        let mut edit = |draft: &mut Draft<'_>| {
            let mut changes = changes.iter().cloned();
            changes.try_for_each(|(key, value)| draft.write(key, value, None))
        };
        self.commit(caller, String::new(), &mut edit).await
    }
}

/// A key such as `alert/rule/disk-full` and its new value, or `None` to delete it.
pub type Change = (String, Option<serde_json::Value>);

/// Cluster settings by key. Their values have placeholders for secrets. Decoding a value puts in
/// those that this node can read.
#[derive(Clone, Default, Debug)]
pub struct SettingsMap(
    pub BTreeMap<String, Setting>,
    Arc<Mutex<Problems>>,
    BTreeMap<String, (Envelope, Option<Secrets>)>,
);

/// What readers have found wrong, by key. A problem applies only while the setting is unchanged.
type Problems = BTreeMap<String, (Setting, String)>;

impl PartialEq for SettingsMap {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 && self.2 == other.2
    }
}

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
    /// Adds or replaces a stored setting, and decrypts its secrets if `keys` can.
    pub fn insert(&mut self, key: String, mut setting: Setting, keys: &DataKeys) {
        self.remove(&key);
        if let Some(envelope) = Envelope::take(&mut setting.value) {
            let secrets = keys.decrypt(&envelope);
            self.2.insert(key.clone(), (envelope, secrets));
        }
        self.0.insert(key, setting);
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.remove(key);
        self.2.remove(key);
    }

    /// Iterates over the settings that have secrets.
    pub fn envelopes(&self) -> impl Iterator<Item = (&str, &Envelope)> {
        self.2
            .iter()
            .map(|(key, (envelope, _))| (key.as_str(), envelope))
    }

    /// Returns the encrypted secrets of a setting, if it has any.
    pub fn envelope(&self, key: &str) -> Option<&Envelope> {
        Some(&self.2.get(key)?.0)
    }

    /// Returns the secrets of a setting, if this node can read them.
    pub fn secrets(&self, key: &str) -> Option<&Secrets> {
        self.2.get(key)?.1.as_ref()
    }

    /// Returns the nodes that can use a setting, or `None` if it has no secrets.
    pub fn readers(&self, key: &str) -> Option<Readers> {
        Some(Readers {
            lock: self.envelope(key)?.lock.clone(),
            includes_local: self.secrets(key).is_some(),
        })
    }

    /// Returns the values whose keys start with `prefix`, by the rest of the key.
    ///
    /// Unknown fields are ignored, and values that this version cannot decode are skipped.
    /// `peermon status` shows both, provided that the caller lists them again after each change.
    pub fn list<T: DeserializeOwned>(&self, prefix: SettingKey<T>) -> BTreeMap<String, T> {
        self.list_from(prefix, "")
    }

    /// Like [`SettingsMap::list`], without the names that precede `first`.
    pub fn list_from<T: DeserializeOwned>(
        &self,
        prefix: SettingKey<T>,
        first: &str,
    ) -> BTreeMap<String, T> {
        let prefix = prefix.as_str();
        let mut values = BTreeMap::new();
        for (key, _) in self.0.range(format!("{prefix}{first}")..) {
            let Some(name) = key.strip_prefix(prefix) else {
                break;
            };
            values.extend(self.decode(key).map(|value| (name.to_string(), value)));
        }
        values
    }

    /// Returns the value of `name` below `prefix`, decoded as in [`SettingsMap::list`].
    pub fn get<T: DeserializeOwned>(&self, prefix: SettingKey<T>, name: &str) -> Option<T> {
        self.decode(&format!("{prefix}{name}"))
    }

    fn decode<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let mut value = std::borrow::Cow::Borrowed(&self.0.get(key)?.value);
        if let Some(secrets) = self.secrets(key) {
            reveal(value.to_mut(), secrets);
        }
        match decode_tolerantly(&value) {
            Ok((value, ignored)) => {
                self.report_ignored(key, &ignored);
                Some(value)
            }
            Err(error) => {
                self.report_skipped(key, &error.to_string());
                None
            }
        }
    }

    /// Reports that a setting takes effect without these fields, if there are any.
    pub fn report_ignored(&self, key: &str, fields: &[String]) {
        if !fields.is_empty() {
            let fields = fields.join(", ");
            let problem = format!(
                "ignoring the unknown fields {fields:.200}; upgrade this node, or remove them"
            );
            self.report(key, problem, &fields);
        }
    }

    /// Reports that a setting has no effect. `cause` is logged, unless it can quote a secret.
    pub fn report_skipped(&self, key: &str, cause: &str) {
        let problem = "skipped, because this version cannot use it; see the daemon's log, and \
                       upgrade this node or correct the setting";
        self.report(key, problem.into(), cause);
    }

    /// Returns the reported problems of the current settings, by component.
    pub(crate) fn problems(&self) -> Vec<(String, String)> {
        let mut problems = self.1.lock();
        problems.retain(|key, (setting, _)| self.0.get(key) == Some(setting));

        let mut shown: Vec<_> = problems
            .iter()
            .take(PROBLEMS_MAX)
            .map(|(key, (_, problem))| (format!("setting {key}"), problem.clone()))
            .collect();
        if let others @ 1.. = problems.len() - shown.len() {
            let problem = format!("{others} more have problems; see the daemon's log");
            shown.push(("other settings".into(), problem));
        }
        shown
    }

    fn report(&self, key: &str, problem: String, cause: &str) {
        let Some(setting) = self.0.get(key) else {
            return;
        };
        let entry = (setting.clone(), problem);
        if self.1.lock().insert(key.into(), entry.clone()).as_ref() != Some(&entry) {
            let cause = self.secrets(key).is_none().then_some(cause);
            tracing::warn!(key, cause, "cannot fully apply a cluster setting");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use serde_json::json;

    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Rule {
        limit: u8,
    }

    #[tokio::test]
    async fn ignored_fields_and_skipped_settings_are_problems_until_fixed() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let write = async |key: &str, value| {
            let changes = vec![(key.into(), value)];
            cx.settings.write(&Caller::DAEMON, changes).await
        };
        write("rule/new", Some(json!({"limit": 1, "colour": "red"}))).await?;
        write("rule/bad", Some(json!({"limit": "secret"}))).await?;

        let rules = cx
            .settings
            .watch()
            .borrow()
            .list(SettingKey::<Rule>::new("rule/"));
        assert_eq!((rules.len(), rules["new"].limit), (1, 1));
        let problems = cx.problems();
        assert!(problems["setting rule/new"].contains("colour"));
        assert!(problems["setting rule/bad"].contains("skipped"));
        assert!(!problems["setting rule/bad"].contains("secret"));

        write("rule/new", Some(json!({"limit": 1}))).await?;
        write("rule/bad", None).await?;
        assert!(cx.problems().is_empty());
        Ok(())
    }
}
