//! The owners of the claims made through this daemon, and their quotas.
//!
//! The gossip engine limits the number and rate of a daemon's claims. The quotas keep one user to a
//! part of each, and do not apply to admins.

use crate::claims::Demand;
use crate::gpus::AssignGpus;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{Caller, Error, Role};
use peermon_model::Principal;
use peermon_model::{Instant, NodeId, Resources, Snapshot, TokenBucket};
use std::collections::BTreeMap;
use std::time::Duration;

/// Unexpired claims per user. Cancelled ones count, because gossip carries them until they expire.
const CLAIMS_PER_USER_MAX: usize = 100;
/// Sustained rate at which a user may create and renew claims.
const CLAIMS_PER_SECOND: f64 = 4.0;
/// The multiple of a node's resources that a user may claim. Above 1, so that claims still spread
/// a batch of jobs that is larger than the cluster.
const OVERCOMMIT_MAX: f64 = 2.0;

/// The owners of local claims, and the rate at which each user makes them.
#[derive(Debug, Default)]
pub struct ClaimLedger {
    owners: BTreeMap<u16, (Principal, Instant)>,
    rates: BTreeMap<Principal, (TokenBucket, Instant)>,
    gpus: BTreeMap<u16, (AssignGpus, Vec<AssignedGpu>)>,
}

impl ClaimLedger {
    /// Returns the user who made a claim.
    pub fn owner(&self, number: u16) -> Option<&Principal> {
        self.owners.get(&number).map(|(owner, _)| owner)
    }

    /// Returns the request by which a claim got its GPUs, with the devices that it got.
    pub fn gpus(&self, number: u16) -> Option<&(AssignGpus, Vec<AssignedGpu>)> {
        self.gpus.get(&number)
    }

    /// Records the GPUs of a claim.
    pub fn record_gpus(&mut self, number: u16, request: AssignGpus, devices: Vec<AssignedGpu>) {
        self.gpus.insert(number, (request, devices));
    }

    /// Checks that `caller` may renew or cancel a claim.
    ///
    /// # Errors
    ///
    /// Fails unless the caller is its owner or an admin.
    pub fn check_owner(&self, caller: &Caller, number: u16) -> Result<(), Error> {
        let owner = self.owner(number).unwrap_or(&Principal::Daemon);
        if caller.role == Role::Admin || *owner == caller.principal {
            return Ok(());
        }
        Err(Error::Forbidden(format!(
            "claim {number} belongs to {owner}; only its owner or an admin can change it"
        )))
    }

    /// Checks `demand` against the caller's quotas, and counts it against the rate.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] if a quota would be exceeded.
    pub fn admit(
        &mut self,
        caller: &Caller,
        demand: &Demand,
        table: &Snapshot,
        now: Instant,
    ) -> Result<(), Error> {
        let refill = Duration::from_secs_f64(CLAIMS_PER_USER_MAX as f64 / CLAIMS_PER_SECOND);
        self.owners.retain(|_, (_, expiry)| *expiry > now);
        self.gpus
            .retain(|number, _| self.owners.contains_key(number));
        self.rates.retain(|_, (_, used)| *used + refill > now);
        if caller.role == Role::Admin {
            return Ok(());
        }

        let user = &caller.principal;
        let is_kept =
            |number: u16| self.owner(number) == Some(user) && !demand.replaces.contains(&number);
        let held = self
            .owners
            .keys()
            .filter(|number| is_kept(**number))
            .count();
        if held + demand.nodes.len() > CLAIMS_PER_USER_MAX {
            return Err(Error::TooMany(format!(
                "{user} may have {CLAIMS_PER_USER_MAX} unexpired claims, including cancelled \
                 ones; wait or use shorter claims"
            )));
        }

        for node in &demand.nodes {
            let kept = table.claims.iter().filter(|claim| {
                claim.node == *node && claim.by == Some(table.me) && is_kept(claim.number)
            });
            let claims = kept.map(|claim| claim.resources).chain([demand.resources]);
            check_capacity(user, table, node, &claims.collect::<Vec<_>>())?;
        }

        let full = TokenBucket::new(CLAIMS_PER_SECOND, CLAIMS_PER_USER_MAX as f64, now);
        let (bucket, used) = self.rates.entry(user.clone()).or_insert((full, now));
        *used = now;
        if !bucket.try_take(demand.nodes.len() as f64, now) {
            return Err(Error::TooMany(format!(
                "{user} has made too many claims recently; try again in a few seconds"
            )));
        }
        Ok(())
    }

    /// Records the claims that were made for `demand`. A renewed claim keeps its owner.
    pub fn record(&mut self, caller: &Caller, demand: &Demand, numbers: &[u16], now: Instant) {
        for number in numbers {
            let mut entry = (caller.principal.clone(), now + demand.duration);
            if demand.replaces.contains(number)
                && let Some((owner, expiry)) = self.owners.remove(number)
            {
                entry = (owner, expiry.max(entry.1));
            } else {
                self.gpus.remove(number);
            }
            self.owners.insert(*number, entry);
        }
    }
}

fn check_capacity(
    user: &Principal,
    table: &Snapshot,
    node: &NodeId,
    claims: &[Resources],
) -> Result<(), Error> {
    let Some(record) = table.node(node).map(|entry| &entry.record) else {
        return Ok(());
    };
    let total = |amount: fn(&Resources) -> f64| claims.iter().map(amount).sum::<f64>();
    for (resource, fact, default, claimed) in [
        ("CPUs", "cpu.threads", 1.0, total(|claim| claim.cpus)),
        (
            "bytes of memory",
            "mem.total",
            0.0,
            total(|claim| claim.mem),
        ),
        ("GPUs", "gpu.count", 0.0, total(|claim| claim.gpus)),
    ] {
        let limit = record.facts.number(fact).unwrap_or(default) * OVERCOMMIT_MAX;
        if claimed > limit {
            return Err(Error::TooMany(format!(
                "{user} may claim {limit} {resource} on {}, not {claimed}; claim less or cancel \
                 other claims",
                record.name
            )));
        }
    }
    Ok(())
}
