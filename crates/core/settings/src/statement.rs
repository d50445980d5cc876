//! The statements that cluster settings and membership consist of.

use data_encoding::HEXLOWER;
use peermon_model::{Labels, NodeId, Timestamp};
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
    /// Its place among the changes of its signer.
    #[serde(default, skip_serializing_if = "Position::is_unknown")]
    pub position: Position,
    /// Whether a version that does not know this kind of statement must report that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub critical: bool,
}

/// A stream of changes, and a number that grows with each of them.
///
/// A stream is what one key signs through one run of one daemon. A replica that has one change of a
/// stream has seen all its earlier ones, so the highest number for each stream says exactly what a
/// replica has seen. This is a version vector (Parker and others, 1983). It would not hold for a node
/// as a whole, whose disk can go back to an earlier state.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Position(pub u64, pub u64);

impl Position {
    fn is_unknown(&self) -> bool {
        *self == Position::default()
    }
}

impl Body {
    /// Returns a body without a position, which only suits statements that are never compacted.
    pub fn new(author: String, time: Timestamp, statement: Statement) -> Body {
        Body {
            author,
            time,
            statement,
            position: Position::default(),
            critical: false,
        }
    }

    /// Returns the text that is signed.
    ///
    /// # Panics
    ///
    /// Panics for [`Statement::Unknown`], whose text only its entry has.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the statement is known")
    }

    /// Parses JSON. A statement that this version cannot read becomes [`Statement::Unknown`].
    pub(crate) fn parse(text: &str) -> Option<Body> {
        #[derive(Deserialize)]
        struct Envelope {
            author: String,
            time: Timestamp,
            #[serde(rename = "statement")]
            _statement: serde::de::IgnoredAny,
            #[serde(default)]
            position: Position,
            #[serde(default)]
            critical: bool,
        }

        if let Ok(body) = serde_json::from_str(text) {
            return Some(body);
        }
        let envelope: Envelope = serde_json::from_str(text).ok()?;
        Some(Body {
            position: envelope.position,
            critical: envelope.critical,
            ..Body::new(envelope.author, envelope.time, Statement::Unknown)
        })
    }
}

/// The content of an entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Statement {
    /// Writes or deletes a setting. Signed by an administrator, or by the owner of a
    /// [`NodeSetting`](peermon_api::statement::NodeSetting).
    Set {
        /// The setting's key.
        key: String,
        /// The highest version of a key wins.
        version: u64,
        /// The value as JSON, or `None` for a tombstone.
        value: Option<String>,
        /// The time after which the value has no effect, so that it can be compacted away.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expires: Option<Timestamp>,
        /// The [`Position`]s of the earlier entries for this key. Replicas forget those entries, but
        /// a compaction must count them as seen, or a node that was off could bring them back.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        replaces: BTreeMap<u64, u64>,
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
    /// Drops entries that are no longer needed.
    Compact(Compaction),
    /// A statement of a later version, which is stored and relayed unread.
    #[serde(skip)]
    Unknown,
}

/// Says that of the entries which its author had seen, only the listed ones are still needed.
///
/// The others are dropped and never accepted again, so that a deletion needs no tombstone. Entries
/// that the author had not seen, such as those from another partition, are not affected.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Compaction {
    /// What the author had seen.
    pub seen: Horizon,
    /// The first eight bytes of the hash of each entry that is still needed.
    pub kept: BTreeSet<u64>,
}

/// The highest [`Position`] of each stream.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Horizon {
    /// By stream.
    pub streams: BTreeMap<u64, u64>,
    /// The position of all other streams. It stands for those that ended long ago.
    pub floor: u64,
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
    /// The labels of the nodes that it admits, unless their configuration has other values.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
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
    /// The entries of those keys that remain valid.
    pub kept: BTreeSet<EntryId>,
    /// The invitations that members must refuse from now on. An administrator node closes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub withdrawn: BTreeSet<NodeId>,
    /// The closed invitations, each with the nodes whose admissions remain valid.
    pub invitations: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// A random contribution to the gossip key.
    pub key_share: Option<[u8; 32]>,
}

impl Revocation {
    /// Returns whether it only concerns invitations, and so is not needed once they are gone.
    pub(crate) fn is_closure(&self) -> bool {
        self.nodes.is_empty() && self.people.is_empty() && self.key_share.is_none()
    }
}

/// The first half of the hash of an entry's signer and body, in hexadecimal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct EntryId(String);

impl From<[u8; 32]> for EntryId {
    fn from(hash: [u8; 32]) -> EntryId {
        EntryId(HEXLOWER.encode(&hash[..16]))
    }
}
