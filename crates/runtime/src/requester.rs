//! The principal behind the request that is being served.
//!
//! The router notes it while a handler runs, and [`Context`](crate::Context) sends it along with any
//! request that the handler makes to a peer. That peer can then charge the client, instead of the
//! whole member.

use peermon_model::{NodeId, Principal};

tokio::task_local! {
    static REQUESTER: Principal;
}

/// Returns whom the handler of a request from the member `peer` must charge: the client for which
/// the member asks, or else the member. Call it before spawning a task, which would not know.
pub fn requester(peer: NodeId) -> Principal {
    let known = REQUESTER.try_with(Principal::clone).ok();
    known.unwrap_or(Principal::Peer(peer))
}

/// Returns the client of the API that is behind the current request, if there is one.
pub(crate) fn client() -> Option<Principal> {
    let client = REQUESTER.try_with(|principal| principal.client().cloned());
    client.ok().flatten()
}

/// Returns whether the handler of a request is running.
pub(crate) fn is_serving() -> bool {
    REQUESTER.try_with(|_| ()).is_ok()
}

/// Runs `work` for `principal`.
pub(crate) fn scope<F: Future>(principal: Principal, work: F) -> impl Future<Output = F::Output> {
    REQUESTER.scope(principal, work)
}
