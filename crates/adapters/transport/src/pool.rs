//! Finds a way to each peer, and reuses the connection.

use crate::budget::Meter;
use crate::connection::{self, Connection, Io, Tunnel};
use crate::directory::{Directory, Target};
use crate::limits::{
    ATTEMPT_DELAY, CONNECT_TIMEOUT, CONNECTIONS_MAX, FALLBACK_DELAY, HANDSHAKE_TIMEOUT,
    IDLE_CONNECTIONS_MAX, IDLE_TIMEOUT, LONG_IDLE_TIMEOUT,
};
use crate::stream::Duplex;
use crate::tls;
use futures_util::future::{BoxFuture, FutureExt, WeakShared};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use peermon_api::{Error, Route, Stream};
use peermon_model::NodeId;
use peermon_model::Principal;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The methods that a connection attempt may use. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Reach {
    Direct,
    DialBack,
    Relay,
}

type Attempt = BoxFuture<'static, Result<Arc<Connection>, Error>>;

/// Outgoing connections.
pub(crate) struct Pool {
    directory: Arc<dyn Directory>,
    state: Mutex<State>,
    dialled_back: Notify,
}

#[derive(Default)]
struct State {
    /// The connection that new requests to each peer use.
    current: HashMap<NodeId, Entry>,
    /// All connections, including replaced ones with open streams, and the local ID that each uses.
    open: Vec<(Weak<Connection>, NodeId)>,
    /// When each connection that was recently closed for being idle was last used.
    expired: HashMap<NodeId, Instant>,
    /// Concurrent requests share an attempt.
    attempts: HashMap<(NodeId, Reach), WeakShared<Attempt>>,
}

struct Entry {
    connection: Arc<Connection>,
    used: Instant,
    idle_timeout: Duration,
}

impl Entry {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.connection) == 1
    }
}

impl Pool {
    pub(crate) fn new(directory: Arc<dyn Directory>) -> Self {
        Pool {
            directory,
            state: Mutex::default(),
            dialled_back: Notify::new(),
        }
    }

    pub(crate) async fn send(
        self: Arc<Self>,
        peer: NodeId,
        client: Option<Principal>,
        route: Route,
        request: Vec<u8>,
    ) -> Result<Stream<Vec<u8>>, Error> {
        let deadline = Instant::now() + route.timeout;
        let target = self.directory.target(peer)?;
        let Ok(connection) = timeout_at(deadline, self.get(peer, &target, Reach::Relay)).await
        else {
            let address = target.addresses.first();
            let cause = address.map(|address| connection::connect_error(*address, &"timed out"));
            return Err(unreachable(
                &target,
                cause.as_deref().unwrap_or("timed out"),
            ));
        };

        let proof = self.directory.proof();
        let response = connection?.send(&target.name, route.path, &proof, client, request);
        timeout_at(deadline, response)
            .await
            .map_err(|_| connection::timed_out(&target.name, route.timeout))?
    }

    /// Opens a tunnel on the connection to `peer`. Its memory is charged to `payer`, if given.
    pub(crate) async fn tunnel(
        self: &Arc<Self>,
        peer: NodeId,
        reach: Reach,
        tunnel: Tunnel,
        payer: Option<&Meter>,
    ) -> Result<Duplex, Error> {
        let target = self.directory.target(peer)?;
        let connection = self.get(peer, &target, reach).await?;
        connection
            .tunnel(&target.name, tunnel, &self.directory.proof(), payer)
            .await
    }

    /// Connects to `peer` over a stream that it opened.
    pub(crate) async fn add_reverse(&self, peer: NodeId, io: Box<dyn Io>) {
        if let Some(connection) = self.handshake(peer, io).await {
            self.insert(&connection, LONG_IDLE_TIMEOUT);
            self.directory.count("peer.connected.dial_back");
            self.dialled_back.notify_waiters();
        }
    }

    pub(crate) fn maintain(&self) {
        let now = Instant::now();
        let local_id = self.directory.key().id();
        let mut state = self.state.lock();
        state
            .attempts
            .retain(|_, attempt| attempt.upgrade().is_some());
        state.open.retain(|(connection, id)| {
            connection.upgrade().is_some_and(|connection| {
                if *id != local_id || self.directory.target(connection.peer()).is_err() {
                    connection.close();
                }
                !connection.is_closed()
            })
        });
        let State {
            current, expired, ..
        } = &mut *state;
        current.retain(|peer, entry| {
            if !entry.is_idle() {
                entry.used = now;
            }
            let has_expired = now - entry.used >= entry.idle_timeout;
            expired.extend(has_expired.then_some((*peer, entry.used)));
            !entry.connection.is_closed() && !has_expired
        });
        expired.retain(|_, used| now - *used < LONG_IDLE_TIMEOUT);
    }

    /// Returns the current connection, joins an attempt in progress, or starts one.
    fn get(self: &Arc<Self>, peer: NodeId, target: &Target, reach: Reach) -> Attempt {
        if let Some(connection) = self.current(peer) {
            return std::future::ready(Ok(connection)).boxed();
        }

        let attempts = &mut self.state.lock().attempts;
        let running = attempts.get(&(peer, reach)).and_then(WeakShared::upgrade);
        if let Some(attempt) = running.filter(|attempt| attempt.peek().is_none()) {
            return attempt.boxed();
        }
        let attempt = Arc::clone(self)
            .connect(peer, target.clone(), reach)
            .boxed()
            .shared();
        attempts.extend(attempt.downgrade().map(|weak| ((peer, reach), weak)));
        attempt.boxed()
    }

    fn current(&self, peer: NodeId) -> Option<Arc<Connection>> {
        let mut state = self.state.lock();
        let entry = state.current.get_mut(&peer)?;
        entry.used = Instant::now();
        (!entry.connection.is_closed()).then(|| Arc::clone(&entry.connection))
    }

    fn insert(&self, connection: &Arc<Connection>, idle_timeout: Duration) {
        let mut state = self.state.lock();
        let idle = state.current.iter().filter(|(_, entry)| entry.is_idle());
        if idle.clone().count() >= IDLE_CONNECTIONS_MAX
            && let Some((&peer, _)) = idle.min_by_key(|(_, entry)| entry.used + entry.idle_timeout)
        {
            state.current.remove(&peer);
        }

        let entry = Entry {
            connection: Arc::clone(connection),
            used: Instant::now(),
            idle_timeout: match state.expired.remove(&connection.peer()) {
                Some(_) => LONG_IDLE_TIMEOUT,
                None => idle_timeout,
            },
        };
        state.current.insert(connection.peer(), entry);
        state
            .open
            .push((Arc::downgrade(connection), self.directory.key().id()));
    }

    /// Dials the peer. If that fails or gets no answer, tries the indirect methods as well.
    async fn connect(
        self: Arc<Self>,
        peer: NodeId,
        target: Target,
        reach: Reach,
    ) -> Result<Arc<Connection>, Error> {
        if self.state.lock().current.len() >= CONNECTIONS_MAX {
            self.directory.count("peer.dropped.limit");
            return Err(Error::TooMany(format!(
                "this node already has {CONNECTIONS_MAX} peer connections; select fewer nodes"
            )));
        }

        let accepted = AtomicBool::new(false);
        let failed = Notify::new();
        let mut cause = String::new();
        let direct = async {
            let key = self.directory.key();
            let on_accept = || accepted.store(true, Relaxed);
            let owner = Principal::Peer(peer);
            let result =
                Connection::dial(&key, Some(peer), owner, &target.addresses, &on_accept).await;
            failed.notify_one();
            result.map_err(|error| cause = error)
        };
        let indirect = timeout(CONNECT_TIMEOUT, async {
            // A peer that has accepted the TCP connection is slow, which a relay cannot fix.
            if timeout(FALLBACK_DELAY, failed.notified()).await.is_err() && accepted.load(Relaxed) {
                failed.notified().await;
            }
            self.connect_indirectly(peer, reach).await
        });

        tokio::select! {
            Ok(connection) = direct => {
                self.insert(&connection, IDLE_TIMEOUT);
                self.directory.count("peer.connected.direct");
                Ok(connection)
            }
            Ok(Some(connection)) = indirect, if reach != Reach::Direct => Ok(connection),
            else => {
                self.directory.count("peer.unreachable");
                Err(unreachable(&target, &cause))
            }
        }
    }

    async fn connect_indirectly(
        self: &Arc<Self>,
        peer: NodeId,
        reach: Reach,
    ) -> Option<Arc<Connection>> {
        let mut attempts = FuturesUnordered::new();
        let mut delay = Duration::ZERO;
        if self.directory.request_dial_back(peer) {
            attempts.push(self.wait_for_dial_back(peer).map(Some).boxed());
            delay += FALLBACK_DELAY;
        }
        if reach == Reach::Relay {
            for relay in self.directory.relays(peer) {
                attempts.push(
                    sleep(delay)
                        .then(move |()| self.connect_through(relay, peer))
                        .boxed(),
                );
                delay += ATTEMPT_DELAY;
            }
        }

        loop {
            if let Some(connection) = attempts.next().await? {
                return Some(connection);
            }
        }
    }

    async fn wait_for_dial_back(&self, peer: NodeId) -> Arc<Connection> {
        loop {
            let dialled_back = self.dialled_back.notified();
            if let Some(connection) = self.current(peer) {
                return connection;
            }
            dialled_back.await;
        }
    }

    async fn connect_through(
        self: &Arc<Self>,
        relay: NodeId,
        peer: NodeId,
    ) -> Option<Arc<Connection>> {
        let tunnel = self
            .tunnel(relay, Reach::Direct, Tunnel::To(peer), None)
            .await;
        let tunnel = tunnel.inspect_err(|error| tracing::debug!(?relay, %error, "relay failed"));
        let connection = self.handshake(peer, Box::new(tunnel.ok()?)).await?;
        self.insert(&connection, IDLE_TIMEOUT);
        self.directory.count("peer.connected.relay");
        Some(connection)
    }

    async fn handshake(&self, peer: NodeId, io: Box<dyn Io>) -> Option<Arc<Connection>> {
        let connector = tls::connector(tls::credentials(self.directory.key()), Some(peer));
        let owner = crate::budget::member(&*self.directory, peer);
        timeout(
            HANDSHAKE_TIMEOUT,
            Box::pin(Connection::handshake(&connector, io, owner, None)),
        )
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .inspect_err(|error| tracing::debug!(?peer, %error, "handshake in a tunnel failed"))
        .ok()
    }
}

fn unreachable(target: &Target, cause: &str) -> Error {
    Error::Unavailable(format!("cannot query {}: {cause}", target.name))
}
