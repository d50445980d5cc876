//! Changes to the local node's claims.

use peermon_api::Error;
use peermon_gossip::{ClaimError, Engine};
use peermon_model::{ClaimEntry, Instant, NodeId, Resources, Snapshot, limits};
use std::time::Duration;

/// Equal claims on several nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct Demand {
    /// The nodes to claim, which must be distinct.
    pub nodes: Vec<NodeId>,
    /// The resources to claim on each node.
    pub resources: Resources,
    /// The lifetime of the claims.
    pub duration: Duration,
    /// The numbers of the claims that these supersede.
    pub replaces: Vec<u16>,
}

impl Demand {
    /// Returns the operation that makes these claims, or `None` if there is nothing to change.
    pub fn operation(&self, snapshot: &Snapshot) -> Option<ClaimOperation> {
        let keeps_node =
            |number| local_claim(snapshot, number).is_some_and(|old| self.nodes == [old.node]);
        match self.replaces[..] {
            [] if self.nodes.is_empty() => None,
            [number] if keeps_node(number) => {
                Some(ClaimOperation::Renew(number, self.resources, self.duration))
            }
            _ => Some(ClaimOperation::Replace(self.clone())),
        }
    }
}

/// An operation on the local node's claims.
#[derive(Debug)]
pub enum ClaimOperation {
    /// Creates claims, and cancels those that they supersede.
    Replace(Demand),
    /// Sets the resources and the remaining lifetime of a claim.
    Renew(u16, Resources, Duration),
    /// Cancels a claim.
    Cancel(u16),
}

impl ClaimOperation {
    /// Applies the operation and returns the claim numbers.
    pub(crate) fn apply(self, engine: &mut Engine, now: Instant) -> Result<Vec<u16>, Error> {
        let numbers = match self {
            Self::Replace(d) => {
                engine.replace_claims(now, &d.replaces, &d.nodes, &d.resources, d.duration)
            }
            Self::Renew(number, resources, duration) => engine
                .renew_claim(now, number, Some(&resources), duration)
                .map(|()| vec![number]),
            Self::Cancel(number) => engine.cancel_claim(now, number).map(|()| vec![number]),
        };

        numbers.map_err(|error| match error {
            ClaimError::NoSuchNode => {
                Error::Conflict("a selected node is no longer a member; try again".into())
            }
            ClaimError::NoSuchClaim => no_such_claim(),
            ClaimError::TooMany => Error::TooMany(format!(
                "a daemon can have at most {} unexpired claims, including cancelled ones; wait or \
                 use shorter claims",
                limits::CLAIMS_PER_NODE_MAX
            )),
            ClaimError::RateLimited => Error::TooMany(
                "too many claims created or cancelled recently; try again in a few seconds".into(),
            ),
        })
    }
}

/// Returns the active claim with this number that the local node made.
pub fn local_claim(snapshot: &Snapshot, number: u16) -> Option<&ClaimEntry> {
    let mut claims = snapshot.claims.iter();
    claims.find(|claim| claim.number == number && claim.by == Some(snapshot.me))
}

/// Returns the error for a number that matches no local claim.
pub fn no_such_claim() -> Error {
    let message = "no such claim: it has expired or belongs to another daemon; run `peermon \
                   claims` to list active claims";
    Error::NotFound(message.into())
}
