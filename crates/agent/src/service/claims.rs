//! Claim requests, and placement that claims the selected nodes.

use super::best::Bidder;
use super::{LocalService, best};
use crate::clock;
use crate::message::{ClaimOperation, Message};
use peermon_api::{BestResponse, ChooseRequest, ClaimRequest, ClaimView, Error};
use peermon_model::{NodeId, Resources, limits};
use peermon_placement::bidding;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

/// Maximum number of requests that wait for competing bids at the same time.
const PENDING_BIDS_MAX: usize = 2;

/// Checks the number of nodes in one request. Commands that claim implicitly continue without
/// claims after [`Error::TooMany`].
fn check_claim_count(nodes: usize) -> Result<(), Error> {
    const LIMIT: usize = limits::CLAIMS_PER_NODE_MAX / 2;
    let message = || {
        format!(
            "cannot claim {nodes} nodes at once (maximum {LIMIT}); select them without claiming"
        )
    };
    if nodes > LIMIT {
        Err(Error::TooMany(message()))
    } else {
        Ok(())
    }
}

impl LocalService {
    pub(super) fn create_or_renew_claim(&self, request: &ClaimRequest) -> Result<ClaimView, Error> {
        let (resources, duration) = (request.claim.amounts()?, request.claim.duration()?);
        let operation = match request.number {
            Some(number) if request.node.is_none() => {
                ClaimOperation::Renew(number, resources, duration)
            }
            _ => {
                let node = request.target(&self.snapshot())?;
                let one_cpu = Resources {
                    cpus: 1.0,
                    ..Resources::default()
                };
                ClaimOperation::Create(vec![node], resources.unwrap_or(one_cpu), duration)
            }
        };

        let numbers = self.call(|reply| Message::Claim(operation, reply))?;
        self.local_claims(&numbers)
            .pop()
            .ok_or_else(|| Error::Conflict("the claim expired immediately; try again".into()))
    }

    pub(super) fn remove_claim(&self, number: u16) -> Result<ClaimView, Error> {
        let claim = self.local_claims(&[number]).pop();
        self.call(|reply| Message::Claim(ClaimOperation::Cancel(number), reply))?;
        claim.ok_or_else(|| {
            Error::Conflict("the claim was created and cancelled concurrently".into())
        })
    }

    /// Selects nodes and claims them. Ranking runs on the calling thread.
    ///
    /// Local requests are serialised, so each sees the claims of the previous one. Claims from
    /// other daemons take time to arrive, so if there are alternative nodes, this publishes a bid,
    /// blocks while competing bids arrive and then selects again.
    pub(super) fn choose_and_claim(&self, request: &ChooseRequest) -> Result<BestResponse, Error> {
        let (resources, duration) = (request.amounts()?, request.claim.duration()?);
        let choose = |bid: &[u16]| {
            let bidder = Bidder {
                bid,
                max_nodes: request.max_nodes.unwrap_or(usize::MAX),
            };
            let (response, has_alternatives) = best::choose(
                &self.snapshot(),
                &request.query,
                clock::now(),
                crate::state::random(),
                Some(bidder),
            )?;
            let chosen = response
                .best
                .iter()
                .take(bidder.max_nodes)
                .map(|b| b.id.parse::<NodeId>());
            let chosen = chosen
                .collect::<Result<Vec<_>, _>>()
                .map_err(|e| Error::Unavailable(e.to_string()))?;
            check_claim_count(chosen.len())?;
            Ok((response, chosen, has_alternatives))
        };

        let mut bid = Vec::new();
        {
            let _guard = self.lock_placement();
            let (mut response, chosen, has_alternatives) = choose(&[])?;
            if chosen.is_empty() {
                return Ok(response);
            }

            // Each waiting bid occupies a request thread. Local requests see each other's claims
            // even without bidding.
            let waiting = self.0.pending_bids.load(Ordering::Relaxed);
            if !has_alternatives
                || chosen.len() > bidding::BID_NODES_MAX
                || waiting >= PENDING_BIDS_MAX
            {
                let numbers = self.call(|reply| {
                    Message::Claim(ClaimOperation::Create(chosen, resources, duration), reply)
                })?;
                response.claims = self.local_claims(&numbers);
                return Ok(response);
            }
            bid.extend(self.call(|reply| {
                Message::Claim(
                    ClaimOperation::Create(chosen, resources, bidding::BID_TTL),
                    reply,
                )
            })?);
        }

        self.0.pending_bids.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(bidding::BID_WAIT);
        self.0.pending_bids.fetch_sub(1, Ordering::Relaxed);

        let _guard = self.lock_placement();
        self.call(|reply| Message::Claim(ClaimOperation::PublishSnapshot, reply))?;
        let (mut response, chosen, _) = choose(&bid)?;
        let numbers = self.call(|reply| {
            Message::Claim(
                ClaimOperation::Replace(bid, chosen, resources, duration),
                reply,
            )
        })?;
        response.claims = self.local_claims(&numbers);
        Ok(response)
    }

    /// Takes the placement lock. It guards no data, so poisoning is ignored.
    fn lock_placement(&self) -> MutexGuard<'_, ()> {
        self.0
            .placement_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the active local claims with the given numbers.
    fn local_claims(&self, numbers: &[u16]) -> Vec<ClaimView> {
        let (snapshot, now) = (self.snapshot(), clock::now());
        let find = |n: &u16| {
            snapshot
                .claims
                .iter()
                .find(|c| c.number == *n && c.by == Some(snapshot.me))
        };
        numbers
            .iter()
            .filter_map(|n| ClaimView::from_entry(find(n)?, &snapshot, now))
            .collect()
    }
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
