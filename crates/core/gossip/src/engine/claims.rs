//! Replication of claims: short-lived reservations for jobs that are not yet visible in a node's
//! metrics.
//!
//! Claims are flooded over ring links, and the latest version per claimant and number wins. A
//! cancelled claim remains as a tombstone until it would have expired, so that a delayed copy
//! cannot restore it. Claimant and target are identified by session tag and resolved when a
//! snapshot is taken, so a claim may arrive before either node's record.

use super::flush::PacketBuilder;
use super::link::Link;
use super::members::{Handle, tag};
use super::{Engine, consts};
use crate::time::{Version, ticks};
use crate::wire::packet::{CLAIM_BYTES_MAX, CLAIM_TICKS_MAX, Claim, section, section_header};
use crate::wire::{Malformed, Reader};
use peermon_model::limits::{CLAIMS_MAX, CLAIMS_PER_NODE_MAX};
use peermon_model::{ClaimEntry, Instant, NodeId, Resources, TokenBucket};
use std::collections::BTreeMap;
use std::time::Duration;

/// The claimant's session tag and the claim number.
pub(crate) type ClaimKey = (u32, u16);

/// The reason a claim operation failed. A failed operation has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimError {
    /// The target node is not in the table.
    NoSuchNode,
    /// The claim has expired or does not belong to this node.
    NoSuchClaim,
    /// The per-node or cluster-wide claim limit has been reached.
    TooMany,
    /// This node has exceeded the rate limit for claim updates.
    RateLimited,
}

/// The claim table and its rate limits.
#[derive(Debug)]
pub(super) struct Claims {
    table: BTreeMap<ClaimKey, Claim>,
    /// Updates accepted from each claimant in the current second.
    updates: BTreeMap<u32, u32>,
    /// The most recently allocated local claim number.
    last_number: u16,
    /// Token bucket for local updates.
    update_limit: TokenBucket,
}

impl Claim {
    fn key(&self) -> ClaimKey {
        (self.claimant, self.number)
    }

    /// Returns the ticks until expiry, or 0 if the claim has expired.
    fn remaining_ticks(&self, now: Version) -> u32 {
        self.ttl
            .saturating_add_signed(self.version.ticks_since(now))
            .min(self.ttl)
    }
}

impl Claims {
    pub(super) fn new(now: Instant) -> Self {
        Claims {
            table: BTreeMap::new(),
            updates: BTreeMap::new(),
            last_number: 0,
            update_limit: TokenBucket::new(consts::CLAIMS_PER_SECOND, consts::CLAIM_BURST, now),
        }
    }

    fn by_claimant(&self, claimant: u32) -> impl Iterator<Item = &Claim> {
        self.table
            .range((claimant, 0)..=(claimant, u16::MAX))
            .map(|(_, claim)| claim)
    }

    /// Allocates an unused local claim number.
    fn next_number(&mut self, local_tag: u32) -> u16 {
        // Terminates because the claim limit is far below `u16::MAX`.
        loop {
            self.last_number = self.last_number.wrapping_add(1);
            if !self.table.contains_key(&(local_tag, self.last_number)) {
                return self.last_number;
            }
        }
    }
}

impl Link {
    /// Returns whether claims are flooded over this link.
    fn carries_claims(&self) -> bool {
        self.ring || self.peer_ring || self.listener
    }
}

impl Engine {
    /// Claims `resources` on each of `nodes` and returns the claim numbers.
    ///
    /// `ttl` is capped at [`peermon_model::limits::CLAIM_SECONDS_MAX`]. CPUs are rounded up to
    /// eighths, memory to MiB and GPUs to integers.
    ///
    /// # Errors
    ///
    /// Fails without making any claim if a node is unknown or a count or rate limit would be
    /// exceeded.
    pub fn claim(
        &mut self,
        now: Instant,
        nodes: &[NodeId],
        resources: &Resources,
        ttl: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        self.replace_claims(now, &[], nodes, resources, ttl)
    }

    /// Renews a local claim for `ttl` from now, optionally changing its resources.
    ///
    /// # Errors
    ///
    /// Returns [`ClaimError::NoSuchClaim`] or [`ClaimError::RateLimited`].
    pub fn renew_claim(
        &mut self,
        now: Instant,
        number: u16,
        resources: Option<&Resources>,
        ttl: Duration,
    ) -> Result<(), ClaimError> {
        let old = self.updatable_claim(now, number)?;
        self.take_claim_tokens(now, 1)?;
        let resources = resources.copied().unwrap_or_else(|| resources_of(&old));
        let version = self.next_claim_version(now, &old);
        self.store_and_flood_claim(
            now,
            None,
            with_resources(Claim { version, ..old }, &resources, ttl),
        );
        Ok(())
    }

    /// Replaces the local claims `previous` with claims on `nodes`, which must be distinct.
    ///
    /// A previous claim on one of `nodes` keeps its number. The others are cancelled, or ignored if
    /// they have expired. Returns the claim numbers in the order of `nodes`.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::claim`], leaving the previous claims in place.
    pub fn replace_claims(
        &mut self,
        now: Instant,
        previous: &[u16],
        nodes: &[NodeId],
        resources: &Resources,
        ttl: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        let local_tag = tag(&self.identity.salt);
        let tags = self.claim_tags(nodes)?;
        self.remove_expired_claims(now);

        let mut obsolete = BTreeMap::new();
        for number in previous {
            match self.updatable_claim(now, *number) {
                Ok(claim) => drop(obsolete.insert(claim.node, claim)),
                Err(ClaimError::NoSuchClaim) => {}
                Err(e) => return Err(e),
            }
        }

        let reused: Vec<Option<Claim>> = tags.iter().map(|node| obsolete.remove(node)).collect();
        let added = reused.iter().filter(|k| k.is_none()).count();
        if self.claims.by_claimant(local_tag).count() + added > CLAIMS_PER_NODE_MAX
            || self.claims.table.len() + added > CLAIMS_MAX
        {
            return Err(ClaimError::TooMany);
        }
        self.take_claim_tokens(now, tags.len() + obsolete.len())?;

        obsolete
            .into_values()
            .for_each(|old| self.store_tombstone(now, old));
        let numbers = tags.into_iter().zip(reused).map(|(node, reused)| {
            let (number, version) = match reused {
                Some(old) => (old.number, self.next_claim_version(now, &old)),
                None => (self.claims.next_number(local_tag), self.now_version(now)),
            };
            let empty = Claim {
                claimant: local_tag,
                number,
                node,
                version,
                ttl: 0,
                cpus: 0,
                mem: 0,
                gpus: 0,
            };
            self.store_and_flood_claim(now, None, with_resources(empty, resources, ttl));
            number
        });
        Ok(numbers.collect())
    }

    fn claim_tags(&self, nodes: &[NodeId]) -> Result<Vec<u32>, ClaimError> {
        let tags = nodes.iter().map(|id| {
            let m = self
                .members
                .handle(id.nid())
                .map(|h| self.members.at(h))
                .filter(|m| m.record().id == *id);
            m.map(super::members::Member::tag)
                .ok_or(ClaimError::NoSuchNode)
        });
        tags.collect()
    }

    /// Cancels a local claim.
    ///
    /// # Errors
    ///
    /// Returns [`ClaimError::NoSuchClaim`], or [`ClaimError::RateLimited`] if this particular claim
    /// was just updated many times.
    pub fn cancel_claim(&mut self, now: Instant, number: u16) -> Result<(), ClaimError> {
        let old = self.updatable_claim(now, number)?;
        // Overdraw the bucket if necessary, because callers do not retry cancellations. The number
        // of claims bounds the debt.
        self.claims.update_limit.refill(now);
        self.claims.update_limit.charge(1.0, f64::INFINITY);
        self.store_tombstone(now, old);
        Ok(())
    }

    fn store_tombstone(&mut self, now: Instant, old: Claim) {
        let version = self.next_claim_version(now, &old);
        self.store_and_flood_claim(
            now,
            None,
            Claim {
                version,
                ttl: old.remaining_ticks(version),
                cpus: 0,
                mem: 0,
                gpus: 0,
                ..old
            },
        );
    }

    /// Returns an active local claim if it can be updated.
    ///
    /// Each update within a tick advances the version, which must stay within the range that peers
    /// accept.
    fn updatable_claim(&self, now: Instant, number: u16) -> Result<Claim, ClaimError> {
        let now_version = self.now_version(now);
        let stored = self
            .claims
            .table
            .get(&(tag(&self.identity.salt), number))
            .copied();
        let claim = stored
            .filter(|c| c.remaining_ticks(now_version) > 0 && !c.is_cancelled())
            .ok_or(ClaimError::NoSuchClaim)?;
        if claim.version.ticks_since(now_version) >= consts::FUTURE_TICKS / 2 {
            Err(ClaimError::RateLimited)
        } else {
            Ok(claim)
        }
    }

    /// Returns a version newer than that of `old`, even within the same tick.
    fn next_claim_version(&self, now: Instant, old: &Claim) -> Version {
        let now_version = self.now_version(now);
        if now_version.newer_than(old.version) {
            now_version
        } else {
            Version(old.version.0.wrapping_add(1))
        }
    }

    fn take_claim_tokens(&mut self, now: Instant, n: usize) -> Result<(), ClaimError> {
        if !self.claims.update_limit.try_take(n as f64, now) {
            return Err(ClaimError::RateLimited);
        }
        Ok(())
    }

    pub(super) fn read_claims(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        while !reader.is_empty() {
            let claim = Claim::read(&mut reader)?;
            self.counters.claims_received += 1;
            self.handle_claim(now, link_id, claim);
        }
        Ok(())
    }

    /// Stores and forwards a received claim if it is new and within the limits.
    fn handle_claim(&mut self, now: Instant, link_id: usize, claim: Claim) {
        let (key, now_version) = (claim.key(), self.now_version(now));
        if claim.version.ticks_since(now_version) > consts::FUTURE_TICKS {
            self.counters.dropped_claims += 1;
            return;
        }

        let stored = self.claims.table.get(&key).map(|h| h.version);
        if stored == Some(claim.version) {
            // The peer already has this version.
            self.link(link_id).claims.remove(&key);
        }
        if stored.is_some_and(|version| !claim.version.newer_than(version))
            || claim.remaining_ticks(now_version) == 0
        {
            return;
        }

        let is_new = stored.is_none();
        let is_local = claim.claimant == tag(&self.identity.salt);
        let full = is_new
            && (self.claims.table.len() >= CLAIMS_MAX
                || self.claims.by_claimant(claim.claimant).count() >= CLAIMS_PER_NODE_MAX);
        let updates = self
            .claims
            .updates
            .get(&claim.claimant)
            .copied()
            .unwrap_or_default();
        // The local node is authoritative for its own claims.
        if is_local || full || updates >= consts::CLAIM_UPDATES_PER_SECOND {
            self.counters.dropped_claims += 1;
            return;
        }

        self.claims.updates.insert(claim.claimant, updates + 1);
        self.counters.claims_new += 1;
        self.store_and_flood_claim(now, Some(link_id), claim);
    }

    /// Stores a claim and queues it on all eligible links except `from`.
    fn store_and_flood_claim(&mut self, now: Instant, from: Option<usize>, claim: Claim) {
        let key = claim.key();
        self.claims.table.insert(key, claim);

        for link_id in self.link_indices() {
            let Some(link) = &self.links[link_id] else {
                continue;
            };
            let (carries, forwards) = (link.carries_claims(), self.forwards_claim(link, &claim));
            let delay = self.jittered(consts::CLAIM_DELAY);
            let link = self.link(link_id);
            if Some(link_id) == from {
                link.claims.remove(&key);
            } else if !carries {
                // The link needs a full sync if it later becomes a ring link.
                link.claims_synced = false;
            } else if forwards {
                link.claims.insert(key);
                link.flush_by(now + delay);
            }
        }
    }

    /// Returns whether `claim` is relevant to the peer. Another zone needs only claims on its own
    /// nodes and on exported nodes.
    fn forwards_claim(&self, link: &Link, claim: &Claim) -> bool {
        if !link.is_inter_zone() {
            return true;
        }
        let Some(handle) = self.member_by_tag(claim.node) else {
            return false;
        };
        self.members.at(handle).zone == link.zone || self.is_visible_to(link, handle)
    }

    fn member_by_tag(&self, tag: u32) -> Option<Handle> {
        self.members.with_tag(tag).next()
    }

    /// Queues all unexpired claims on a link that has started to carry claims.
    pub(super) fn sync_claims(&mut self, now: Instant, link_id: usize) {
        let Some(link) = self.links[link_id]
            .as_ref()
            .filter(|l| l.carries_claims() && !l.claims_synced)
        else {
            return;
        };
        let now_version = self.now_version(now);
        let active = self
            .claims
            .table
            .values()
            .filter(|c| c.remaining_ticks(now_version) > 0 && self.forwards_claim(link, c));
        let keys: Vec<ClaimKey> = active.map(Claim::key).collect();

        let link = self.link(link_id);
        link.claims_synced = true;
        link.claims.extend(keys);
    }

    /// Writes as many queued claims as fit into the packet.
    pub(super) fn write_claims(
        &mut self,
        now: Instant,
        link_id: usize,
        builder: &mut PacketBuilder,
    ) {
        let now_version = self.now_version(now);
        let mut body = Vec::new();
        while let Some(key) = self.link(link_id).claims.pop_first() {
            // Send the current state, which may have changed since the claim was queued.
            let Some(claim) = self
                .claims
                .table
                .get(&key)
                .filter(|c| c.remaining_ticks(now_version) > 0)
            else {
                continue;
            };
            if body.len() + CLAIM_BYTES_MAX + section_header(1000) > builder.remaining() {
                self.link(link_id).claims.insert(key);
                break;
            }
            claim.write(&mut body);
            builder.sent.claims.push(key);
            self.counters.claims_sent += 1;
        }
        builder.add_section(section::CLAIM, &body);
    }

    /// Resets the receive rate limits and removes expired claims. Runs once a second.
    pub(super) fn maintain_claims(&mut self, now: Instant) {
        self.claims.updates.clear();
        self.remove_expired_claims(now);
        let table = &self.claims.table;
        for link in self.links.iter_mut().flatten() {
            link.claims.retain(|key| table.contains_key(key));
        }
    }

    fn remove_expired_claims(&mut self, now: Instant) {
        let now_version = self.now_version(now);
        // A version far in the future results from a clock step or wraparound.
        self.claims.table.retain(|_, c| {
            c.remaining_ticks(now_version) > 0
                && c.version.ticks_since(now_version) <= 2 * consts::FUTURE_TICKS
        });
    }

    /// Turns all claims of an ended session into tombstones.
    pub(super) fn cancel_session_claims(&mut self, claimant: u32) {
        for (_, claim) in self
            .claims
            .table
            .range_mut((claimant, 0)..=(claimant, u16::MAX))
        {
            (claim.cpus, claim.mem, claim.gpus) = (0, 0, 0);
        }
    }

    /// Returns the active claims for a snapshot. Claims are hidden while their claimant is not up.
    pub(super) fn claim_entries(&self, now: Instant) -> Vec<ClaimEntry> {
        let clock = self.clock.at(now);
        let now_version = clock.version();
        let entry = |claim: &Claim| {
            let node = self.members.get(self.member_by_tag(claim.node)?)?;
            let claimant = self
                .member_by_tag(claim.claimant)
                .and_then(|h| self.members.get(h));
            let is_active = claim.remaining_ticks(now_version) > 0
                && !claim.is_cancelled()
                && claimant.is_none_or(super::members::Member::is_up);
            is_active.then(|| ClaimEntry {
                by: claimant.map(|m| m.record().id),
                claimant: claim.claimant,
                number: claim.number,
                node: node.record().id,
                resources: resources_of(claim),
                age: claim.version.age(clock),
                ttl: Duration::from_secs_f64(
                    f64::from(claim.ttl) / crate::time::TICKS_PER_SECOND as f64,
                ),
            })
        };
        self.claims.table.values().filter_map(entry).collect()
    }
}

/// Returns `claim` with the given resources and TTL, converted to wire units.
fn with_resources(claim: Claim, resources: &Resources, ttl: Duration) -> Claim {
    // Float-to-integer casts saturate and map NaN to zero.
    let (cpus, mem, gpus) = (
        (resources.cpus * 8.0).ceil() as u16,
        (resources.mem / MIB).ceil() as u32,
        resources.gpus.ceil() as u16,
    );
    Claim {
        ttl: ticks(ttl).clamp(1, CLAIM_TICKS_MAX),
        cpus,
        mem,
        gpus,
        ..claim
    }
}

fn resources_of(claim: &Claim) -> Resources {
    Resources {
        cpus: f64::from(claim.cpus) / 8.0,
        mem: f64::from(claim.mem) * MIB,
        gpus: claim.gpus.into(),
    }
}

const MIB: f64 = 1024.0 * 1024.0;

#[cfg(test)]
mod tests;
