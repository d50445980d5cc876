//! Serves this node's reports to members, and fetches theirs, over peer connections.

use crate::service::LocalService;
use crate::shared::{CounterSource, Shared};
use arc_swap::ArcSwap;
use peermon_api::{Error, ReportKind};
use peermon_model::{AllowList, MemberState, NodeId};
use peermon_transport::{Handler, Pool, Response, Server, StatusCode};
use peermon_trust::NodeKey;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Interval between attempts to listen on a TCP port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The state of peer connections that other threads use.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) runtime: Handle,
    pool: ArcSwap<Pool>,
    allow: ArcSwap<AllowList>,
}

/// The thread that runs peer connections. Dropping it closes the listeners and all connections.
#[derive(Debug)]
pub(crate) struct PeerThread {
    peers: Arc<Peers>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl PeerThread {
    /// Starts listening on `addresses`. A port that is in use is logged and retried, because the
    /// cluster table works without peer connections.
    pub(crate) fn start(
        shared: &Arc<Shared>,
        key: NodeKey,
        allow: AllowList,
        addresses: &[SocketAddr],
    ) -> io::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_name("peer-worker")
            .build()?;
        let peers = Arc::clone(shared.peers.get_or_init(|| {
            Arc::new(Peers {
                runtime: runtime.handle().clone(),
                pool: ArcSwap::from_pointee(Pool::new(key)),
                allow: ArcSwap::from_pointee(allow),
            })
        }));

        let server = Server::new(ReportHandler {
            service: LocalService(Arc::clone(shared)),
            peers: Arc::clone(&peers),
        });
        for &address in addresses {
            runtime.spawn(listen(Arc::clone(&server), address));
        }

        // The server refers to `shared`, so a strong reference here would be a cycle.
        let server = Arc::downgrade(&server);
        let counters = move || {
            server
                .upgrade()
                .map(|server| server.counters())
                .unwrap_or_default()
        };
        shared
            .counter_sources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(CounterSource(Box::new(counters)));

        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("peers".into())
            .spawn(move || {
                runtime.block_on(stopped).ok();
                runtime.shutdown_background();
            })?;
        Ok(PeerThread {
            peers,
            running: Some((stop, thread)),
        })
    }

    /// Switches to a new node key and closes the outgoing connections.
    pub(crate) fn set_key(&self, key: NodeKey) {
        self.peers.pool.store(Arc::new(Pool::new(key)));
    }

    /// Replaces the list of networks that peers may use.
    pub(crate) fn set_allow(&self, allow: AllowList) {
        self.peers.allow.store(Arc::new(allow));
    }
}

impl Drop for PeerThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            thread.join().ok();
        }
    }
}

/// Returns a report from any node as JSON. Must be polled on a tokio runtime.
pub(crate) async fn fetch(
    service: LocalService,
    node: String,
    kind: ReportKind,
) -> Result<Vec<u8>, Error> {
    let snapshot = service.0.snapshot.load_full();
    let entry = peermon_api::find_node(&snapshot, &node)?;
    let (record, name) = (Arc::clone(&entry.record), &entry.record.name);
    if record.id == service.0.status.load().id {
        let report = tokio::task::spawn_blocking(move || kind.local_json(&service));
        return report.await.map_err(|_| not_running())?;
    }

    let failed = |cause: String| Error::Unavailable(format!("cannot query {name}: {cause}"));
    if !is_live(entry.state) {
        let state = entry.state;
        return Err(failed(format!(
            "its state is {state}; `peermon show {name}` has its last known values"
        )));
    }

    let peers = service.0.peers.get().ok_or_else(not_running)?;
    let pool = peers.pool.load_full();
    let mut addresses = record.addresses.clone();
    addresses.retain(|address| peers.allow.load().allows(address.ip()));
    let request = peers
        .runtime
        .spawn(async move { pool.get(record.id, &addresses, &path(kind)).await });
    match request.await.map_err(|_| not_running())? {
        Ok(response) if response.status.is_success() => Ok(response.body),
        Ok(response) => {
            let message = String::from_utf8_lossy(&response.body);
            Err(failed(message.replace(char::is_control, " ")))
        }
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Returns the error for a request made without a running [`PeerThread`].
pub(crate) fn not_running() -> Error {
    Error::Unavailable("peer connections are not available; connect to a running daemon".into())
}

async fn listen(server: Arc<Server<ReportHandler>>, address: SocketAddr) {
    let mut warned = false;
    loop {
        match peermon_transport::bind(address) {
            Ok(listener) => return server.serve(listener).await,
            Err(error) if !warned => {
                warned = true;
                tracing::warn!(
                    %address,
                    %error,
                    "cannot listen on TCP; other nodes cannot query this one until the port is free"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
    }
}

fn path(kind: ReportKind) -> String {
    format!("/v1/{}", kind.name())
}

fn is_live(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}

struct ReportHandler {
    service: LocalService,
    peers: Arc<Peers>,
}

impl Handler for ReportHandler {
    fn key(&self) -> NodeKey {
        self.peers.pool.load().key().clone()
    }

    fn allows(&self, address: IpAddr) -> bool {
        self.peers.allow.load().allows(address)
    }

    fn is_member(&self, peer: NodeId) -> bool {
        let snapshot = self.service.0.snapshot.load();
        snapshot.node(&peer).is_some_and(|node| is_live(node.state))
    }

    fn respond(&self, requested: &str) -> Response {
        let kind = ReportKind::ALL
            .iter()
            .find(|kind| path(**kind) == requested);
        let (status, body) = match kind.map(|kind| kind.local_json(&self.service)) {
            Some(Ok(json)) => (StatusCode::OK, json),
            Some(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string().into()),
            None => (
                StatusCode::NOT_FOUND,
                "unsupported request; upgrade peermon on that node".into(),
            ),
        };
        Response { status, body }
    }
}
