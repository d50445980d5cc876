//! Entries and their signatures.

use peermon_model::{NodeId, Timestamp};
use peermon_trust::{NodeKey, derive_secret, verify};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An entry as it is sent and stored. It may not have been verified.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedEntry {
    pub(crate) signer: [u8; 32],
    /// A [`Body`] as JSON. The text is kept, so that no canonical encoding is needed.
    pub(crate) body: String,
    signature: Vec<u8>,
}

impl SignedEntry {
    /// Signs `body`. The signature is valid in one cluster only.
    pub fn new(cluster: NodeId, key: &NodeKey, body: &Body) -> Self {
        let body = serde_json::to_string(body).expect("all map keys are strings");
        SignedEntry {
            signer: key.id().0,
            signature: key.sign(&message(cluster, &body)).to_vec(),
            body,
        }
    }

    /// Returns the signer and body, or `None` if the signature or the encoding is invalid.
    pub fn open(&self, cluster: NodeId) -> Option<(NodeId, Body)> {
        self.decode().filter(|_| self.verify(cluster))
    }

    pub(crate) fn decode(&self) -> Option<(NodeId, Body)> {
        Some((NodeId(self.signer), serde_json::from_str(&self.body).ok()?))
    }

    pub(crate) fn verify(&self, cluster: NodeId) -> bool {
        verify(
            &NodeId(self.signer),
            &message(cluster, &self.body),
            &self.signature,
        )
    }

    pub(crate) fn hash(&self) -> [u8; 32] {
        derive_secret(&self.signer, self.body.as_bytes(), 0)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.signer.len() + self.body.len() + self.signature.len()
    }
}

/// The signed part of an entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Body {
    /// The user and node that made the statement. In an admission, the new member's name.
    pub author: String,
    /// The time on the author's clock.
    pub time: Timestamp,
    /// The content.
    pub statement: Statement,
}

/// The content of an entry. All but admissions must be signed by an administrator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Statement {
    /// Writes or deletes a setting.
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
    /// Allows a key to sign admissions.
    Invite(Invitation),
    /// Makes a node a member. Signed with the key of an invitation.
    Admit(NodeId),
    /// Withdraws access.
    Revoke(Revocation),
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
    /// Whether it admits administrators. Only the root key can sign such an invitation.
    pub admin: bool,
    /// The gossip key before any rotation, which new members cannot derive themselves.
    pub initial_key: [u8; 32],
}

/// A withdrawal of access.
///
/// Its parts form one entry, so that no member can know the new key without knowing who must not
/// receive it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    /// The revoked nodes and their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The closed invitations, each with the nodes whose admissions remain valid.
    pub invitations: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// A random contribution to the gossip key.
    pub key_share: Option<[u8; 32]>,
}

fn message(cluster: NodeId, body: &str) -> Vec<u8> {
    [b"peermon setting\0".as_slice(), &cluster.0, body.as_bytes()].concat()
}
