//! One member's copy of the entries.

use crate::entry::{Body, SignedEntry, Statement};
use crate::trust::Trust;
use peermon_model::{NodeId, NodeName, Timestamp};
use peermon_trust::{ClusterKey, derive_secret, digest64};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Size of all entries. They must fit in one 4 MiB response, with room left for revocations.
const BYTES_MAX: usize = 3 << 20;
const KEY_BYTES_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Size of an admission, which is the only entry that a non-administrator can sign.
const ADMISSION_BYTES_MAX: usize = 512;
/// Audit entries that are kept. The oldest are dropped.
const AUDIT_MAX: usize = 1000;
/// How far ahead of the clock a version may be for a writer to build on it. The bound moves with
/// the clock, so that the writer's own version can always be superseded in turn.
const VERSION_LEAD_MAX: u64 = 1 << 62;
const BUCKETS: usize = 32;

/// The verified and authorised entries that a node knows. Clones share the entries.
#[derive(Clone, Debug)]
pub struct Replica {
    cluster: NodeId,
    initial_key: ClusterKey,
    entries: BTreeMap<Slot, Arc<Entry>>,
    trust: Trust,
    summary: Summary,
}

/// Hashes of disjoint subsets of a replica, from which a peer can tell what to send.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Summary([u64; BUCKETS]);

/// The reason why a setting cannot be written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The key is empty, too long or contains a control character.
    #[error("the key of a setting must be 1 to {KEY_BYTES_MAX} bytes of printable text")]
    InvalidKey,
    /// The value of this key is too large.
    #[error("the value of {0} is larger than {VALUE_BYTES_MAX} bytes; split or shorten it")]
    TooLarge(String),
    /// This administrator wrote a version that no clock can have produced.
    #[error("administrator {0} gave this setting an invalid version; revoke that node")]
    InvalidVersion(NodeId),
}

/// A replica holds one entry per slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Slot {
    /// Sorts first, so that the oldest audit entry is the first entry of the map.
    Audit(Timestamp, [u8; 32]),
    Setting(String),
    Admission(NodeId, NodeId),
    Immutable([u8; 32]),
}

#[derive(Debug)]
struct Entry {
    signed: SignedEntry,
    signer: NodeId,
    body: Body,
    hash: [u8; 32],
}

impl Replica {
    /// Creates an empty replica.
    pub fn new(cluster: NodeId, initial_key: ClusterKey) -> Self {
        Replica {
            cluster,
            initial_key,
            entries: BTreeMap::new(),
            trust: Trust::new(cluster, &[]),
            summary: Summary::default(),
        }
    }

    /// Creates the replica of a new member from a peer's entries, which need not be trusted.
    /// Returns `None` unless they contain the invitation, signed by an administrator.
    pub fn invited(cluster: NodeId, invitation: NodeId, entries: Vec<SignedEntry>) -> Option<Self> {
        let mut replica = Replica::new(cluster, ClusterKey::new([0; 32]));
        replica.merge(entries);
        replica.initial_key =
            ClusterKey::new(replica.trust.invitation(invitation)?.terms.initial_key);
        Some(replica)
    }

    /// Returns the cluster ID.
    pub fn cluster(&self) -> NodeId {
        self.cluster
    }

    /// Returns the members, administrators and invitations.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns the gossip key before any rotation.
    pub fn initial_key(&self) -> &ClusterKey {
        &self.initial_key
    }

    /// Returns the current gossip key.
    ///
    /// It depends on every rotation, so one made in another partition cannot undo a revocation.
    pub fn gossip_key(&self) -> ClusterKey {
        let shares = self.trust.key_shares().iter();
        let initial = *self.initial_key.secret();
        ClusterKey::new(shares.fold(initial, |key, share| derive_secret(&key, share, 0)))
    }

    /// Iterates over all entries, starting with the audit log in order of time.
    pub fn bodies(&self) -> impl Iterator<Item = &Body> {
        self.entries.values().map(|entry| &entry.body)
    }

    /// Returns the size of all entries in bytes.
    pub fn bytes(&self) -> usize {
        self.entries
            .values()
            .map(|entry| entry.signed.bytes())
            .sum()
    }

    /// Returns whether writers should refuse everything except deletions and revocations.
    pub fn is_full(&self) -> bool {
        self.bytes() > BYTES_MAX
    }

    /// Returns a hash of all entries, or `None` if there are none.
    pub fn digest(&self) -> Option<u64> {
        (!self.entries.is_empty())
            .then(|| digest64(self.summary.0.map(u64::to_le_bytes).as_flattened()))
    }

    /// Returns the argument for a peer's [`Self::missing_from`].
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns every entry that a replica with this summary lacks, and some that it has.
    ///
    /// The result reveals the gossip key, so it must be sent to members only.
    pub fn missing_from(&self, summary: &Summary) -> Vec<SignedEntry> {
        self.entries
            .values()
            .filter(|entry| self.summary.0[entry.bucket()] != summary.0[entry.bucket()])
            .map(|entry| entry.signed.clone())
            .collect()
    }

    /// Returns a statement that supersedes the current value of `key`, even if `now` is earlier.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn set(
        &self,
        key: String,
        value: Option<serde_json::Value>,
        now: Timestamp,
    ) -> Result<Statement, Error> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || key.contains(char::is_control) {
            return Err(Error::InvalidKey);
        }
        let value = value.map(|value| value.to_string());
        if value
            .as_ref()
            .is_some_and(|value| value.len() > VALUE_BYTES_MAX)
        {
            return Err(Error::TooLarge(key));
        }

        let mut version = version_at(now);
        if let Some(current) = self.entries.get(&Slot::Setting(key.clone())) {
            if current.version() > version + VERSION_LEAD_MAX {
                return Err(Error::InvalidVersion(current.signer));
            }
            version = version.max(current.version() + 1);
        }
        Ok(Statement::Set {
            key,
            version,
            value,
        })
    }

    /// Returns the entries of an administrator. They become invalid when it is revoked, unless
    /// they are signed again.
    pub fn adopt(&self, administrator: NodeId, now: Timestamp) -> Vec<Body> {
        let mut bodies = Vec::new();
        for entry in self
            .entries
            .values()
            .filter(|entry| entry.signer == administrator)
        {
            let mut body = entry.body.clone();
            if let Statement::Set { version, .. } = &mut body.statement
                && *version > version_at(now) + VERSION_LEAD_MAX
            {
                *version = version_at(now);
            }
            bodies.push(body);
        }
        bodies
    }

    /// Adds entries from any source, and drops those that lose their authority as a result.
    ///
    /// Returns the number of entries refused as unauthorised or over a limit. If one is forged, all
    /// are refused.
    pub fn merge(&mut self, mut entries: Vec<SignedEntry>) -> usize {
        let mut known: BTreeSet<_> = self.entries.values().map(|entry| entry.hash).collect();
        entries.retain(|entry| known.insert(entry.hash()));
        let offered = entries.len();
        let mut incoming: Vec<_> = entries.into_iter().filter_map(Entry::decode).collect();

        // An entry may depend on others in the same batch for its authority.
        let trust = self.evaluate(&incoming);
        let is_authorised = |entry: &Entry| trust.authorises(entry.signer, &entry.body.statement);
        incoming.retain(is_authorised);

        // Verify from the root down, so that an outsider cannot cause thousands of verifications.
        incoming.sort_by_key(|entry| trust.depth(entry.signer));
        if !incoming
            .iter()
            .all(|entry| entry.signed.verify(self.cluster))
        {
            return offered;
        }
        self.entries.retain(|_, entry| is_authorised(entry));

        let mut refused = offered - incoming.len();
        let mut bytes = self.bytes();
        for entry in incoming {
            bytes += entry.signed.bytes();
            if bytes > BYTES_MAX && trust.invitation(entry.signer).is_some_and(|i| !i.closed) {
                refused += 1;
                continue;
            }

            let slot = entry.slot();
            let rank = |entry: &Entry| (entry.version(), entry.hash);
            if self
                .entries
                .get(&slot)
                .is_none_or(|current| rank(current) < rank(&entry))
            {
                self.entries.insert(slot, Arc::new(entry));
            }
        }

        let audited = self
            .entries
            .keys()
            .filter(|slot| matches!(slot, Slot::Audit(..)))
            .count();
        for _ in AUDIT_MAX..audited {
            self.entries.pop_first();
        }

        self.trust = self.evaluate(&[]);
        self.summary = self.summarise();
        refused
    }

    fn evaluate(&self, incoming: &[Entry]) -> Trust {
        let all = self.entries.values().map(Arc::as_ref).chain(incoming);
        let entries: Vec<_> = all.map(|entry| (entry.signer, &entry.body)).collect();
        Trust::new(self.cluster, &entries)
    }

    fn summarise(&self) -> Summary {
        let mut buckets: [Vec<u8>; BUCKETS] = Default::default();
        for entry in self.entries.values() {
            buckets[entry.bucket()].extend(entry.hash);
        }
        Summary(buckets.map(|hashes| digest64(&hashes)))
    }
}

impl Entry {
    fn decode(signed: SignedEntry) -> Option<Entry> {
        let (signer, body) = signed.decode()?;
        if matches!(body.statement, Statement::Admit(_))
            && (signed.bytes() > ADMISSION_BYTES_MAX || body.author.parse::<NodeName>().is_err())
        {
            return None;
        }
        Some(Entry {
            hash: signed.hash(),
            signed,
            signer,
            body,
        })
    }

    fn slot(&self) -> Slot {
        match &self.body.statement {
            Statement::Set { key, .. } => Slot::Setting(key.clone()),
            Statement::Audit { .. } => Slot::Audit(self.body.time, self.hash),
            Statement::Admit(node) => Slot::Admission(self.signer, *node),
            Statement::Invite(_) | Statement::Revoke(_) => Slot::Immutable(self.hash),
        }
    }

    fn version(&self) -> u64 {
        match self.body.statement {
            Statement::Set { version, .. } => version,
            _ => 0,
        }
    }

    fn bucket(&self) -> usize {
        usize::from(self.hash[0]) % BUCKETS
    }
}

fn version_at(time: Timestamp) -> u64 {
    time.0.max(0) as u64
}
