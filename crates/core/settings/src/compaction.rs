//! Finds the entries that are no longer needed, and says which ones a [`Compaction`] has dropped.

use crate::entry::{Entry, stream};
use crate::replica::{VERSION_LEAD_MAX, version_at};
use crate::{Compaction, Error, Horizon, Position, Replica, Statement, Trust};
use peermon_api::statement::{FORGOTTEN, ROSTER};
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a node that was forgotten or replaced can return without a new invitation.
pub const DEPARTURE_GRACE: Duration = Duration::from_hours(30 * 24);
/// How long an expired setting is kept, in case the clocks that say so are wrong.
const EXPIRY_GRACE: Duration = Duration::from_hours(24);
/// The age at which the position of a stream becomes part of [`Horizon::floor`]. The first changes of a
/// stream are lost only if no administrator node hears of them for this long.
const POSITION_RETENTION: Duration = Duration::from_hours(90 * 24);
/// Less garbage than this is not worth a change that every node must fetch.
const GARBAGE_BYTES_MIN: usize = 16 << 10;
/// Nor is less than this fraction of the entries that a compaction has to list.
const GARBAGE_DIVISOR: usize = 8;

/// The most earlier writers that one setting records.
const REPLACED_MAX: usize = 32;

/// The entries of a replica that are no longer needed.
#[derive(Debug)]
pub struct Garbage {
    hashes: BTreeSet<u64>,
    /// Their size.
    pub bytes: usize,
    /// The size of the other entries that a compaction lists.
    needed_bytes: usize,
}

impl Garbage {
    /// Returns whether there is enough of it for a compaction.
    pub fn is_worth_compacting(&self) -> bool {
        self.bytes >= GARBAGE_BYTES_MIN.max(self.needed_bytes / GARBAGE_DIVISOR)
    }
}

impl Replica {
    /// Returns what this replica has seen, including what has been replaced or compacted away.
    pub fn horizon(&self) -> Horizon {
        let mut horizon = Horizon::default();
        for compaction in self.entries().filter_map(Entry::compaction) {
            horizon.extend(&compaction.seen);
        }
        let entries = self.entries().filter(|e| e.is_compactable(self.trust()));
        for Position(stream, serial) in entries.flat_map(Entry::positions) {
            horizon
                .streams
                .insert(stream, horizon.of(stream).max(serial));
        }
        horizon
    }

    /// Returns the positions that the successor of `entry` must record, by stream.
    pub(crate) fn replaced_with(&self, entry: &Entry) -> BTreeMap<u64, u64> {
        let mut positions = Vec::from_iter(entry.positions());
        positions.sort_by_key(|position| position.1);
        // The oldest are the most likely to be in a compaction already.
        let excess = positions.len().saturating_sub(REPLACED_MAX);
        let latest = positions.into_iter().skip(excess);
        latest
            .map(|Position(stream, serial)| (stream, serial))
            .collect()
    }

    /// Returns the position for the next change that `signer` signs in one run of a daemon.
    ///
    /// `run` is a random value that only that run and its clients know. Entries show only its hash,
    /// so that another node cannot make a client sign in the same stream.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidPosition`] if an entry has one that no clock can have produced.
    pub fn next_position(
        &self,
        signer: NodeId,
        run: NodeId,
        now: Timestamp,
    ) -> Result<Position, Error> {
        let run = peermon_trust::digest64(&run.0);
        let horizon = self.horizon();
        let last = horizon
            .of(stream(signer, run))
            .max(horizon.of(signer.nid()));
        if last > version_at(now) + VERSION_LEAD_MAX {
            return Err(Error::InvalidPosition);
        }
        // Following the clock tells later compactions how old the stream is.
        Ok(Position(run, version_at(now).max(last + 1)))
    }

    /// Finds the tombstones, and what remains of revoked nodes.
    ///
    /// `now` adds expired settings and the admissions of nodes that were forgotten or replaced. It
    /// must be a time on which most members agree, so that no single clock deletes anything.
    pub fn garbage(&self, now: Option<Timestamp>) -> Garbage {
        let cutoff = now.map(|now| {
            if self.is_short_of_space() {
                now
            } else {
                now - EXPIRY_GRACE
            }
        });
        let departed = self.departed(cutoff);
        let admitted = self.needed_admissions(&departed);

        let mut garbage = Garbage {
            hashes: BTreeSet::new(),
            bytes: 0,
            needed_bytes: 0,
        };
        for entry in self.entries().filter(|e| e.is_compactable(self.trust())) {
            let is_garbage = match &entry.body.statement {
                Statement::Set { value: None, .. } => true,
                Statement::Set { key, .. } => {
                    let subject = node_in(key, ROSTER.as_str());
                    entry.has_expired(cutoff) || subject.is_some_and(|id| departed.contains(&id))
                }
                Statement::Admit(admission) => !admitted.contains(&admission.node),
                Statement::Invite(terms) => self
                    .trust()
                    .invitation(terms.id)
                    .is_some_and(|state| state.closed && state.admitted.is_disjoint(&admitted)),
                _ => false,
            };
            if is_garbage {
                garbage.hashes.insert(entry.short_hash());
                garbage.bytes += entry.signed.bytes();
            } else {
                garbage.needed_bytes += entry.signed.bytes();
            }
        }
        garbage
    }

    /// Returns a statement that drops the garbage and the earlier compactions within `seen`, which is
    /// this replica's [`Replica::horizon`] now or a moment ago.
    pub fn compaction(&self, mut seen: Horizon, garbage: &Garbage, now: Timestamp) -> Compaction {
        let members = self.members();
        let current = members.recorded.keys().chain(members.admitted.keys());
        let current: BTreeSet<_> = current.map(NodeId::nid).collect();
        let oldest = version_at(now - POSITION_RETENTION);
        let is_former = |node: &u64, serial: &mut u64| *serial < oldest && !current.contains(node);
        let former = seen
            .streams
            .extract_if(.., is_former)
            .map(|(_, serial)| serial);
        seen.floor = former.fold(seen.floor, u64::max);

        let covered = self
            .entries()
            .filter(|entry| entry.is_compactable(self.trust()) && seen.contains(entry.position()));
        let needed = covered.filter(|entry| entry.compaction().is_none());
        let mut kept: BTreeSet<_> = needed.map(Entry::short_hash).collect();
        kept.retain(|hash| !garbage.hashes.contains(hash));
        Compaction { seen, kept }
    }

    /// Returns the nodes that are revoked, or whose grace has ended.
    fn departed(&self, cutoff: Option<Timestamp>) -> BTreeSet<NodeId> {
        let mut departed = BTreeSet::from_iter(self.trust().revoked().keys().copied());
        let recorded = self.members().recorded;
        let is_urgent = cutoff.is_some() && self.is_short_of_admissions();
        for entry in self.entries() {
            let Statement::Set {
                key,
                value: Some(_),
                expires: Some(_),
                ..
            } = &entry.body.statement
            else {
                continue;
            };
            if is_urgent || entry.has_expired(cutoff) {
                // A forgotten node that has returned is in the roster again.
                let forgotten = node_in(key, FORGOTTEN.as_str());
                departed.extend(forgotten.filter(|id| !recorded.contains_key(id)));
                // Only the entry of a replaced node expires.
                departed.extend(node_in(key, ROSTER.as_str()));
            }
        }
        departed
    }

    /// Returns the admitted nodes that remain, and those on whose countersignatures they depend.
    fn needed_admissions(&self, departed: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut admitters = BTreeMap::<_, Vec<_>>::new();
        for entry in self.entries() {
            if let Statement::Admit(admission) = &entry.body.statement {
                admitters
                    .entry(admission.node)
                    .or_default()
                    .push(entry.signer);
            }
        }

        let remaining = admitters.keys().filter(|node| !departed.contains(node));
        let mut waiting = Vec::from_iter(remaining.copied());
        let mut needed = BTreeSet::new();
        while let Some(node) = waiting.pop() {
            if needed.insert(node) {
                waiting.extend(admitters.get(&node).into_iter().flatten());
            }
        }
        needed
    }
}

impl Horizon {
    fn of(&self, stream: u64) -> u64 {
        self.streams.get(&stream).copied().unwrap_or(self.floor)
    }

    fn contains(&self, Position(stream, serial): Position) -> bool {
        serial <= self.of(stream)
    }

    fn extend(&mut self, other: &Horizon) {
        let streams = self.streams.keys().chain(other.streams.keys());
        let highest = streams.map(|&stream| (stream, self.of(stream).max(other.of(stream))));
        self.streams = highest.collect();
        self.floor = self.floor.max(other.floor);
    }

    pub(crate) fn highest(&self) -> u64 {
        self.streams.values().copied().fold(self.floor, u64::max)
    }
}

impl Entry {
    pub(crate) fn compaction(&self) -> Option<&Compaction> {
        match &self.body.statement {
            Statement::Compact(compaction) => Some(compaction),
            _ => None,
        }
    }

    /// Returns whether one of `compactions` has dropped this entry.
    pub(crate) fn is_dropped_by(&self, compactions: &[&Entry], trust: &Trust) -> bool {
        let position = self.position();
        let others = compactions.iter().filter(|other| other.hash != self.hash);
        let mut others = others.filter_map(|other| other.compaction());
        others.any(|c| c.seen.contains(position) && !c.kept.contains(&self.short_hash()))
            && self.is_compactable(trust)
    }

    /// Nothing that gives or takes an administrator's authority can be compacted away, so a
    /// compaction can do no more than its author could by deleting settings and revoking members.
    fn is_compactable(&self, trust: &Trust) -> bool {
        match &self.body.statement {
            Statement::Set { .. } | Statement::Compact(_) | Statement::Unknown => true,
            Statement::Invite(terms) => !terms.admin,
            Statement::Admit(admission) => trust
                .invitation(admission.invitation)
                .is_some_and(|invitation| !invitation.terms.admin),
            Statement::Audit { .. } | Statement::Appoint(_) | Statement::Revoke(_) => false,
        }
    }

    fn has_expired(&self, cutoff: Option<Timestamp>) -> bool {
        match self.body.statement {
            Statement::Set {
                expires: Some(end), ..
            } => cutoff.is_some_and(|cutoff| end < cutoff),
            _ => false,
        }
    }
}

fn node_in(key: &str, prefix: &str) -> Option<NodeId> {
    key.strip_prefix(prefix)?.parse().ok()
}
