//! The search for MTU black holes between two members, in `peermon status --doctor`.

use crate::local::Local;
use crate::measure::{host, on_thread, route};
use crate::permit::{can_be_peer, refuse};
use futures_util::future::join_all;
use peermon_api::doctor::Check;
use peermon_api::{Call, Error, Route};
use peermon_model::{NodeId, Record};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Searches that peers can make this node run at once. Each takes a thread.
const SEARCHES_MAX: usize = 8;

pub(crate) fn start(local: &Arc<Local>) {
    let searches = Arc::new(Semaphore::new(SEARCHES_MAX));
    let router = &local.cx.router;
    router.peer_call(&(Arc::clone(local), searches), search);
    router.peer_call(local, |local, caller, _: Reflect| async move {
        receive_from(&local, caller).await
    });
}

/// Asks a peer to send large probes to the caller's reflector. The response is the largest packet
/// that arrives, if there is a black hole.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Search {
    port: u16,
}

impl Call for Search {
    type Response = Option<u32>;
    const ROUTE: Route = Route::peer("doctor/search-mtu").timeout(Duration::from_secs(7));
}

/// Asks a peer to open its reflector and to send the caller a [`Search`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Reflect {}

impl Call for Reflect {
    type Response = Option<u32>;
    const ROUTE: Route = Route::peer("doctor/reflect").timeout(Duration::from_secs(9));
}

/// Tests both directions to each peer. Returns `None` if none could be tested, which other checks
/// explain.
pub(crate) async fn check(local: &Local, peers: &[&Record]) -> Option<Check> {
    let results = join_all(peers.iter().map(|peer| async move {
        let (outbound, inbound) = tokio::join!(
            local.cx.peer_call(peer.id, &Reflect {}),
            receive_from(local, peer.id)
        );
        [("to", outbound), ("from", inbound)]
            .map(|(way, result)| Some((format!("{way} {}", peer.name), result.ok()?)))
    }));
    let tested: Vec<_> = results.await.into_iter().flatten().flatten().collect();

    let holes: Vec<String> = tested
        .iter()
        .filter_map(|(path, mtu)| Some(format!("over {} bytes {path}", (*mtu)?)))
        .collect();
    let detail = if holes.is_empty() {
        let paths: Vec<&str> = tested.iter().map(|(path, _)| path.as_str()).collect();
        format!("no black hole {}", paths.join(", "))
    } else {
        format!("an MTU black hole drops packets {}", holes.join(", "))
    };
    let fix = "correct the MTU along the route, or allow ICMP \"packet too big\" messages";
    (!tested.is_empty()).then(|| Check::new("path MTU", holes.is_empty(), detail, fix))
}

async fn receive_from(local: &Local, peer: NodeId) -> Result<Option<u32>, Error> {
    local.require_enabled()?;
    let reflector = local
        .reflectors()
        .map_err(|error| local.failure("open its test port (path.port)", &error))?;
    let port = reflector.port();
    local.cx.peer_call(peer, &Search { port }).await
}

/// Probes `caller`, at an address that it advertises and no other.
async fn search(
    (local, searches): (Arc<Local>, Arc<Semaphore>),
    caller: NodeId,
    request: Search,
) -> Result<Option<u32>, Error> {
    local.require_enabled()?;
    let table = local.cx.host.table();
    let address = table
        .node(&caller)
        .and_then(|node| Some(node.record.address()?.ip()))
        .filter(|address| can_be_peer(&table, *address))
        .ok_or_else(|| refuse(&local, "does not know the other node by a usable address"))?;
    let permit = searches
        .try_acquire_owned()
        .map_err(|_| Error::TooMany(format!("{} is busy; try again", local.cx.host.name())))?;

    let found = on_thread(move |_| {
        let _held = permit;
        let mtu = host::facts_towards(address).mtu;
        let mtu = mtu.ok_or(std::io::ErrorKind::NotFound)?;
        route::black_hole(SocketAddr::new(address, request.port).into(), mtu)
    });
    let found = found.await;
    found.map_err(|error| local.failure("measure the path MTU", &error))
}
