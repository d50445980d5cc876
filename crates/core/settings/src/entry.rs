//! Entries and their signatures.

use crate::{Admission, Body, NodeSetting, Position, Statement};
use data_encoding::HEXLOWER;
use peermon_model::{NodeId, NodeName};
use peermon_trust::{NodeKey, SIGNATURE_BYTES, derive_secret, verify};
use serde::{Deserialize, Serialize};

/// Size of an admission. Any member can sign one.
const ADMISSION_BYTES_MAX: usize = 768;
/// Size of a setting that a member signs for itself.
pub(crate) const NODE_SETTING_BYTES_MAX: usize = 1536;

/// Size of a setting, which fits the largest value with every character escaped.
const SETTING_BYTES_MAX: usize = 132 << 10;
/// Size of an audit entry, invitation or appointment.
const NOTE_BYTES_MAX: usize = 4 << 10;
/// Size of a revocation or compaction, which list other entries.
const LIST_BYTES_MAX: usize = 1 << 20;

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
        let body = body.to_json();
        let signature = key.sign(&message(cluster, &body)).to_vec();
        SignedEntry::from_parts(key.id(), body, signature)
    }

    /// Combines a body, as JSON, with a signature that was made elsewhere. Nothing is verified.
    pub fn from_parts(signer: NodeId, body: String, signature: Vec<u8>) -> Self {
        SignedEntry {
            signer: signer.0,
            body,
            signature,
        }
    }

    /// Returns the signer and body, or `None` if the signature or the encoding is invalid.
    pub fn open(&self, cluster: NodeId) -> Option<(NodeId, Body)> {
        self.decode().filter(|_| self.verify(cluster))
    }

    fn decode(&self) -> Option<(NodeId, Body)> {
        Some((NodeId(self.signer), Body::parse(&self.body)?))
    }

    fn verify(&self, cluster: NodeId) -> bool {
        verify(
            &NodeId(self.signer),
            &message(cluster, &self.body),
            &self.signature,
        )
    }

    pub(crate) fn hash(&self) -> [u8; 32] {
        derive_secret(&self.signer, self.body.as_bytes(), 0)
    }

    /// Returns the size in bytes.
    pub fn bytes(&self) -> usize {
        self.signer.len() + self.body.len() + self.signature.len()
    }
}

/// A decoded entry.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) signed: SignedEntry,
    pub(crate) signer: NodeId,
    pub(crate) body: Body,
    pub(crate) hash: [u8; 32],
}

impl Entry {
    /// Decodes an entry without verifying it. Returns `None` if it is malformed or too large.
    pub(crate) fn decode(signed: SignedEntry) -> Option<Entry> {
        if signed.signature.len() != SIGNATURE_BYTES {
            return None;
        }
        let (signer, body) = signed.decode()?;
        let bytes_max = match &body.statement {
            Statement::Admit(_) if body.author.parse::<NodeName>().is_err() => 0,
            Statement::Admit(_) => ADMISSION_BYTES_MAX,
            Statement::Set { .. } | Statement::Unknown => SETTING_BYTES_MAX,
            Statement::Audit { .. } | Statement::Appoint(_) | Statement::Invite(_) => {
                NOTE_BYTES_MAX
            }
            Statement::Revoke(_) | Statement::Compact(_) => LIST_BYTES_MAX,
        };
        if signed.bytes() > bytes_max {
            return None;
        }
        Some(Entry {
            hash: signed.hash(),
            signed,
            signer,
            body,
        })
    }

    /// Verifies the signature and, in an admission, the invitation's signature too.
    pub(crate) fn verify(&self, cluster: NodeId) -> bool {
        self.signed.verify(cluster)
            && match &self.body.statement {
                Statement::Admit(admission) => {
                    is_admission_request(cluster, admission, &self.body.author, self.signer)
                }
                _ => true,
            }
    }

    /// Returns its position. No key can place what it signs in the stream of another.
    pub(crate) fn position(&self) -> Position {
        let Position(run, serial) = self.body.position;
        match self.is_node_setting() {
            // These do not record what they replace, so all those of a node must be in one stream.
            true => Position(self.signer.nid(), serial),
            false => Position(stream(self.signer, run), serial),
        }
    }

    /// Returns its position, and those of the entries that an administrator says it replaces.
    pub(crate) fn positions(&self) -> impl Iterator<Item = Position> {
        let replaced = match &self.body.statement {
            Statement::Set { replaces, .. } if !self.is_node_setting() => Some(replaces),
            _ => None,
        };
        let replaced = replaced.into_iter().flatten();
        replaced
            .map(|(node, serial)| Position(*node, *serial))
            .chain([self.position()])
    }

    /// Returns how a compaction lists it.
    pub(crate) fn short_hash(&self) -> u64 {
        u64::from_le_bytes(*self.hash.first_chunk().expect("a hash has 32 bytes"))
    }

    /// Returns whether this is a small setting that a node wrote for itself.
    pub(crate) fn is_node_setting(&self) -> bool {
        let Statement::Set { key, .. } = &self.body.statement else {
            return false;
        };
        self.signed.bytes() <= NODE_SETTING_BYTES_MAX
            && NodeSetting::parse(key).is_some_and(|(_, node)| node == self.signer)
    }
}

/// Asks for the admission of `node` under `name`, with the key in an invitation's token.
///
/// The result is valid only in an entry that `admitter` signs.
pub fn admission_request(
    cluster: NodeId,
    invitation: &NodeKey,
    node: NodeId,
    name: &str,
    admitter: NodeId,
) -> Admission {
    let signature = invitation.sign(&request_message(cluster, node, name, admitter));
    Admission {
        node,
        invitation: invitation.id(),
        request: HEXLOWER.encode(&signature),
    }
}

/// Verifies the result of [`admission_request`].
pub fn is_admission_request(
    cluster: NodeId,
    admission: &Admission,
    name: &str,
    admitter: NodeId,
) -> bool {
    let message = request_message(cluster, admission.node, name, admitter);
    let signature = HEXLOWER.decode(admission.request.as_bytes());
    signature.is_ok_and(|signature| verify(&admission.invitation, &message, &signature))
}

fn request_message(cluster: NodeId, node: NodeId, name: &str, admitter: NodeId) -> Vec<u8> {
    let purpose = b"peermon admission\0".as_slice();
    [purpose, &cluster.0, &node.0, &admitter.0, name.as_bytes()].concat()
}

/// Returns the bytes that the signature of an entry covers.
pub(crate) fn message(cluster: NodeId, body: &str) -> Vec<u8> {
    [b"peermon setting\0".as_slice(), &cluster.0, body.as_bytes()].concat()
}

/// Returns the stream of what `signer` signs in one run of a daemon.
pub(crate) fn stream(signer: NodeId, run: u64) -> u64 {
    peermon_trust::digest64(&[&signer.0[..], &run.to_le_bytes()].concat())
}
