//! The statements that cluster settings and membership consist of.
//!
//! Members check who signed a statement. A client that signs for an administrator checks what it
//! says, with [`Call::asks_for`](crate::Call::asks_for).

use peermon_model::{NodeId, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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

/// The signed part of an entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Body {
    /// The user and node that made the statement. In an admission, the new member's name.
    pub author: String,
    /// The time on the signer's clock.
    pub time: Timestamp,
    /// The content.
    pub statement: Statement,
}

impl Body {
    /// Returns the rest of the key and the new value, if this changes a setting below `prefix`.
    ///
    /// The value is `None` for a deletion. A value that is not a `T` does not match.
    pub fn change<T: DeserializeOwned>(&self, prefix: SettingKey<T>) -> Option<(&str, Option<T>)> {
        let Statement::Set { key, value, .. } = &self.statement else {
            return None;
        };
        let name = key.strip_prefix(prefix.as_str())?;
        let value = value.as_deref().map(serde_json::from_str).transpose();
        Some((name, value.ok()?))
    }

    /// Returns the new value, if this sets `name` below `prefix` to a `T`.
    pub fn value<T: DeserializeOwned>(&self, prefix: SettingKey<T>, name: &str) -> Option<T> {
        let (changed, value) = self.change(prefix)?;
        value.filter(|_| changed == name)
    }

    /// Returns the rest of the key, if this deletes a setting below `prefix`.
    pub fn deleted<T>(&self, prefix: SettingKey<T>) -> Option<&str> {
        let (name, value) = self.change(prefix.raw())?;
        value.is_none().then_some(name)
    }
}

/// The content of an entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Statement {
    /// Writes or deletes a setting. Signed by an administrator, or by the owner of a
    /// [`NodeSetting`].
    Set {
        /// The setting's key.
        key: String,
        /// The highest version of a key wins.
        version: u64,
        /// The value as JSON, or `None` for a tombstone.
        value: Option<String>,
    },
    /// Records an administrative action.
    Audit {
        /// A dotted name, such as `key.rotate`.
        action: String,
        /// What the action applied to.
        detail: String,
    },
    /// Makes a person an administrator.
    Appoint(Appointment),
    /// Allows the holder of a token to ask for admission.
    Invite(Invitation),
    /// Makes a node a member. Signed by the member that checked the invitation.
    Admit(Admission),
    /// Withdraws access.
    Revoke(Revocation),
}

/// A person's key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Appointment {
    /// The public key.
    pub key: NodeId,
    /// The name in the audit log.
    pub name: String,
    /// The order of appointment, which is higher than the signer's. The root key has rank 0. A
    /// person can revoke only those with a higher rank.
    pub rank: u32,
}

/// The terms of an invitation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Invitation {
    /// The public half of the key in the token.
    pub id: NodeId,
    /// The time after which members refuse the token.
    pub expires: Timestamp,
    /// Whether more than one node may use it.
    pub reusable: bool,
    /// Whether it admits administrator nodes. Only the root key or a person can sign such an
    /// invitation.
    pub admin: bool,
    /// The node on which it was created. Only that node and the root key can admit an administrator.
    pub issuer: NodeId,
    /// The gossip key before any rotation, which new members cannot derive themselves.
    pub initial_key: [u8; 32],
}

/// The use of an invitation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The new member.
    pub node: NodeId,
    /// The ID of the invitation.
    pub invitation: NodeId,
    /// The invitation key's signature over the node, its name and the admitting key, in hexadecimal.
    pub request: String,
}

/// A withdrawal of access.
///
/// Its parts form one entry, so that no member can know the new key without knowing who must not
/// receive it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Revocation {
    /// The revoked nodes and their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The keys and names of the revoked people.
    pub people: BTreeMap<NodeId, String>,
    /// The entries of a revoked administrator that remain valid.
    pub kept: BTreeSet<EntryId>,
    /// The closed invitations, each with the nodes whose admissions remain valid.
    pub invitations: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// A random contribution to the gossip key.
    pub key_share: Option<[u8; 32]>,
}

/// The hash of an entry's signer and body.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct EntryId(NodeId);

impl From<[u8; 32]> for EntryId {
    fn from(hash: [u8; 32]) -> EntryId {
        // Hashes use the same encoding as node IDs.
        EntryId(NodeId(hash))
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
