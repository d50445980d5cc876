//! Coordinates concurrent placements to avoid the herd effect.
//!
//! Callers that place jobs at the same time see the same idle nodes and would all select them. To
//! prevent this without a coordinator, each caller:
//!
//! 1. Publishes a *bid*: short-lived claims ([`BID_TTL`]) on the nodes it would select.
//! 2. Waits [`BID_WAIT`] for competing bids to arrive, and sorts them by priority.
//! 3. Predicts the choices of all earlier bidders with [`predict_claims`].
//! 4. Selects the best remaining nodes and replaces its bid with regular claims.
//!
//! The prediction assumes that other bidders use the same query and snapshot. It need not be exact:
//! jobs spread well as long as each caller skips about as much capacity as earlier bidders use.

use crate::rng::Rng;
use crate::{Claimed, Claims, decay};
use peermon_model::{ClaimEntry, Instant, NodeId, Resources, Snapshot};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// Lifetime of a bid. Any claim with a lifetime up to this is treated as a bid.
///
/// It gives a bidder on a busy machine time to decide, while abandoned bids expire quickly.
pub const BID_TTL: Duration = Duration::from_millis(500);
/// Time a bidder waits for competing bids.
///
/// A claim reaches every node in about 30 ms, or 60 ms under packet loss. A much longer wait would
/// be noticeable in interactive use.
pub const BID_WAIT: Duration = Duration::from_millis(80);
/// Maximum number of nodes in a bid. Larger placements skip bidding, because they cover most of the
/// cluster anyway and each node takes up packet space.
pub const BID_NODES_MAX: usize = 64;
/// Maximum total number of nodes ranked for one prediction: about 0.5 s of CPU time when ranking by
/// expression. Any remaining bids are charged to the nodes they name.
const RANKED_NODES_MAX: usize = 250_000;

/// The short-lived claims that belong to one placement.
struct Bid<'a> {
    priority: Priority,
    claims: Vec<&'a ClaimEntry>,
}

/// The result of [`predict_claims`].
#[derive(Clone, Debug, PartialEq)]
pub struct Prediction {
    /// Existing claims plus the predicted claims of earlier bidders.
    pub claims: Claims,
    /// The tie-break seed to rank with. For a bidder, it is the seed that its competitors assume.
    pub seed: u64,
}

/// Predicts the claims that will exist once all earlier bidders have selected their nodes.
///
/// `own_bid` holds the claim numbers of the caller's bid, made through the local node. If it is
/// empty, all other bids take priority and `seed` is returned unchanged.
///
/// `choose(claims, n, seed)` must return the `n` best nodes given `claims`. It is called once to
/// find the eligible nodes, and once for each earlier bid that names any of them.
pub fn predict_claims(
    snapshot: &Snapshot,
    now: Instant,
    own_bid: &[u16],
    seed: u64,
    mut choose: impl FnMut(&Claims, usize, u64) -> Vec<NodeId>,
) -> Prediction {
    let mut claims = Claims::default();
    let mut bids = Vec::<Bid<'_>>::new();
    let mut own_priority = None;
    for claim in &snapshot.claims {
        let age = claim.age + (now - snapshot.taken);
        if claim.by == Some(snapshot.me) && own_bid.contains(&claim.number) {
            // A bid's first claim determines its priority.
            own_priority = own_priority.or(Some(priority(claim)));
        } else if age >= claim.ttl {
        } else if claim.ttl > BID_TTL {
            claims.add_reservation(
                claim.node,
                decay::remaining(&claim.resources, age, claim.ttl),
            );
        } else {
            match bids.last_mut().filter(|b| b.continues_with(claim)) {
                Some(bid) => bid.claims.push(claim),
                None => bids.push(Bid {
                    priority: priority(claim),
                    claims: vec![claim],
                }),
            }
        }
    }

    bids.retain(|b| own_priority.is_none_or(|own_priority| b.priority < own_priority));
    bids.sort_by_key(|b| b.priority);

    if !bids.is_empty() {
        let eligible: BTreeSet<NodeId> = choose(&claims, usize::MAX, seed).into_iter().collect();
        let mut nodes_ranked = 0;
        for bid in bids {
            nodes_ranked += snapshot.nodes.len();
            let competes = bid.claims.iter().any(|c| eligible.contains(&c.node))
                && nodes_ranked <= RANKED_NODES_MAX;
            let nodes = if competes {
                choose(&claims, bid.claims.len(), bid.priority.1)
            } else {
                bid.claims.iter().map(|c| c.node).collect()
            };
            let Resources { cpus, mem, gpus } = bid.claims[0].resources;
            nodes
                .into_iter()
                .for_each(|node| claims.add(node, Claimed { cpus, mem, gpus }));
        }
    }

    Prediction {
        claims,
        seed: own_priority.map_or(seed, |own_priority| own_priority.1),
    }
}

/// Sort key for bids: oldest first, then by a hash that also serves as the bid's tie-break seed.
type Priority = (Reverse<Duration>, u64);

/// Returns the priority of the bid that starts with `first`.
///
/// Every node computes the same order, because claim ages do not depend on arrival time.
fn priority(first: &ClaimEntry) -> Priority {
    (
        Reverse(first.age),
        Rng::new(Rng::new(first.claimant.into()).next_u64() ^ u64::from(first.number)).next_u64(),
    )
}

impl Bid<'_> {
    /// Returns `true` if `next` belongs to this bid: it has the next claim number, a different
    /// node, and the same claimant, age and resources.
    fn continues_with(&self, next: &ClaimEntry) -> bool {
        let last = self.claims[self.claims.len() - 1];
        (
            last.claimant,
            last.number.wrapping_add(1),
            last.age,
            last.resources,
        ) == (next.claimant, next.number, next.age, next.resources)
            && self.claims.iter().all(|c| c.node != next.node)
    }
}
