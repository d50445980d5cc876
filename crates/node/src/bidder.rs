//! The rounds of one placement. See [`peermon_placement::bidding`] for the algorithm.

use crate::best::{self, Claimant};
use crate::claims::Demand;
use peermon_api::{BestResponse, ChooseRequest, Error};
use peermon_model::{Instant, NodeId, Resources, Snapshot, limits};
use peermon_placement::bidding::{BID_NODES_MAX, BID_TTL, BID_WAIT};
use std::time::Duration;

/// Maximum number of nodes that one request claims.
const NODES_MAX: usize = limits::CLAIMS_PER_NODE_MAX / 2;

/// Selects and claims nodes in one or two rounds.
///
/// Claims from other daemons take time to arrive. So if there are alternative nodes, the first
/// round only publishes a bid, and the second selects again once competing bids have arrived.
///
/// In each round, call [`Bidder::select`], make the claims and call [`Bidder::handle_claims`].
#[derive(Clone, Debug, Default)]
pub struct Bidder {
    /// Whether the latest demand is a bid.
    is_bidding: bool,
    /// The claim numbers of the bid, once it is published.
    bid: Option<Vec<u16>>,
    refused_by: Vec<NodeId>,
}

impl Bidder {
    /// Creates a bidder that leaves out the nodes that have refused to assign GPUs to its job.
    pub fn avoiding(refused_by: Vec<NodeId>) -> Self {
        Bidder {
            refused_by,
            ..Bidder::default()
        }
    }

    /// Ranks the nodes and returns the claims to make. `seed` breaks ties.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid or selects too many nodes to claim.
    pub fn select(
        &mut self,
        snapshot: &Snapshot,
        request: &ChooseRequest,
        now: Instant,
        seed: u64,
        may_bid: bool,
    ) -> Result<(BestResponse, Demand), Error> {
        let resources = request.amounts()?;
        let duration = request.claim.duration()?;
        let max_nodes = request.max_nodes.unwrap_or(usize::MAX);
        let claimant = Claimant {
            bid: self.bid(),
            max_nodes,
            refused_by: &self.refused_by,
        };
        let (response, has_alternatives) = best::choose(
            snapshot,
            &request.query,
            now,
            seed,
            best::Basis::Bid(claimant),
        )?;

        let chosen = response.best.iter().take(max_nodes);
        let nodes: Vec<NodeId> = chosen.filter_map(|node| node.id.parse().ok()).collect();
        check_claim_count(nodes.len())?;
        let demand = self.demand(nodes, resources, duration, may_bid && has_alternatives);
        Ok((response, demand))
    }

    /// Like [`Bidder::select`], for a caller that has ranked the nodes itself.
    pub fn demand(
        &mut self,
        nodes: Vec<NodeId>,
        resources: Resources,
        duration: Duration,
        may_bid: bool,
    ) -> Demand {
        self.is_bidding =
            may_bid && self.bid.is_none() && (1..=BID_NODES_MAX).contains(&nodes.len());
        Demand {
            nodes,
            resources,
            duration: if self.is_bidding { BID_TTL } else { duration },
            replaces: self.bid().to_vec(),
        }
    }

    /// Records the claims made for the latest demand. Returns the time to wait before the next
    /// round, or `None` if the claims are final.
    pub fn handle_claims(&mut self, numbers: Vec<u16>) -> Option<Duration> {
        self.bid = self.is_bidding.then_some(numbers);
        self.is_bidding.then_some(BID_WAIT)
    }

    /// Returns the claim numbers of the published bid.
    pub fn bid(&self) -> &[u16] {
        self.bid.as_deref().unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_round_of_a_small_placement_bids() {
        let minute = Duration::from_mins(1);
        let round = |bidder: &mut Bidder, count, may_bid| {
            let nodes = vec![NodeId([1; 32]); count];
            let demand = bidder.demand(nodes, Resources::default(), minute, may_bid);
            let wait = bidder.handle_claims(vec![7]);
            (demand.duration, demand.replaces, wait)
        };

        let bidder = &mut Bidder::default();
        assert_eq!(round(bidder, 1, true), (BID_TTL, vec![], Some(BID_WAIT)));
        assert_eq!(round(bidder, 1, true), (minute, vec![7], None));

        for (count, may_bid) in [(1, false), (0, true), (BID_NODES_MAX + 1, true)] {
            let outcome = round(&mut Bidder::default(), count, may_bid);
            assert_eq!(outcome, (minute, vec![], None));
        }
    }

    #[test]
    fn exceeding_claim_limit_returns_too_many() {
        assert_eq!(check_claim_count(256), Ok(()));
        assert!(matches!(
            check_claim_count(257),
            Err(Error::TooMany(message)) if message.contains("257 nodes")
        ));
    }
}
