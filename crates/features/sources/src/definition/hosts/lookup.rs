//! Resolves host names for another member.

use futures_util::{StreamExt, stream};
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use peermon_platform::Executor;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The names in one request.
pub(super) const NAMES_MAX: usize = 5_000;
/// The concurrent lookups. Each blocks a thread.
const LOOKUPS_MAX: usize = 16;
/// Allows for a first name server that is down, which the C library waits 5 s for.
const TIME_MAX: Duration = Duration::from_secs(8);

/// Asks what these names mean on a node. The response omits those for which the time was too short.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Resolve {
    pub(super) names: BTreeSet<String>,
}

impl Call for Resolve {
    type Response = BTreeMap<String, Meaning>;
    const ROUTE: Route = Route::peer("sources/peer/resolve").timeout(Duration::from_secs(20));
}

/// What a name resolves to. The addresses are not disclosed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Meaning {
    Nothing,
    Loopback,
    Network,
}

pub(super) fn start(cx: &Context) {
    cx.router.peer_call(&Arc::new(Mutex::new(())), resolve);
}

async fn resolve(
    turn: Arc<Mutex<()>>,
    _: NodeId,
    request: Resolve,
) -> Result<BTreeMap<String, Meaning>, Error> {
    let turn = turn.lock_owned().await;
    // A name server that hangs must not occupy the daemon's workers.
    let thread =
        Executor::start("resolver").map_err(|error| Error::Unavailable(error.to_string()))?;
    let thread = Arc::new(thread);
    let (sender, result) = tokio::sync::oneshot::channel();
    Arc::clone(&thread).spawn(async move {
        // A lookup cannot be cancelled, so the next request waits even if this one is dropped.
        let _held = (turn, thread);
        let lookups = stream::iter(request.names).take(NAMES_MAX).map(look_up);
        let answers = lookups.buffer_unordered(LOOKUPS_MAX);
        let answers = answers.take_until(tokio::time::sleep(TIME_MAX));
        sender.send(answers.collect().await).ok();
    });
    result
        .await
        .map_err(|error| Error::Unavailable(error.to_string()))
}

async fn look_up(name: String) -> (String, Meaning) {
    let meaning = match peermon_platform::resolve(&name).await.first() {
        None => Meaning::Nothing,
        Some(address) if address.to_canonical().is_loopback() => Meaning::Loopback,
        Some(_) => Meaning::Network,
    };
    (name, meaning)
}
