//! The statements that cluster settings and membership consist of.
//!
//! Members check who signed a statement. A client that signs for an administrator checks what it
//! says, with [`Call::asks_for`](crate::Call::asks_for).

use peermon_model::{NodeId, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
    pub fn change<T: DeserializeOwned>(&self, prefix: &str) -> Option<(&str, Option<T>)> {
        let Statement::Set { key, value, .. } = &self.statement else {
            return None;
        };
        let name = key.strip_prefix(prefix)?;
        let value = value.as_deref().map(serde_json::from_str).transpose();
        Some((name, value.ok()?))
    }

    /// Returns the new value, if this sets `name` below `prefix` to a `T`.
    pub fn value<T: DeserializeOwned>(&self, prefix: &str, name: &str) -> Option<T> {
        let (changed, value) = self.change(prefix)?;
        value.filter(|_| changed == name)
    }

    /// Returns the rest of the key, if this deletes a setting below `prefix`.
    pub fn deleted(&self, prefix: &str) -> Option<&str> {
        let (name, value) = self.change::<serde::de::IgnoredAny>(prefix)?;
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
