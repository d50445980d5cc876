//! Replication of claims: short-lived reservations for jobs that are not yet visible in a node's
//! metrics.
//!
//! Claims are last-writer-wins registers (Johnson and Thomas, RFC 677), one per claimant and
//! number, flooded over ring links. A cancelled claim remains as a tombstone until it would have
//! expired, so that a delayed copy cannot restore it. Claimant and target are identified by session
//! tag and resolved when a snapshot is taken, so a claim may arrive before either node's record.

use super::Section;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{ClaimKey, Handle, LinkId};
use crate::link::Link;
use crate::members::Member;
use crate::time::{TICKS_PER_SECOND, Version, ticks};
use crate::wire::Malformed;
use crate::wire::packet::{CLAIM_BYTES_MAX, CLAIM_TICKS_MAX, Claim, section_header};
use peermon_model::limits::{CLAIMS_MAX, CLAIMS_PER_NODE_MAX};
use peermon_model::{ClaimEntry, Instant, NodeId, Resources, TokenBucket};
use std::collections::BTreeMap;
use std::time::Duration;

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
pub(crate) struct Claims {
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
    pub(crate) fn new(now: Instant) -> Self {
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

    pub(crate) fn renew(
        &mut self,
        cx: &mut Context,
        now: Instant,
        number: u16,
        resources: Option<&Resources>,
        ttl: Duration,
    ) -> Result<(), ClaimError> {
        let old = self.updatable(cx, now, number)?;
        self.take_claim_tokens(now, 1)?;
        let resources = resources.copied().unwrap_or_else(|| resources_of(&old));
        let version = cx.now_version(now).or_after(old.version);
        let claim = with_resources(Claim { version, ..old }, &resources, ttl);
        self.flood(cx, now, None, claim);
        Ok(())
    }

    pub(crate) fn replace(
        &mut self,
        cx: &mut Context,
        now: Instant,
        previous: &[u16],
        nodes: &[NodeId],
        resources: &Resources,
        ttl: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        let local_tag = cx.keys.tag();
        let tags = claim_tags(cx, nodes)?;
        self.remove_expired_claims(cx, now);

        let mut obsolete = BTreeMap::new();
        for number in previous {
            match self.updatable(cx, now, *number) {
                Ok(claim) => drop(obsolete.insert(claim.node, claim)),
                Err(ClaimError::NoSuchClaim) => {}
                Err(e) => return Err(e),
            }
        }

        let reused: Vec<Option<Claim>> = tags.iter().map(|node| obsolete.remove(node)).collect();
        let added = reused.iter().filter(|k| k.is_none()).count();
        if self.by_claimant(local_tag).count() + added > CLAIMS_PER_NODE_MAX
            || self.table.len() + added > CLAIMS_MAX
        {
            return Err(ClaimError::TooMany);
        }
        self.take_claim_tokens(now, tags.len() + obsolete.len())?;

        obsolete
            .into_values()
            .for_each(|old| self.store_tombstone(cx, now, old));
        let numbers = tags.into_iter().zip(reused).map(|(node, reused)| {
            let (number, version) = match reused {
                Some(old) => (old.number, cx.now_version(now).or_after(old.version)),
                None => (self.next_number(local_tag), cx.now_version(now)),
            };
            let empty = Claim {
                claimant: local_tag,
                number,
                node,
                version,
                ..Claim::default()
            };
            self.flood(cx, now, None, with_resources(empty, resources, ttl));
            number
        });
        Ok(numbers.collect())
    }

    pub(crate) fn cancel(
        &mut self,
        cx: &mut Context,
        now: Instant,
        number: u16,
    ) -> Result<(), ClaimError> {
        let old = self.updatable(cx, now, number)?;
        // Overdraw the bucket if necessary, because callers do not retry cancellations. The number
        // of claims bounds the debt.
        self.update_limit.refill(now);
        self.update_limit.charge(1.0, f64::INFINITY);
        self.store_tombstone(cx, now, old);
        Ok(())
    }

    fn store_tombstone(&mut self, cx: &mut Context, now: Instant, mut claim: Claim) {
        let version = cx.now_version(now).or_after(claim.version);
        (claim.version, claim.ttl) = (version, claim.remaining_ticks(version));
        claim.cpus = 0;
        claim.mem = 0;
        claim.gpus = 0;
        self.flood(cx, now, None, claim);
    }

    /// Returns an active local claim if it can be updated.
    ///
    /// Each update within a tick advances the version, which must stay within the range that peers
    /// accept.
    fn updatable(&self, cx: &Context, now: Instant, number: u16) -> Result<Claim, ClaimError> {
        let now_version = cx.now_version(now);
        let stored = self.table.get(&(cx.keys.tag(), number)).copied();
        let claim = stored
            .filter(|c| c.remaining_ticks(now_version) > 0 && !c.is_cancelled())
            .ok_or(ClaimError::NoSuchClaim)?;
        let is_in_range = claim.version.ticks_since(now_version) < consts::FUTURE_TICKS / 2;
        is_in_range.then_some(claim).ok_or(ClaimError::RateLimited)
    }

    pub(crate) fn read(&mut self, cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
        let Section(now, link_id, mut reader) = input;
        while !reader.is_empty() {
            let claim = Claim::read(&mut reader)?;
            cx.counters.claims_received += 1;
            self.handle_claim(cx, now, link_id, claim);
        }
        Ok(())
    }

    /// Stores and forwards a received claim if it is new and within the limits.
    fn handle_claim(&mut self, cx: &mut Context, now: Instant, link_id: LinkId, claim: Claim) {
        let key = claim.key();
        let now_version = cx.now_version(now);
        if claim.version.ticks_since(now_version) > consts::FUTURE_TICKS {
            cx.counters.dropped_claims += 1;
            return;
        }

        let stored = self.table.get(&key).map(|h| h.version);
        if stored == Some(claim.version) {
            // The peer already has this version.
            cx.links[link_id].queue_mut().cancel_claim(key);
        }
        if stored.is_some_and(|version| !claim.version.newer_than(version))
            || claim.remaining_ticks(now_version) == 0
        {
            return;
        }

        let is_new = stored.is_none();
        let is_local = claim.claimant == cx.keys.tag();
        let full = is_new
            && (self.table.len() >= CLAIMS_MAX
                || self.by_claimant(claim.claimant).count() >= CLAIMS_PER_NODE_MAX);
        let updates = *self.updates.get(&claim.claimant).unwrap_or(&0);
        // The local node is authoritative for its own claims.
        if is_local || full || updates >= consts::CLAIM_UPDATES_PER_SECOND {
            cx.counters.dropped_claims += 1;
            return;
        }

        self.updates.insert(claim.claimant, updates + 1);
        cx.counters.claims_new += 1;
        self.flood(cx, now, Some(link_id), claim);
    }

    /// Stores a claim and queues it on all eligible links except `from`.
    fn flood(&mut self, cx: &mut Context, now: Instant, from: Option<LinkId>, claim: Claim) {
        let key = claim.key();
        self.table.insert(key, claim);

        for link_id in cx.links.ids() {
            let link = &cx.links[link_id];
            let carries = link.carries_claims();
            let forwards = forwards_claim(cx, link, &claim);
            let delay = cx.rng.jittered(consts::CLAIM_DELAY);
            let link = &mut cx.links[link_id];
            if Some(link_id) == from {
                link.queue_mut().cancel_claim(key);
            } else if !carries {
                // The link needs a full sync if it later becomes a ring link.
                link.queue_mut().skip_claim();
            } else if forwards {
                link.queue_mut().push_claim(key);
                link.flush_by(now + delay);
            }
        }
    }

    /// Queues all unexpired claims on a link that has started to carry claims.
    pub(crate) fn sync_claims(&self, cx: &mut Context, now: Instant, link_id: LinkId) {
        let link = &cx.links[link_id];
        if !link.carries_claims() || link.queue().has_synced_claims() {
            return;
        }
        let now_version = cx.now_version(now);
        let is_due = |c: &&Claim| c.remaining_ticks(now_version) > 0 && forwards_claim(cx, link, c);
        let keys: Vec<ClaimKey> = self.table.values().filter(is_due).map(Claim::key).collect();
        cx.links[link_id].queue_mut().sync_claims(keys);
    }

    /// Encodes as many queued claims as fit into `space` bytes, and adds their keys to `sent`.
    pub(crate) fn write_claims(
        &self,
        cx: &mut Context,
        now: Instant,
        link_id: LinkId,
        space: usize,
        sent: &mut Vec<ClaimKey>,
    ) -> Vec<u8> {
        let now_version = cx.now_version(now);
        let mut body = Vec::new();
        while let Some(key) = cx.links[link_id].queue_mut().pop_claim() {
            // Send the current state, which may have changed since the claim was queued.
            let stored = self.table.get(&key);
            let Some(claim) = stored.filter(|c| c.remaining_ticks(now_version) > 0) else {
                continue;
            };
            if body.len() + CLAIM_BYTES_MAX + section_header(1000) > space {
                cx.links[link_id].queue_mut().push_claim(key);
                break;
            }
            claim.write(&mut body);
            sent.push(key);
            cx.counters.claims_sent += 1;
        }
        body
    }

    /// Resets the receive rate limits and removes expired claims. Runs once a second.
    pub(crate) fn maintain_claims(&mut self, cx: &mut Context, now: Instant) {
        self.updates.clear();
        self.remove_expired_claims(cx, now);
        let table = &self.table;
        for link in cx.links.iter_mut() {
            link.queue_mut()
                .retain_claims(|key| table.contains_key(key));
        }
    }

    fn remove_expired_claims(&mut self, cx: &Context, now: Instant) {
        let now_version = cx.now_version(now);
        // A version far in the future results from a clock step or wraparound.
        self.table.retain(|_, c| {
            c.remaining_ticks(now_version) > 0
                && c.version.ticks_since(now_version) <= 2 * consts::FUTURE_TICKS
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the active claims for a snapshot. Claims are hidden while their claimant is not up.
    pub(crate) fn claim_entries(&self, cx: &Context, now: Instant) -> Vec<ClaimEntry> {
        let clock = cx.clock.at(now);
        let now_version = clock.version();
        let entry = |claim: &Claim| {
            let node = cx.members.get(member_by_tag(cx, claim.node)?)?;
            let claimant = member_by_tag(cx, claim.claimant).and_then(|h| cx.members.get(h));
            let is_active = claim.remaining_ticks(now_version) > 0
                && !claim.is_cancelled()
                && claimant.is_none_or(Member::is_up);
            is_active.then(|| ClaimEntry {
                by: claimant.map(|m| m.record().id),
                claimant: claim.claimant,
                number: claim.number,
                node: node.record().id,
                resources: resources_of(claim),
                age: claim.version.age(clock),
                ttl: Duration::from_secs_f64(f64::from(claim.ttl) / TICKS_PER_SECOND as f64),
            })
        };
        self.table.values().filter_map(entry).collect()
    }

    fn take_claim_tokens(&mut self, now: Instant, n: usize) -> Result<(), ClaimError> {
        let allowed = self.update_limit.try_take(n as f64, now);
        allowed.then_some(()).ok_or(ClaimError::RateLimited)
    }

    /// Turns all claims of an ended session into tombstones.
    pub(crate) fn cancel_session_claims(&mut self, claimant: u32) {
        for (_, claim) in self.table.range_mut((claimant, 0)..=(claimant, u16::MAX)) {
            claim.cpus = 0;
            claim.mem = 0;
            claim.gpus = 0;
        }
    }
}

fn claim_tags(cx: &Context, nodes: &[NodeId]) -> Result<Vec<u32>, ClaimError> {
    let tags = nodes.iter().map(|id| {
        let member = cx.members.by_nid(id.nid()).filter(|m| m.record().id == *id);
        member.map(Member::tag).ok_or(ClaimError::NoSuchNode)
    });
    tags.collect()
}

/// Returns whether `claim` is relevant to the peer. Another zone needs only claims on its own
/// nodes and on exported nodes.
fn forwards_claim(cx: &Context, link: &Link, claim: &Claim) -> bool {
    let is_known = |h| cx.members.at(h).zone() == link.zone() || cx.is_visible_to(link, h);
    !link.is_inter_zone() || member_by_tag(cx, claim.node).is_some_and(is_known)
}

fn member_by_tag(cx: &Context, tag: u32) -> Option<Handle> {
    cx.members.with_tag(tag).next()
}

/// Returns `claim` with the given resources and TTL, converted to wire units.
fn with_resources(claim: Claim, resources: &Resources, ttl: Duration) -> Claim {
    // Float-to-integer casts saturate and map NaN to zero.
    Claim {
        ttl: ticks(ttl).clamp(1, CLAIM_TICKS_MAX),
        cpus: (resources.cpus * 8.0).ceil() as u16,
        mem: (resources.mem / MIB).ceil() as u32,
        gpus: resources.gpus.ceil() as u16,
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
