//! Finds a node by name, asking the relays of summarised zones if the table omits it.

use crate::threads::located::{Located, LocatedNodes};
use futures_util::{StreamExt, stream};
use peermon_api::{Call, Error, Route, find_node};
use peermon_model::{NodeId, limits};
use peermon_runtime::Context;
use peermon_transport::Target;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Concurrent lookups, which bounds the connections that one name opens at once.
const LOOKUPS_MAX: usize = 32;

/// Looks up a name or ID in the peer's table.
#[derive(Serialize, Deserialize)]
struct Locate {
    node: String,
}

#[derive(Serialize, Deserialize)]
struct Location {
    id: NodeId,
    addresses: Vec<SocketAddr>,
}

impl Call for Locate {
    type Response = Location;
    const ROUTE: Route = Route::peer("locate");
}

pub(super) fn register(cx: &Context) {
    cx.router.peer_call(cx, serve);
}

/// Returns the ID of the node with this name or ID prefix. The transport can then reach it.
pub(super) async fn resolve(
    cx: &Context,
    located: &LocatedNodes,
    node: &str,
) -> Result<NodeId, Error> {
    let table = cx.host.table();
    let not_found = match find_node(&table, node) {
        Err(error @ Error::NotFound(_)) => error,
        result => return result.map(|entry| entry.record.id),
    };
    // A listen-only node is not in its own table.
    if node == cx.host.name() {
        return Ok(table.me);
    }

    let summarised = table
        .zones
        .iter()
        .filter(|zone| zone.partial && !zone.is_local);
    let relays: Vec<NodeId> = summarised.flat_map(|zone| zone.relays.clone()).collect();
    let request = &Locate { node: node.into() };
    let mut answers = stream::iter(relays)
        .map(|relay| async move { (relay, cx.peer_call(relay, request).await) })
        .buffer_unordered(LOOKUPS_MAX);

    while let Some((relay, answer)) = answers.next().await {
        if let Ok(Location { id, mut addresses }) = answer
            && !cx.host.revoked().borrow().contains(&id)
        {
            addresses.truncate(limits::ADDRESSES_MAX);
            let target = Target {
                name: node.into(),
                addresses,
            };
            located.insert(Located { id, target, relay });
            return Ok(id);
        }
    }
    Err(not_found)
}

async fn serve(cx: Context, _: NodeId, request: Locate) -> Result<Location, Error> {
    let table = cx.host.table();
    let record = &find_node(&table, &request.node)?.record;
    Ok(Location {
        id: record.id,
        addresses: record.addresses.clone(),
    })
}
