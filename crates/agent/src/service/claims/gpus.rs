//! Gets devices for claims on GPUs, from the claimed nodes.

use super::Claims;
use crate::process::clock;
use crate::service::random_seed;
use futures_util::future::join_all;
use peermon_api::gpus::AssignedGpu;
use peermon_api::{BestResponse, Caller, ChooseRequest, ClaimView, Error};
use peermon_model::NodeId;
use peermon_node::Bidder;
use peermon_node::gpus::{AssignGpus, GPUS_MAX, GpuRequirement, required};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time that a node has to assign or release GPUs, including that for connecting to it.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(8);
/// A placement selects no other nodes after this long.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// A claim this young may still be a bid, or about to be refused.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The longest wait for such claims to settle, or for the GPUs of an ended job to be read again.
const SETTLE_FOR: Duration = Duration::from_secs(5);
const SETTLE_PAUSE: Duration = Duration::from_millis(250);

impl Claims {
    /// Selects and claims nodes until each of them has assigned its GPUs.
    pub(super) async fn choose_with_gpus(
        &self,
        caller: &Caller,
        request: &ChooseRequest,
    ) -> Result<BestResponse, Error> {
        let started = Instant::now();
        let template = AssignGpus {
            required: GpuRequirement {
                count: 0,
                ..required(&request.query)
            },
            ..AssignGpus::default()
        };
        let mut refused_by = Vec::new();
        let mut refusals = Vec::new();

        loop {
            let bidder = Bidder::avoiding(refused_by.clone());
            let mut response = self.bid(caller.clone(), request.clone(), bidder).await?;
            if response.best.is_empty() {
                if started.elapsed() < SETTLE_FOR && self.may_be_unsettled().await {
                    sleep(SETTLE_PAUSE).await;
                    continue;
                }
                if refusals.is_empty() {
                    return Ok(response);
                }
                break;
            }

            let claims = response.claims.iter_mut();
            let results = join_all(claims.map(|claim| self.assign_gpus(claim, &template))).await;
            if results.iter().all(Result::is_ok) {
                name_devices(&mut response);
                return Ok(response);
            }

            for (claim, result) in response.claims.iter().zip(results) {
                if let Err(error) = result {
                    refused_by.extend(claim.node_id.parse::<NodeId>().ok());
                    refusals.push(format!("{}: {error}", claim.node));
                }
            }
            let claims = response.claims.iter();
            join_all(claims.map(|claim| self.withdraw(caller.clone(), claim.number))).await;
            if started.elapsed() >= RETRY_FOR {
                break;
            }
        }
        Err(Error::Unavailable(format!(
            "no eligible node assigned the GPUs: {}",
            refusals.join("; ")
        )))
    }

    /// Asks a claim's node for its GPUs, and lists them in `claim`. A renewed claim keeps its devices,
    /// and a new one takes its further requirements from `template`.
    pub(super) async fn assign_gpus(
        &self,
        claim: &mut ClaimView,
        template: &AssignGpus,
    ) -> Result<(), Error> {
        let previous = self.service.ledger().gpus(claim.number).cloned();
        if previous.is_none() && claim.gpus <= 0.0 {
            return Ok(());
        }
        let new = || AssignGpus {
            key: random_seed(),
            owner: claim.owner.clone().unwrap_or_default(),
            ..template.clone()
        };
        let mut request = previous.map_or_else(new, |(request, _)| request);
        request.required.count = claim.gpus.ceil() as u32;
        request.duration = Duration::from_secs_f64(claim.left_seconds);
        // If the response is lost, cancelling the claim must still release the devices.
        self.record(claim, &request);

        claim.devices = self.send(claim, &request).await?;
        claim.devices.truncate(GPUS_MAX);
        self.record(claim, &request);
        Ok(())
    }

    /// Releases the GPUs of a cancelled claim. A node that misses this frees them at its expiry.
    pub(super) async fn release_gpus(&self, claim: &ClaimView) {
        let assigned = self
            .service
            .ledger()
            .gpus(claim.number)
            .map(|(request, _)| request.key);
        if let Some(key) = assigned {
            let release = AssignGpus {
                key,
                ..AssignGpus::default()
            };
            self.send(claim, &release).await.ok();
        }
    }

    fn record(&self, claim: &ClaimView, request: &AssignGpus) {
        let mut ledger = self.service.ledger();
        ledger.record_gpus(claim.number, request.clone(), claim.devices.clone());
    }

    async fn send(
        &self,
        claim: &ClaimView,
        request: &AssignGpus,
    ) -> Result<Vec<AssignedGpu>, Error> {
        let stopping = || Error::Unavailable("the daemon is stopping".into());
        let cx = self.service.0.context().ok_or_else(stopping)?;
        let node = claim.node_id.parse().expect("a view has a valid node ID");
        let response = timeout(ASSIGN_TIMEOUT, cx.peer_call(node, request)).await;
        response.unwrap_or_else(|_| {
            Err(Error::Unavailable(
                "the node did not respond; check that its TCP port is reachable".into(),
            ))
        })
    }

    /// Returns whether the table may show fewer free GPUs than there are.
    async fn may_be_unsettled(&self) -> bool {
        let released = *self.gpus_released.lock().await;
        if released.is_some_and(|at| at.elapsed() < SETTLE_FOR) {
            return true;
        }
        let table = self.service.snapshot();
        let elapsed = clock::now() - table.taken;
        let mut claims = table.claims.iter();
        claims.any(|claim| claim.resources.gpus > 0.0 && claim.age + elapsed < SETTLE_TIME)
    }
}

/// Adds the assigned GPUs to the reasons of each claimed node.
fn name_devices(response: &mut BestResponse) {
    for (node, claim) in response.best.iter_mut().zip(&response.claims) {
        let indices = claim.devices.iter().map(|gpu| gpu.index.to_string());
        let indices = Vec::from_iter(indices).join(", ");
        if let Some(summary) = node.reasons.first_mut() {
            *summary = format!("claimed GPU {indices}; {summary}");
        }
    }
}
