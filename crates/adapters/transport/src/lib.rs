//! Peer connections: HTTP/2 over mutual TLS 1.3, on TCP at the gossip port number.
//!
//! A [`Transport`] carries requests to the [`Dispatch`] of another node. Both ends authenticate
//! with their node keys. Connections are opened on demand, shared and closed when idle.
//!
//! A peer that cannot be dialled is asked to dial back, or is reached through a relay. Both use
//! an HTTP/2 `CONNECT` tunnel in place of the TCP stream, so TLS still runs from end to end.

mod admission;
mod connection;
mod directory;
mod frame;
mod limits;
mod pool;
mod server;
mod tasks;
#[cfg(test)]
mod tests;
mod tls;

pub use directory::{Access, Directory, Target};
pub use server::bind;

use connection::{Connection, Tunnel};
use futures_util::StreamExt;
use peermon_api::{Dispatch, Error, Reply, Route};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use pool::{Pool, Reach};
use server::Server;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// One node's peer connections. All methods need a tokio runtime.
#[derive(Clone)]
pub struct Transport {
    pool: Arc<Pool>,
    server: Arc<Server>,
}

impl Transport {
    /// Creates a transport that serves the peer endpoints of `dispatch`.
    pub fn new(directory: Arc<dyn Directory>, dispatch: Arc<dyn Dispatch>) -> Self {
        let pool = Arc::new(Pool::new(Arc::clone(&directory)));
        let server = Arc::new(Server::new(directory, dispatch, Arc::clone(&pool)));
        Transport { pool, server }
    }

    /// Accepts connections until the future is dropped. Limits apply across all listeners.
    pub async fn serve(self, listener: TcpListener) {
        self.server.listen(listener).await;
    }

    /// Sends a request at most once, and waits up to the route's timeout for the response to begin.
    /// Dropping the future or the stream cancels the work on the peer.
    ///
    /// The peer's errors are returned unchanged. Connection errors are [`Error::Unavailable`].
    pub fn send(&self, peer: NodeId, route: &Route, request: Vec<u8>) -> Reply {
        Box::pin(Arc::clone(&self.pool).send(peer, *route, request))
    }

    /// Opens a connection for `peer` to send requests on, and serves it until it closes.
    ///
    /// # Errors
    ///
    /// Fails if `peer` cannot be dialled.
    pub async fn dial_back(&self, peer: NodeId) -> Result<(), Error> {
        let tunnel = self
            .pool
            .tunnel(peer, Reach::Direct, Tunnel::Reverse)
            .await?;
        Arc::clone(&self.server).accept(tunnel, None).await;
        Ok(())
    }

    /// Closes idle connections and those of former members. Call it about once a second.
    pub fn maintain(&self) {
        self.pool.maintain();
        self.server.maintain();
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

/// Sends one request on a new connection, and returns the ID and response of the node that
/// answered. If `peer` is `None`, any node is accepted, and the caller must decide to trust it.
///
/// # Errors
///
/// Fails like [`Transport::send`].
pub async fn call_once(
    key: NodeKey,
    peer: Option<NodeId>,
    addresses: &[SocketAddr],
    route: &Route,
    request: Vec<u8>,
) -> Result<(NodeId, Vec<u8>), Error> {
    let connection = Box::pin(Connection::dial(&key, peer, addresses, &|| ())).await;
    let connection = connection.map_err(Error::Unavailable)?;
    let peer = connection.peer();
    let name = format!("node {}", peer.short());

    let response = tokio::time::timeout(route.timeout, async {
        let mut items = connection.send(&name, route.path, "", request).await?;
        items.next().await.transpose()
    });
    match response.await.unwrap_or(Ok(None))? {
        Some(response) => Ok((peer, response)),
        None => Err(connection::timed_out(&name, route.timeout)),
    }
}
