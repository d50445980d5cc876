//! The keys of cluster settings.

use peermon_model::{NodeId, Timestamp};
use std::fmt;
use std::marker::PhantomData;

/// The key of a cluster setting, or the common start of several, and the type of their values.
///
/// It is displayed as its text, so that `format!("{KEY}{name}")` gives a full key.
pub struct SettingKey<T>(&'static str, PhantomData<fn() -> T>);

/// The nodes that were forgotten, by ID, with the last incarnation of each.
pub const FORGOTTEN: SettingKey<u32> = SettingKey::new("forgotten/");
/// By node name. A change of this setting ends a drain that an alert began.
pub const UNDRAIN: SettingKey<Timestamp> = SettingKey::new("undrain/");
/// The roster, by node ID. Administrator nodes write it by themselves.
pub const ROSTER: SettingKey<peermon_model::RosterEntry> = SettingKey::new("member/");
/// The last installations of each ephemeral machine that was re-imaged, by its name and oldest first.
pub const INSTALLATIONS: SettingKey<Vec<peermon_model::FormerInstallation>> =
    SettingKey::new("installations/");
/// The labels that nodes had before a change or their removal, by [`peermon_model::FormerLabels::key`].
pub const FORMER_LABELS: SettingKey<peermon_model::FormerLabels> =
    SettingKey::new("former-labels/");
/// Older [`FORMER_LABELS`]. A key begins with the [`first_key`](peermon_model::FormerLabels::first_key) of the newest.
pub const PACKED_LABELS: SettingKey<peermon_model::PackedLabels> =
    SettingKey::new("packed-labels/");
/// The time of the newest change of labels that was dropped for lack of space, if any was.
pub const LABELS_KNOWN_SINCE: SettingKey<Timestamp> = SettingKey::new("labels-known-since");

/// Returns whether a key is part of the roster, which administrator nodes keep by themselves.
pub fn is_in_roster(key: &str) -> bool {
    [
        ROSTER.as_str(),
        INSTALLATIONS.as_str(),
        FORMER_LABELS.as_str(),
        PACKED_LABELS.as_str(),
        LABELS_KNOWN_SINCE.as_str(),
    ]
    .iter()
    .any(|prefix| key.starts_with(prefix))
}

/// The start of the keys of the silences that administrators create.
pub const SILENCE_PREFIX: &str = "alert/silence/";
/// The start of the keys of receivers, which can have secrets.
pub const RECEIVER_PREFIX: &str = "alert/receiver/";
/// The start of the keys of sources, which can have secrets.
pub const SOURCE_PREFIX: &str = "source/";
/// The start of the keys of the destinations of remote write, which can have secrets.
pub const REMOTE_WRITE_PREFIX: &str = "remote-write/";
/// The start of the keys of API tokens, which end with the administrator who wrote them.
pub const TOKEN_PREFIX: &str = "token/";

impl<T> SettingKey<T> {
    /// Declares a key. Each is declared once, by the feature that writes it.
    pub const fn new(text: &'static str) -> Self {
        SettingKey(text, PhantomData)
    }

    /// Returns the key's text.
    pub const fn as_str(self) -> &'static str {
        self.0
    }

    /// Returns the same key for a reader that does not decode its values.
    pub const fn raw(self) -> SettingKey<serde_json::Value> {
        SettingKey::new(self.0)
    }
}

impl<T> Copy for SettingKey<T> {}

impl<T> Clone for SettingKey<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> fmt::Display for SettingKey<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl<T> fmt::Debug for SettingKey<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SettingKey").field(&self.0).finish()
    }
}

/// A setting that a member may write for itself. Its key contains the member's ID, and readers
/// apply it to that node only.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeSetting {
    /// Takes the node out of placement.
    Drain,
    /// Ends a drain that an alert began.
    Undrain,
    /// One of [`NodeSetting::SILENCES`] silences.
    Silence(u8),
}

impl NodeSetting {
    /// The start of the keys of [`NodeSetting::Drain`].
    pub const DRAIN_PREFIX: &str = "node/drain/";
    /// The start of the keys of [`NodeSetting::Undrain`].
    pub const UNDRAIN_PREFIX: &str = "node/undrain/";
    /// The start of the keys of [`NodeSetting::Silence`].
    pub const SILENCE_PREFIX: &str = "node/silence/";
    /// Silences per node. A fixed number of keys bounds the space that a member can use.
    pub const SILENCES: u8 = 4;

    /// Returns the key of this setting for `node`.
    pub fn key(self, node: NodeId) -> String {
        match self {
            NodeSetting::Drain => format!("{}{node}", Self::DRAIN_PREFIX),
            NodeSetting::Undrain => format!("{}{node}", Self::UNDRAIN_PREFIX),
            NodeSetting::Silence(slot) => format!("{}{node}/{slot}", Self::SILENCE_PREFIX),
        }
    }

    /// Returns the ID of the silence that `node` has in this slot.
    pub fn silence_id(node: NodeId, slot: u8) -> String {
        format!("{}-{slot}", node.short())
    }

    /// Returns the setting and the node that `key` names, if it is the result of [`Self::key`].
    pub fn parse(key: &str) -> Option<(NodeSetting, NodeId)> {
        let node = key.strip_prefix("node/")?.split('/').nth(1)?.parse().ok()?;
        let silences = (0..Self::SILENCES).map(NodeSetting::Silence);
        let mut all = [NodeSetting::Drain, NodeSetting::Undrain]
            .into_iter()
            .chain(silences);
        Some((all.find(|setting| setting.key(node) == key)?, node))
    }
}
