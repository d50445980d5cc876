//! Applies claim operations to the node.

use super::EventLoop;
use crate::message::ClaimOperation;
use peermon_api::Error;
use peermon_model::{Instant, limits};
use peermon_node::ClaimError;

impl EventLoop {
    /// Applies `operation`, publishes a snapshot that includes it and returns the claim numbers.
    pub(super) fn claim(
        &mut self,
        now: Instant,
        operation: ClaimOperation,
    ) -> Result<Vec<u16>, Error> {
        let numbers = match operation {
            ClaimOperation::Create(nodes, resources, duration) => {
                self.node.claim(now, &nodes, &resources, duration)
            }
            ClaimOperation::Replace(previous, nodes, resources, duration) => self
                .node
                .replace_claims(now, &previous, &nodes, &resources, duration),
            ClaimOperation::PublishSnapshot => Ok(Vec::new()),
            ClaimOperation::Renew(n, resources, duration) => self
                .node
                .renew_claim(now, n, resources.as_ref(), duration)
                .map(|()| vec![n]),
            ClaimOperation::Cancel(n) => self.node.cancel_claim(now, n).map(|()| vec![n]),
        };

        let numbers = numbers.map_err(|e| match e {
            ClaimError::NoSuchNode => {
                Error::Conflict("a selected node is no longer a member; try again".into())
            }
            ClaimError::NoSuchClaim => Error::NotFound(
                "no such claim: it has expired or belongs to another daemon; run `peermon claims` \
                 to list active claims"
                    .into(),
            ),
            ClaimError::TooMany => Error::TooMany(format!(
                "a daemon can have at most {} unexpired claims, including cancelled ones; wait or \
                 use shorter claims",
                limits::CLAIMS_PER_NODE_MAX
            )),
            ClaimError::RateLimited => Error::TooMany(
                "too many claims created or cancelled recently; try again in a few seconds".into(),
            ),
        })?;

        // The claim rate limit also bounds the rate of these snapshots.
        self.publish(now);
        Ok(numbers)
    }
}
