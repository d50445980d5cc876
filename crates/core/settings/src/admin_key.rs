//! The personal key that `peermon access admin add` prints.

use crate::entry::message;
use crate::token::BASE32;
use crate::{Authority, Basis, Body, Draft, Editor, Person, Replica, RootSecret, Terms};
use data_encoding::HEXLOWER;
use peermon_api::Error;
use peermon_model::{NodeId, Principal, Timestamp};
use peermon_trust::{ClusterKey, NodeKey, digest64};
use std::str::FromStr;
use std::time::Duration;

/// Difference allowed between the clocks of the client and of the node that prepares a statement.
/// It stops that node from hiding an audit entry in the past, or making a change that wins over
/// those of other partitions for long.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_hours(48);

/// An administrator's private key for one cluster.
#[derive(Clone, Debug)]
pub struct AdminKey {
    cluster: NodeId,
    key: NodeKey,
}

/// An error parsing an administrator key. It never quotes the input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected the complete key that `peermon access admin add` printed, which starts with pmk1-"
)]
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

    /// Builds the statements of a request from the node's `basis`, and returns their signatures in
    /// hexadecimal.
    ///
    /// `request` is JSON for `editor`, `seed` is the one in the call, and `now` is the client's time.
    /// Nothing that the node wrote is signed. `proposed` are the statements that it expects, and are
    /// only compared, so that the caller does not take the node's response for a success.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`], and signs nothing, if the statements differ, or if the node's
    /// clock is more than two days off. Fails like the request if the signed settings rule it out.
    pub fn sign(
        &self,
        (editor, request): (&Editor, &[u8]),
        basis: Basis,
        seed: [u8; 32],
        now: Timestamp,
        proposed: &[String],
    ) -> Result<Vec<String>, Error> {
        if basis.time.since(now).max(now.since(basis.time)) > CLOCK_DIFFERENCE_MAX {
            return Err(Error::Conflict(
                "nothing was signed, because the node's clock differs from this machine's by more \
                 than two days; correct it, or use another node"
                    .into(),
            ));
        }

        let mut replica = Replica::new(self.cluster, ClusterKey::new([0; 32]));
        replica.merge(basis.entries);
        let signer = self.key.id();
        let (name, authority) = match replica.trust().person(signer) {
            Some(person) => (person.name.as_str(), Authority::Person),
            None if signer == self.cluster => (Person::ROOT_NAME, Authority::Root),
            None => return Err(differs()),
        };
        let terms = Terms {
            principal: Principal::Administrator(name.into()),
            authority,
            signer,
            node: basis.node,
            run: basis.run,
            node_name: basis.node_name.parse().map_err(|_| differs())?,
            time: basis.time,
            seed,
        };

        let mut draft = Draft::in_client(&replica, &terms);
        editor.edit(request, &basis.facts, &mut draft)?;
        draft.encrypt(&mut |key, _| basis.readers.get(key).cloned())?;
        let bodies = Vec::from_iter(draft.finish()?.iter().map(Body::to_json));
        if bodies != proposed {
            return Err(differs());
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

fn differs() -> Error {
    Error::Conflict(
        "nothing was signed, because the node expects another change than the command makes; it \
         runs another version or is compromised, so use another node"
            .into(),
    )
}
