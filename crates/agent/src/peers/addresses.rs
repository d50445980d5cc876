//! Verifies that an address leads to a member, before a user's ssh is sent there.

use super::{PeerDirectory, locate};
use crate::shared::Shared;
use futures_util::future::select_ok;
use peermon_api::{Caller, Error, VerifiedAddress, VerifyAddress};
use peermon_model::NodeId;
use peermon_runtime::Context;
use peermon_transport::{Directory, Target};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The head start of each address over the next, so that the order is kept among those that work.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most addresses of a name that are tried.
const RESOLVED_MAX: usize = 4;

#[derive(Clone)]
struct Verifier {
    cx: Context,
    shared: Arc<Shared>,
    directory: Arc<PeerDirectory>,
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>, directory: &Arc<PeerDirectory>) {
    let verifier = Verifier {
        cx: cx.clone(),
        shared: Arc::clone(shared),
        directory: Arc::clone(directory),
    };
    cx.router.call(&verifier, verify);
}

async fn verify(
    verifier: Verifier,
    _: Caller,
    request: VerifyAddress,
) -> Result<VerifiedAddress, Error> {
    let Verifier {
        cx,
        shared,
        directory,
    } = verifier;
    let id = locate::resolve(&cx, &shared.features.located, &request.node).await?;
    let target = directory.target(id)?;
    // Whoever asks this node trusts it.
    if id == cx.host.id() {
        let own = target.addresses.iter().map(SocketAddr::ip);
        let address = request.prefer.iter().copied().chain(own).next();
        return Ok(VerifiedAddress {
            address: address.ok_or_else(|| unverified(&target))?,
        });
    }

    let candidates = candidates(&target, &request.prefer).await;
    let attempts = (0..).zip(candidates);
    let attempts =
        attempts.map(|(index, address)| Box::pin(attempt(&directory, id, index, address)));
    let attempts = Vec::from_iter(attempts);
    if attempts.is_empty() {
        return Err(unverified(&target));
    }
    match select_ok(attempts).await {
        Ok((address, _)) => Ok(VerifiedAddress { address }),
        Err(error) => {
            tracing::debug!(node = target.name, %error, "cannot verify an address");
            Err(unverified(&target))
        }
    }
}

/// Returns the addresses to try, with the preferred ones first.
async fn candidates(target: &Target, prefer: &[IpAddr]) -> Vec<SocketAddr> {
    let mut candidates = target.addresses.clone();
    let is_preferred = |address: &SocketAddr| prefer.contains(&address.ip());
    // A machine's name may belong to an interface that it does not advertise.
    if let Some(port) = candidates.first().map(SocketAddr::port)
        && !prefer.is_empty()
        && !candidates.iter().any(is_preferred)
        && let Ok(Ok(resolved)) = timeout(
            LOOKUP_TIMEOUT,
            tokio::net::lookup_host((&*target.name, port)),
        )
        .await
    {
        candidates.extend(resolved.filter(is_preferred).take(RESOLVED_MAX));
    }
    candidates.sort_by_key(|address| !is_preferred(address));
    candidates
}

async fn attempt(
    directory: &PeerDirectory,
    id: NodeId,
    index: u32,
    address: SocketAddr,
) -> Result<IpAddr, Error> {
    sleep(ATTEMPT_DELAY * index).await;
    peermon_transport::authenticate(&directory.key(), id, address).await?;
    Ok(address.ip())
}

fn unverified(target: &Target) -> Error {
    Error::Unavailable(format!(
        "{0} does not answer at any of its addresses, so they may belong to another machine; see \
         `peermon status --doctor`, or leave the node out with `peermon drain {0}`",
        target.name
    ))
}
