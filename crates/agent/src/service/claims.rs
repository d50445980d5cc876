//! Claim requests, and placement that claims the selected nodes.

mod gpus;

use super::{LocalService, random_seed};
use crate::process::clock;
use crate::threads::message::Message;
use peermon_api::{
    BestResponse, Caller, CancelClaim, ChooseRequest, ClaimRequest, ClaimView, Error,
};
use peermon_model::{ClaimEntry, Resources};
use peermon_node::claims::{ClaimOperation, Demand, local_claim, no_such_claim};
use peermon_node::gpus::AssignGpus;
use peermon_node::{Bidder, ClaimLedger};
use peermon_runtime::Router;
use std::sync::{Arc, MutexGuard, PoisonError};
use tokio::sync::{Mutex, Semaphore};

/// Maximum number of requests that wait for competing bids at the same time. Local requests see
/// each other's claims even without bidding.
const PENDING_BIDS_MAX: usize = 2;

pub(super) fn register(router: &Router, service: &LocalService) {
    let claims = Claims {
        service: service.clone(),
        turn: Arc::default(),
        gpus_released: Arc::default(),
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
    /// When a client last cancelled a claim on GPUs.
    gpus_released: Arc<Mutex<Option<tokio::time::Instant>>>,
}

impl Claims {
    async fn claim(self, caller: Caller, request: ClaimRequest) -> Result<ClaimView, Error> {
        let is_new = request.number.is_none();
        let user = caller.clone();
        let made = self.in_turn(move |service| service.create_or_renew(&user, &request));
        let mut claim = made.await?;

        let assigned = self.assign_gpus(&mut claim, &AssignGpus::default()).await;
        if assigned.is_err() && is_new {
            self.withdraw(caller, claim.number).await.ok();
        }
        assigned.map(|()| claim)
    }

    async fn cancel(self, caller: Caller, request: CancelClaim) -> Result<ClaimView, Error> {
        let claim = self.withdraw(caller, request.number).await?;
        if !claim.devices.is_empty() {
            *self.gpus_released.lock().await = Some(tokio::time::Instant::now());
        }
        Ok(claim)
    }

    async fn withdraw(&self, caller: Caller, number: u16) -> Result<ClaimView, Error> {
        let cancelled = self.in_turn(move |service| {
            service.owned_claim(&caller, number)?;
            let claim = service.local_claims(&[number]).pop();
            service.call(|reply| Message::Claim(ClaimOperation::Cancel(number), reply))?;
            claim.ok_or_else(no_such_claim)
        });
        let claim = cancelled.await?;
        self.release_gpus(&claim).await;
        Ok(claim)
    }

    async fn choose(self, caller: Caller, request: ChooseRequest) -> Result<BestResponse, Error> {
        if request.amounts()?.gpus > 0.0 {
            return self.choose_with_gpus(&caller, &request).await;
        }
        self.bid(caller, request, Bidder::default()).await
    }

    /// Runs the rounds of a [`Bidder`].
    async fn bid(
        &self,
        caller: Caller,
        request: ChooseRequest,
        mut bidder: Bidder,
    ) -> Result<BestResponse, Error> {
        let user = caller.clone();
        let wanted = request.clone();
        let bids = self.bids.clone();
        let first_round = self.in_turn(move |service| {
            let permit = bids.try_acquire_owned().ok();
            let response = service.select(&user, &wanted, &mut bidder, permit.is_some())?;
            let wait = bidder.handle_claims(response.claims.iter().map(|c| c.number).collect());
            Ok((response, bidder, wait.zip(permit)))
        });
        let (response, mut bidder, wait) = first_round.await?;
        let Some((wait, permit)) = wait else {
            return Ok(response);
        };

        tokio::time::sleep(wait).await;
        drop(permit);

        self.in_turn(move |service| {
            service.call(Message::PublishSnapshot)?;
            service.select(&caller, &request, &mut bidder, false)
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
    /// Fills in the owners and GPUs of the claims that were made through this daemon.
    pub(super) fn with_owners(&self, mut claims: Vec<ClaimView>) -> Vec<ClaimView> {
        let ledger = self.ledger();
        for claim in claims.iter_mut().filter(|claim| claim.own) {
            claim.owner = ledger.owner(claim.number).map(ToString::to_string);
            let assigned = ledger.gpus(claim.number);
            claim.devices = assigned.map_or(Vec::new(), |(_, devices)| devices.clone());
        }
        claims
    }

    fn create_or_renew(&self, caller: &Caller, request: &ClaimRequest) -> Result<ClaimView, Error> {
        let resources = request.claim.amounts()?;
        let duration = request.claim.duration()?;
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

    /// Ranks the nodes and claims the best ones.
    fn select(
        &self,
        caller: &Caller,
        request: &ChooseRequest,
        bidder: &mut Bidder,
        may_bid: bool,
    ) -> Result<BestResponse, Error> {
        let (mut response, demand) = bidder.select(
            &self.snapshot(),
            request,
            clock::now(),
            random_seed(),
            may_bid,
        )?;
        response.claims = self.commit(caller, &demand)?;
        Ok(response)
    }

    /// Makes claims within the caller's quotas.
    fn commit(&self, caller: &Caller, demand: &Demand) -> Result<Vec<ClaimView>, Error> {
        let Some(operation) = demand.operation(&self.snapshot()) else {
            return Ok(Vec::new());
        };

        self.ledger()
            .admit(caller, demand, &self.snapshot(), clock::now())?;
        let numbers = self.call(|reply| Message::Claim(operation, reply))?;
        self.ledger().record(caller, demand, &numbers, clock::now());
        Ok(self.local_claims(&numbers))
    }

    fn owned_claim(&self, caller: &Caller, number: u16) -> Result<ClaimEntry, Error> {
        let claim = local_claim(&self.snapshot(), number).cloned();
        let claim = claim.ok_or_else(no_such_claim)?;
        self.ledger().check_owner(caller, number)?;
        Ok(claim)
    }

    /// Returns the active local claims with the given numbers.
    fn local_claims(&self, numbers: &[u16]) -> Vec<ClaimView> {
        let snapshot = self.snapshot();
        let now = clock::now();
        let view =
            |number: &u16| ClaimView::from_entry(local_claim(&snapshot, *number)?, &snapshot, now);
        self.with_owners(numbers.iter().filter_map(view).collect())
    }

    fn ledger(&self) -> MutexGuard<'_, ClaimLedger> {
        self.0
            .claim_ledger
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
