//! Claim requests, and placement that claims the selected nodes.

use super::best::Bidder;
use super::{LocalService, best};
use crate::claim_ledger::{ClaimLedger, Demand};
use crate::clock;
use crate::message::{ClaimOperation, Message};
use peermon_api::{
    BestResponse, Caller, CancelClaim, ChooseRequest, ClaimRequest, ClaimView, Error,
};
use peermon_model::{ClaimEntry, NodeId, Resources, limits};
use peermon_placement::bidding;
use peermon_runtime::Router;
use std::sync::{Arc, MutexGuard, PoisonError};
use tokio::sync::{Mutex, Semaphore};

/// Maximum number of requests that wait for competing bids at the same time. Local requests see
/// each other's claims even without bidding.
const PENDING_BIDS_MAX: usize = 2;
/// Maximum number of nodes that one request claims.
const NODES_MAX: usize = limits::CLAIMS_PER_NODE_MAX / 2;

pub(super) fn register(router: &Router, service: &LocalService) {
    let claims = Claims {
        service: service.clone(),
        turn: Arc::default(),
        bids: Arc::new(Semaphore::new(PENDING_BIDS_MAX)),
    };
    router.call(&claims, Claims::claim);
    router.call(&claims, Claims::cancel);
    router.call(&claims, Claims::choose);
}

#[derive(Clone)]
struct Claims {
    service: LocalService,
    turn: Arc<Mutex<()>>,
    bids: Arc<Semaphore>,
}

impl Claims {
    async fn claim(self, caller: Caller, request: ClaimRequest) -> Result<ClaimView, Error> {
        self.in_turn(move |service| service.create_or_renew(&caller, &request))
            .await
    }

    async fn cancel(self, caller: Caller, request: CancelClaim) -> Result<ClaimView, Error> {
        let number = request.number;
        self.in_turn(move |service| {
            service.owned_claim(&caller, number)?;
            let claim = service.local_claims(&[number]).pop();
            service.call(|reply| Message::Claim(ClaimOperation::Cancel(number), reply))?;
            claim.ok_or_else(no_such_claim)
        })
        .await
    }

    /// Claims from other daemons take time to arrive. So if there are alternative nodes, this
    /// publishes a bid, waits for competing bids and then selects again.
    async fn choose(
        self,
        caller: Caller,
        mut request: ChooseRequest,
    ) -> Result<BestResponse, Error> {
        request.query.apply_default_count();
        let (bidder, wanted, bids) = (caller.clone(), request.clone(), self.bids.clone());
        let first_round = self.in_turn(move |service| {
            let (mut response, mut demand, has_alternatives) =
                service.select(&wanted, Vec::new())?;
            let should_bid =
                has_alternatives && (1..=bidding::BID_NODES_MAX).contains(&demand.nodes.len());
            let permit = bids.try_acquire_owned().ok().filter(|_| should_bid);
            if permit.is_some() {
                demand.duration = bidding::BID_TTL;
            }
            response.claims = service.commit(&bidder, &demand)?;
            Ok((response, permit))
        });
        let (response, permit) = first_round.await?;
        if permit.is_none() {
            return Ok(response);
        }

        tokio::time::sleep(bidding::BID_WAIT).await;
        drop(permit);

        let bid = response.claims.iter().map(|claim| claim.number).collect();
        self.in_turn(move |service| {
            service.call(|reply| Message::Claim(ClaimOperation::PublishSnapshot, reply))?;
            let (mut response, demand, _) = service.select(&request, bid)?;
            response.claims = service.commit(&caller, &demand)?;
            Ok(response)
        })
        .await
    }

    /// Runs one request at a time, so that each sees the claims of the previous one.
    async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalService) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let turn = self.turn.clone().lock_owned().await;
        let work = move |service: &LocalService| {
            let _turn = turn;
            work(service)
        };
        self.service.clone().on_worker(work).await
    }
}

impl LocalService {
    /// Fills in the owners of the claims that were made through this daemon.
    pub(super) fn with_owners(&self, mut claims: Vec<ClaimView>) -> Vec<ClaimView> {
        let ledger = self.ledger();
        for claim in claims.iter_mut().filter(|claim| claim.own) {
            claim.owner = ledger.owner(claim.number).map(ToString::to_string);
        }
        claims
    }

    fn create_or_renew(&self, caller: &Caller, request: &ClaimRequest) -> Result<ClaimView, Error> {
        let (resources, duration) = (request.claim.amounts()?, request.claim.duration()?);
        let one_cpu = Resources {
            cpus: 1.0,
            ..Resources::default()
        };
        let (node, default) = match request.number {
            Some(number) if request.node.is_none() => {
                let claim = self.owned_claim(caller, number)?;
                (claim.node, claim.resources)
            }
            _ => (request.target(&self.snapshot())?, one_cpu),
        };

        let demand = Demand {
            nodes: vec![node],
            resources: resources.unwrap_or(default),
            duration,
            replaces: request.number.into_iter().collect(),
        };
        self.commit(caller, &demand)?
            .pop()
            .ok_or_else(|| Error::Conflict("the claim expired immediately; try again".into()))
    }

    /// Ranks the nodes. Returns the claims to make, and whether other nodes were eligible too.
    fn select(
        &self,
        request: &ChooseRequest,
        bid: Vec<u16>,
    ) -> Result<(BestResponse, Demand, bool), Error> {
        let (resources, duration) = (request.amounts()?, request.claim.duration()?);
        let max_nodes = request.max_nodes.unwrap_or(usize::MAX);
        let (response, has_alternatives) = best::choose(
            &self.snapshot(),
            &request.query,
            clock::now(),
            crate::state::random(),
            Some(Bidder {
                bid: &bid,
                max_nodes,
            }),
        )?;

        let chosen = response.best.iter().take(max_nodes);
        let nodes: Vec<NodeId> = chosen.filter_map(|node| node.id.parse().ok()).collect();
        check_claim_count(nodes.len())?;
        let demand = Demand {
            nodes,
            resources,
            duration,
            replaces: bid,
        };
        Ok((response, demand, has_alternatives))
    }

    /// Makes claims within the caller's quotas.
    fn commit(&self, caller: &Caller, demand: &Demand) -> Result<Vec<ClaimView>, Error> {
        let (nodes, resources, duration) =
            (demand.nodes.clone(), demand.resources, demand.duration);
        let operation = match &demand.replaces[..] {
            [] if nodes.is_empty() => return Ok(Vec::new()),
            [] => ClaimOperation::Create(nodes, resources, duration),
            &[number]
                if self
                    .local_claim(number)
                    .is_some_and(|old| nodes == [old.node]) =>
            {
                ClaimOperation::Renew(number, Some(resources), duration)
            }
            previous => ClaimOperation::Replace(previous.to_vec(), nodes, resources, duration),
        };

        self.ledger()
            .admit(caller, demand, &self.snapshot(), clock::now())?;
        let numbers = self.call(|reply| Message::Claim(operation, reply))?;
        self.ledger().record(caller, demand, &numbers, clock::now());
        Ok(self.local_claims(&numbers))
    }

    fn owned_claim(&self, caller: &Caller, number: u16) -> Result<ClaimEntry, Error> {
        let claim = self.local_claim(number).ok_or_else(no_such_claim)?;
        self.ledger().check_owner(caller, number)?;
        Ok(claim)
    }

    fn local_claim(&self, number: u16) -> Option<ClaimEntry> {
        let snapshot = self.snapshot();
        let is_wanted =
            |claim: &&ClaimEntry| claim.number == number && claim.by == Some(snapshot.me);
        snapshot.claims.iter().find(is_wanted).cloned()
    }

    /// Returns the active local claims with the given numbers.
    fn local_claims(&self, numbers: &[u16]) -> Vec<ClaimView> {
        let (snapshot, now) = (self.snapshot(), clock::now());
        let view =
            |number: &u16| ClaimView::from_entry(&self.local_claim(*number)?, &snapshot, now);
        self.with_owners(numbers.iter().filter_map(view).collect())
    }

    fn ledger(&self) -> MutexGuard<'_, ClaimLedger> {
        self.0
            .claim_ledger
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Commands that claim implicitly continue without claims after [`Error::TooMany`].
fn check_claim_count(nodes: usize) -> Result<(), Error> {
    if nodes > NODES_MAX {
        return Err(Error::TooMany(format!(
            "cannot claim {nodes} nodes at once (maximum {NODES_MAX}); select them without claiming"
        )));
    }
    Ok(())
}

fn no_such_claim() -> Error {
    let message = "no such claim: it has expired or belongs to another daemon; run `peermon \
                   claims` to list active claims";
    Error::NotFound(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceeding_claim_limit_returns_too_many() {
        assert_eq!(check_claim_count(256), Ok(()));
        assert!(matches!(
            check_claim_count(257),
            Err(Error::TooMany(message)) if message.contains("257 nodes")
        ));
    }
}
