//! The personal key that `peermon admin add` prints.

use crate::entry::message;
use crate::replica::version_at;
use crate::token::BASE32;
use crate::{Body, RootSecret, Statement};
use data_encoding::HEXLOWER;
use peermon_api::Error;
use peermon_model::{NodeId, Timestamp};
use peermon_trust::{NodeKey, digest64};
use std::str::FromStr;
use std::time::Duration;

/// Difference allowed between the clocks of the client and of the node that prepares a statement.
/// It stops that node from hiding an audit entry in the past, or making a change that wins over
/// those of other partitions for long.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_hours(48);
/// Size of an audit entry, whose text the node chooses.
const AUDIT_BYTES_MAX: usize = 4096;

/// An administrator's private key for one cluster.
#[derive(Clone, Debug)]
pub struct AdminKey {
    cluster: NodeId,
    key: NodeKey,
}

/// An error parsing an administrator key. It never quotes the input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected the complete key that `peermon admin add` printed, which starts with pmk1-")]
pub struct ParseAdminKeyError;

impl AdminKey {
    /// The start of a key's text.
    pub const PREFIX: &str = "pmk1-";

    /// Returns the text of the key with this secret seed: the cluster ID, the seed and a checksum.
    pub fn encode(cluster: NodeId, seed: &[u8; 32]) -> String {
        let mut bytes = [cluster.0, *seed].concat();
        let checksum = digest64(&bytes).to_le_bytes();
        bytes.extend_from_slice(&checksum[..4]);
        format!("{}{}", Self::PREFIX, BASE32.encode(&bytes))
    }

    /// Returns the key pair.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Signs statements that a node prepared, and returns the signatures in hexadecimal.
    ///
    /// `now` is the client's time. One audit entry is accepted without asking `approve`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`], and signs nothing, if any statement is malformed or not
    /// approved, or if the node's clock is more than two days off.
    pub fn sign(
        &self,
        bodies: &[String],
        now: Timestamp,
        approve: &dyn Fn(&Body) -> bool,
    ) -> Result<Vec<String>, Error> {
        let mut audit_entries = 0;
        for text in bodies {
            let body: Body = serde_json::from_str(text).map_err(|_| unrequested(text))?;
            if body.time.since(now).max(now.since(body.time)) > CLOCK_DIFFERENCE_MAX {
                return Err(Error::Conflict(
                    "nothing was signed, because the node's clock differs from this machine's by \
                     more than two days; correct it, or use another node"
                        .into(),
                ));
            }

            let is_approved = match body.statement {
                Statement::Audit { .. } => {
                    audit_entries += 1;
                    audit_entries == 1 && text.len() <= AUDIT_BYTES_MAX
                }
                // The limit moves with the clock, so every signed version can be superseded.
                Statement::Set { version, .. }
                    if version > version_at(now + CLOCK_DIFFERENCE_MAX) =>
                {
                    return Err(Error::Conflict(
                        "nothing was signed, because the change would be dated more than two days \
                         ahead. If other nodes give the same result, the setting was last written \
                         with a wrong clock; change it as root on an administrator node"
                            .into(),
                    ));
                }
                _ => approve(&body),
            };
            if !is_approved {
                return Err(unrequested(text));
            }
        }

        let sign = |text: &String| HEXLOWER.encode(&self.key.sign(&message(self.cluster, text)));
        Ok(bodies.iter().map(sign).collect())
    }
}

/// Parses a personal key, or the contents of a root secret's file.
impl FromStr for AdminKey {
    type Err = ParseAdminKeyError;

    fn from_str(text: &str) -> Result<Self, ParseAdminKeyError> {
        let Some(digits) = text.trim().strip_prefix(Self::PREFIX) else {
            let root = RootSecret::parse(text).ok_or(ParseAdminKeyError)?;
            return Ok(AdminKey {
                cluster: root.cluster(),
                key: root.key().clone(),
            });
        };

        let bytes = BASE32.decode(digits.as_bytes()).unwrap_or_default();
        let (cluster, rest) = bytes.split_first_chunk().ok_or(ParseAdminKeyError)?;
        let (seed, checksum) = rest.split_first_chunk().ok_or(ParseAdminKeyError)?;
        if digest64(&bytes[..64]).to_le_bytes()[..4] != *checksum {
            return Err(ParseAdminKeyError);
        }
        Ok(AdminKey {
            cluster: NodeId(*cluster),
            key: NodeKey::from_seed(seed),
        })
    }
}

fn unrequested(text: &str) -> Error {
    let excerpt: String = text.chars().filter(|c| !c.is_control()).take(300).collect();
    Error::Conflict(format!(
        "nothing was signed, because the node asked for a change that the command did not request; \
         it runs another version or is compromised, so use another node. The change: {excerpt}"
    ))
}
