//! One member's copy of the entries.

use crate::entry::{Entry, NODE_SETTING_BYTES_MAX, SignedEntry};
use crate::people::names_person;
use crate::trust::Trust;
use crate::{Body, EntryId, NodeSetting, Statement};
use peermon_api::statement::{ROSTER, TOKEN_PREFIX, is_in_roster};
use peermon_model::{Members, NodeId, Timestamp};
use peermon_trust::{ClusterKey, derive_secret, digest64};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Size of the settings and invitations beyond which writers refuse additions. The rest of their
/// [`Budget`] is for tombstones, and for what other writers add at the same time.
const LIVE_BYTES_MAX: usize = 3 << 20;
/// The most entries of a revoked key that stay valid, which keeps the revocation within its limit.
const KEPT_MAX: usize = 12_000;
const KEY_BYTES_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Size of the value of a [`NodeSetting`], which leaves room for the rest of its entry.
const NODE_VALUE_BYTES_MAX: usize = NODE_SETTING_BYTES_MAX / 2;
/// Audit entries that are kept. The oldest are dropped.
const AUDIT_MAX: usize = 1000;
/// How far ahead of the clock a version may be for a writer to build on it. The bound moves with
/// the clock, so that the writer's own version can always be superseded in turn.
pub(crate) const VERSION_LEAD_MAX: u64 = 1 << 62;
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
    /// The value of this key is larger than this many bytes.
    #[error("the value of {0} is larger than {1} bytes; split or shorten it")]
    TooLarge(String, usize),
    /// This key signed a version that no clock can have produced.
    #[error("the node or person with the ID {0} gave this setting an invalid version; revoke it")]
    InvalidVersion(NodeId),
    /// An entry has a position for this node that no clock can have produced.
    #[error(
        "an administrator has signed an entry that blocks further changes on this node; use another \
         node, and revoke that administrator"
    )]
    InvalidPosition,
}

impl From<Error> for peermon_api::Error {
    fn from(error: Error) -> Self {
        peermon_api::Error::BadRequest(error.to_string())
    }
}

/// A replica holds one entry per slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Slot {
    /// Sorts first, so that the oldest audit entry is the first entry of the map.
    Audit(Timestamp, [u8; 32]),
    Setting(String),
    /// The invitation, the node and the signer.
    Admission(NodeId, NodeId, NodeId),
    Immutable([u8; 32]),
}

/// The limit that an entry counts against. Every replica enforces all of them, so whatever a node
/// has accepted, it can also store, load and send.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Budget {
    /// Settings, invitations for plain members and unknown statements.
    Settings,
    /// About 4,000 admissions. Members sign them, so they must not use the space of others.
    Admissions,
    NodeSettings,
    Roster,
    Closures,
    Compactions,
    /// Limited by [`AUDIT_MAX`] instead.
    Audit,
    /// What is never compacted, such as revocations. Each level of authority has its own, so that
    /// none can prevent its own revocation.
    LastingByRoot,
    LastingByPeople,
    LastingByNodes,
}

impl Budget {
    fn bytes_max(self) -> usize {
        match self {
            Budget::Settings => 4 << 20,
            Budget::Audit => usize::MAX,
            Budget::LastingByNodes => 1 << 20,
            _ => 2 << 20,
        }
    }
}

impl Replica {
    /// The most that all entries together can take, in bytes.
    pub const BYTES_MAX: usize = 23 << 20;

    /// Creates an empty replica.
    pub fn new(cluster: NodeId, initial_key: ClusterKey) -> Self {
        Replica {
            cluster,
            initial_key,
            entries: BTreeMap::new(),
            trust: Trust::evaluate(cluster, &[]).0,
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

    /// Sets the gossip key before any rotation.
    pub fn with_initial_key(self, initial_key: ClusterKey) -> Self {
        Replica {
            initial_key,
            ..self
        }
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

    /// Like [`Self::bodies`], with the key that signed each.
    pub fn signed_bodies(&self) -> impl Iterator<Item = (NodeId, &Body)> {
        let entries = self.entries.values();
        entries.map(|entry| (entry.signer, &entry.body))
    }

    /// Returns whether writers should refuse everything except deletions and revocations.
    pub fn is_full(&self) -> bool {
        let counted = self.entries_in(Budget::Settings);
        let live =
            counted.filter(|e| !matches!(e.body.statement, Statement::Set { value: None, .. }));
        live.map(|entry| entry.signed.bytes()).sum::<usize>() > LIVE_BYTES_MAX
    }

    /// Returns whether half of the space for settings is used.
    pub fn is_short_of_space(&self) -> bool {
        self.is_half_used(Budget::Settings)
    }

    pub(crate) fn is_short_of_admissions(&self) -> bool {
        self.is_half_used(Budget::Admissions)
    }

    fn is_half_used(&self, budget: Budget) -> bool {
        let bytes: usize = self.entries_in(budget).map(|e| e.signed.bytes()).sum();
        bytes > budget.bytes_max() / 2
    }

    fn entries_in(&self, budget: Budget) -> impl Iterator<Item = &Entry> {
        self.entries()
            .filter(move |entry| entry.budget(self.cluster) == budget)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().map(|entry| &**entry)
    }

    /// Returns the value of a setting, as JSON.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.entries.get(&Slot::Setting(key.into()))?.value()
    }

    /// Iterates over the settings whose keys start with `prefix`: the rest of the key, and the JSON.
    pub fn values<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let following = self.entries.range(Slot::Setting(prefix.into())..);
        let below = following.map_while(move |(slot, entry)| match slot {
            Slot::Setting(key) => Some((key.strip_prefix(prefix)?, entry)),
            _ => None,
        });
        below.filter_map(|(name, entry)| Some((name, entry.value()?)))
    }

    /// Returns the roster and the admitted nodes, without those that are revoked.
    pub fn members(&self) -> Members {
        let decode =
            |(id, text): (&str, &str)| Some((id.parse().ok()?, serde_json::from_str(text).ok()?));
        let mut recorded: BTreeMap<_, _> =
            self.values(ROSTER.as_str()).filter_map(decode).collect();
        recorded.retain(|id, _| !self.trust.revoked().contains_key(id));
        let admitted = self.trust.invitations().flat_map(|i| i.members.clone());
        Members {
            recorded,
            admitted: admitted.collect(),
        }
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
        expires: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Statement, Error> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || key.contains(char::is_control) {
            return Err(Error::InvalidKey);
        }
        let value = value.map(|value| value.to_string());
        let limit = match NodeSetting::parse(&key) {
            Some(_) => NODE_VALUE_BYTES_MAX,
            None => VALUE_BYTES_MAX,
        };
        if value.as_ref().is_some_and(|value| value.len() > limit) {
            return Err(Error::TooLarge(key, limit));
        }

        let mut version = version_at(now);
        let mut replaces = BTreeMap::new();
        if let Some(current) = self.entries.get(&Slot::Setting(key.clone())) {
            if current.version() > version + VERSION_LEAD_MAX {
                return Err(Error::InvalidVersion(current.signer));
            }
            version = version.max(current.version() + 1);
            replaces = self.replaced_with(current);
        }
        Ok(Statement::Set {
            key,
            version,
            value,
            expires,
            replaces,
        })
    }

    /// Returns the time for a new audit entry. That is `now`, unless the clock is so far behind that
    /// the full log would drop the entry at once.
    pub fn audit_time(&self, now: Timestamp) -> Timestamp {
        let times = Vec::from_iter(self.entries.keys().map_while(|slot| match slot {
            Slot::Audit(time, _) => Some(*time),
            _ => None,
        }));
        match times[..] {
            [oldest, .., newest] if times.len() >= AUDIT_MAX && now <= oldest => newest,
            _ => now,
        }
    }

    /// Returns the [`crate::Revocation::kept`] that leaves the changes of `keys` in force, and the
    /// keys of the settings that it omits.
    ///
    /// It omits their API tokens, their admissions of `expelled`, entries that could never be
    /// superseded, and the latest ones if there are too many.
    pub fn kept(
        &self,
        keys: &BTreeSet<NodeId>,
        expelled: &BTreeSet<NodeId>,
        now: Timestamp,
    ) -> (BTreeSet<EntryId>, Vec<String>) {
        let mut signed = Vec::from_iter(self.entries().filter(|e| keys.contains(&e.signer)));
        signed.retain(|entry| !entry.is_node_setting());
        signed.sort_by_key(|entry| entry.body.time);

        let highest = version_at(now) + VERSION_LEAD_MAX;
        let mut kept = BTreeSet::new();
        let mut omitted = Vec::new();
        for entry in signed {
            let is_wanted = match &entry.body.statement {
                Statement::Set {
                    key,
                    value: Some(_),
                    ..
                } if key.starts_with(TOKEN_PREFIX) => false,
                Statement::Set { version, .. } => *version <= highest,
                Statement::Admit(admission) => !expelled.contains(&admission.node),
                Statement::Compact(compaction) => compaction.seen.highest() <= highest,
                _ => true,
            };
            let is_plausible = entry.positions().all(|position| position.1 <= highest);
            if is_wanted && is_plausible && kept.len() < KEPT_MAX {
                kept.insert(entry.hash.into());
            } else if let Statement::Set { key, .. } = &entry.body.statement {
                omitted.push(key.clone());
            }
        }
        (kept, omitted)
    }

    /// Returns entries with which `node` can verify that it was revoked. They contain no secret.
    pub fn revocation_notice(&self, node: NodeId) -> Vec<SignedEntry> {
        let is_relevant = |entry: &&Arc<Entry>| match &entry.body.statement {
            Statement::Appoint(_) => true,
            Statement::Revoke(revocation) => {
                revocation.key_share.is_none() && revocation.nodes.contains_key(&node)
            }
            _ => false,
        };
        let entries = self.entries.values().filter(is_relevant);
        entries.map(|entry| entry.signed.clone()).collect()
    }

    /// Returns whether `entries` contain an administrator's revocation of `node`.
    pub fn is_revocation_notice(&self, entries: &[SignedEntry], node: NodeId) -> bool {
        let id = node.to_string();
        let may_revoke =
            |entry: &SignedEntry| entry.body.contains(r#""revoke":"#) && entry.body.contains(&id);
        if !entries.iter().any(may_revoke) {
            return false;
        }
        let mut merged = self.clone();
        merged.merge_from_stranger(entries.to_vec());
        merged.trust.revoked().contains_key(&node)
    }

    /// Adds entries from a member, and drops those that lose their authority as a result.
    ///
    /// Returns the number of entries refused as unauthorised or over a limit. If one is forged, all
    /// are refused.
    pub fn merge(&mut self, entries: Vec<SignedEntry>) -> usize {
        self.merge_if(entries, |_, _| true)
    }

    /// Like [`Self::merge`], for a peer that is not known to be a member. It can only pass on what
    /// administrators decided, which includes the admissions of administrator nodes.
    pub fn merge_from_stranger(&mut self, entries: Vec<SignedEntry>) -> usize {
        self.merge_if(entries, |trust, entry| match &entry.body.statement {
            Statement::Admit(admission) => trust
                .invitation(admission.invitation)
                .is_some_and(|invitation| invitation.terms.admin),
            _ => !entry.is_node_setting(),
        })
    }

    fn merge_if(
        &mut self,
        mut entries: Vec<SignedEntry>,
        is_wanted: impl Fn(&Trust, &Entry) -> bool,
    ) -> usize {
        let mut known: BTreeSet<_> = self.entries.values().map(|entry| entry.hash).collect();
        entries.retain(|entry| known.insert(entry.hash()));
        let offered = entries.len();
        if offered == 0 {
            return 0;
        }

        // An entry may depend on others in the same batch for its authority.
        let mut all: Vec<_> = self.entries.values().cloned().collect();
        let stored = all.len();
        all.extend(entries.into_iter().filter_map(Entry::decode).map(Arc::new));
        let (trust, authorised) = Trust::evaluate(self.cluster, &all);
        let incoming = authorised.iter().filter(|index| **index >= stored);
        let mut incoming: Vec<_> = incoming.map(|index| &all[*index]).collect();

        // They are ordered from the root down, so an outsider cannot cause many verifications.
        if !incoming.iter().all(|entry| entry.verify(self.cluster)) {
            return offered;
        }
        incoming.retain(|entry| is_wanted(&trust, entry));
        if incoming.is_empty() {
            return offered;
        }

        self.retain(&authorised);
        // A compaction counts only if it is stored, and it has a budget of its own.
        let (compactions, mut others): (Vec<_>, Vec<_>) = incoming
            .into_iter()
            .partition(|entry| entry.compaction().is_some());
        let mut inserted = self.insert(&compactions) + others.len();
        self.drop_compacted(&trust, &mut others);
        inserted -= others.len() - self.insert(&others);
        self.trim_audit_log();

        // What was left out above may have been the authority for other entries.
        let all: Vec<_> = self.entries.values().cloned().collect();
        let (trust, authorised) = Trust::evaluate(self.cluster, &all);
        self.retain(&authorised);
        self.trust = trust;
        self.summary = self.summarise();
        offered - inserted
    }

    /// Removes what the stored compactions have dropped, from the replica and from `incoming`.
    fn drop_compacted(&mut self, trust: &Trust, incoming: &mut Vec<&Arc<Entry>>) {
        let stored = self.entries.values().filter(|e| e.compaction().is_some());
        let stored = Vec::from_iter(stored.cloned());
        let compactions = Vec::from_iter(stored.iter().map(|entry| &**entry));
        self.entries
            .retain(|_, entry| !entry.is_dropped_by(&compactions, trust));
        incoming.retain(|entry| !entry.is_dropped_by(&compactions, trust));
    }

    /// Keeps the entries at these positions.
    fn retain(&mut self, positions: &[usize]) {
        let positions = BTreeSet::from_iter(positions);
        let mut position = 0;
        self.entries.retain(|_, _| {
            position += 1;
            positions.contains(&(position - 1))
        });
    }

    /// Stores each entry unless its slot has a later one. Returns how many were within the limits.
    fn insert(&mut self, incoming: &[&Arc<Entry>]) -> usize {
        let mut used = BTreeMap::<Budget, usize>::new();
        for entry in self.entries() {
            *used.entry(entry.budget(self.cluster)).or_default() += entry.signed.bytes();
        }

        let mut accepted = incoming.len();
        for entry in incoming {
            let slot = entry.slot();
            let current = self.entries.get(&slot);
            let rank = |entry: &Entry| (entry.version(), entry.hash);
            if current.is_some_and(|current| rank(current) > rank(entry)) {
                continue;
            }

            let budget = entry.budget(self.cluster);
            let replaced = current.filter(|current| current.budget(self.cluster) == budget);
            let freed = replaced.map_or(0, |current| current.signed.bytes());
            let used = used.entry(budget).or_default();
            let needed = *used - freed + entry.signed.bytes();
            if needed > budget.bytes_max() {
                accepted -= 1;
                continue;
            }
            *used = needed;
            self.entries.insert(slot, Arc::clone(entry));
        }
        accepted
    }

    fn trim_audit_log(&mut self) {
        let slots = self.entries.keys();
        let audited = slots.filter(|slot| matches!(slot, Slot::Audit(..))).count();
        for _ in AUDIT_MAX..audited {
            self.entries.pop_first();
        }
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
    fn budget(&self, cluster: NodeId) -> Budget {
        match &self.body.statement {
            Statement::Admit(_) => Budget::Admissions,
            Statement::Audit { .. } => Budget::Audit,
            Statement::Compact(_) => Budget::Compactions,
            Statement::Set { .. } if self.is_node_setting() => Budget::NodeSettings,
            Statement::Set { key, .. } if is_in_roster(key) => Budget::Roster,
            Statement::Set { .. } | Statement::Unknown => Budget::Settings,
            Statement::Invite(terms) if !terms.admin => Budget::Settings,
            Statement::Revoke(revocation) if revocation.is_closure() => Budget::Closures,
            _ if self.signer == cluster => Budget::LastingByRoot,
            _ if names_person(self) => Budget::LastingByPeople,
            _ => Budget::LastingByNodes,
        }
    }

    fn value(&self) -> Option<&str> {
        match &self.body.statement {
            Statement::Set { value, .. } => value.as_deref(),
            _ => None,
        }
    }

    fn slot(&self) -> Slot {
        match &self.body.statement {
            Statement::Set { key, .. } => Slot::Setting(key.clone()),
            Statement::Audit { .. } => Slot::Audit(self.body.time, self.hash),
            Statement::Admit(admission) => {
                Slot::Admission(admission.invitation, admission.node, self.signer)
            }
            _ => Slot::Immutable(self.hash),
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

pub(crate) fn version_at(time: Timestamp) -> u64 {
    time.0.max(0) as u64
}
