//! Server startup and shutdown.

use crate::access::Access;
use crate::app::App;
use crate::clients::{Connections, Quotas};
use crate::config::Config;
use crate::connection::{Acceptor, Listener};
use crate::listen::{self, SocketFile, StartError};
use crate::unread::Unread;
use crate::{limits, routes};
use parking_lot::Mutex;
use peermon_api::{Authenticate, Dispatch, Local};

use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The default of the option `api.http`, which the guides and notifications name.
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 19811);

/// Time between attempts to bind a port that could not be bound.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The daemon behind a server.
pub struct Backend {
    /// The source of `/metrics` and `/readyz`.
    pub service: Arc<dyn Local>,
    /// The typed endpoints, which must all be registered already.
    pub endpoints: Arc<dyn Dispatch>,
    /// The named API tokens.
    pub tokens: Option<Arc<dyn Authenticate>>,
    /// The ledger on which unread responses draw.
    pub memory: peermon_model::memory::Ledger,
    /// The runtime that provides the server's timers, listeners and workers.
    pub runtime: Handle,
}

/// The state of one configured address.
#[derive(Clone, Debug)]
pub enum ListenerState {
    /// The server listens at this URL or socket path.
    Serving(String),
    /// The port cannot be opened, as this message explains. The server keeps trying.
    Waiting(String),
}

/// A running HTTP server. Dropping it is equivalent to [`Server::stop`].
pub struct Server {
    states: watch::Sender<Vec<ListenerState>>,
    app: Arc<App>,
    /// Disconnects when all listeners and connections have closed.
    closed: Mutex<mpsc::Receiver<()>>,
    _socket: Option<SocketFile>,
}

impl Server {
    /// Binds all addresses and starts serving.
    ///
    /// A TCP address that cannot be bound is not an error, because any local user can take a port
    /// and an address can appear later. The server keeps trying; see [`Server::listeners`].
    ///
    /// # Errors
    ///
    /// Fails if the Unix socket cannot be bound, or the token or certificate is invalid. Sockets that were
    /// already bound are released.
    pub fn start(config: Config, backend: Backend) -> Result<Server, StartError> {
        Server::start_on(&backend.runtime.clone(), config, backend)
    }

    /// Like [`Server::start`], but serves the connections on `thread`, so that no client can delay the backend's runtime.
    ///
    /// # Errors
    ///
    /// See [`Server::start`].
    pub fn start_on(
        thread: &Handle,
        config: Config,
        backend: Backend,
    ) -> Result<Server, StartError> {
        let _runtime = backend.runtime.enter();
        listen::validate_token(config.token.as_deref())?;
        listen::validate_token(config.proxy_secret.as_deref())?;

        let access = Access::new(&config, backend.tokens);

        // Leave at least a quarter of the file descriptors to the rest of the daemon. With its
        // reserve, the Unix socket can take half of them.
        let files = getrlimit(Resource::Nofile)
            .current
            .map_or(usize::MAX, |n| n as usize);
        let tcp = Arc::new(Connections::new(limits::TCP_CONNECTIONS_MAX.min(files / 4)));
        let unix = Arc::new(Connections::new(
            limits::UNIX_CONNECTIONS_MAX.min(files / 3),
        ));

        let mut addresses: Vec<_> = config.tcp.into_iter().map(|a| (a, None)).collect();
        if let Some((address, certificate)) = config.https {
            let (sender, tls) = watch::channel(certificate.load().map_err(StartError::Tls)?);
            addresses.push((address, Some(tls)));
            tokio::spawn(certificate.reload(sender));
        }
        let mut ports = Vec::new();
        let mut states = Vec::new();
        for (address, tls) in addresses {
            let (listener, state) = try_bind(address, tls.is_some());
            ports.push((address, listener, tls));
            states.push(state);
        }
        // Browsers try ::1 first for `localhost`, where any user could otherwise imitate the web UI.
        if ports
            .iter()
            .any(|(address, ..)| *address == DEFAULT_ADDRESS)
            && has_ipv6_loopback()
        {
            let address = SocketAddr::new(Ipv6Addr::LOCALHOST.into(), DEFAULT_ADDRESS.port());
            let (listener, state) = try_bind(address, false);
            ports.push((address, listener, None));
            states.push(state);
        }
        let socket = config.unix.as_deref().map(listen::bind_unix).transpose()?;
        let (unix_listener, socket) = socket.unzip();
        let paths = config.unix.iter().map(|path| path.display().to_string());
        states.extend(paths.map(ListenerState::Serving));
        let states = watch::Sender::new(states);

        let router = routes::router(&backend.endpoints.endpoints());
        let app = Arc::new(App {
            service: backend.service,
            endpoints: backend.endpoints,
            access,
            quotas: Quotas::default(),
            scrapes: Arc::new(tokio::sync::Semaphore::new(crate::limits::SCRAPES_MAX)),
            counters: Arc::default(),
            timeouts: config.timeouts,
            stopping: watch::Sender::new(false),
        });
        let (open, closed) = mpsc::channel();

        let unread = Unread::new(&backend.memory);
        let acceptor = |connections, tls| {
            Arc::new(Acceptor {
                app: app.clone(),
                router: router.clone(),
                connections,
                unread: unread.clone(),
                tls,
                thread: thread.clone(),
                _open: open.clone(),
            })
        };
        for (index, (address, listener, tls)) in ports.into_iter().enumerate() {
            let acceptor = acceptor(tcp.clone(), tls);
            match listener {
                Some(listener) => crate::connection::spawn_on(thread, acceptor.run(listener)),
                None => crate::connection::spawn_on(
                    thread,
                    serve_when_free(acceptor, address, states.clone(), index),
                ),
            };
        }
        if let Some(listener) = unix_listener {
            crate::connection::spawn_on(thread, acceptor(unix, None).run(Listener::Unix(listener)));
        }
        Ok(Server {
            states,
            app,
            closed: Mutex::new(closed),
            _socket: socket,
        })
    }

    /// Returns the URL of each TCP listener that is bound, followed by the Unix socket path.
    pub fn urls(&self) -> Vec<String> {
        let states = self.states.borrow();
        let urls = states.iter().filter_map(|state| match state {
            ListenerState::Serving(url) => Some(url.clone()),
            ListenerState::Waiting(_) => None,
        });
        urls.collect()
    }

    /// Returns the states of all configured addresses, and notifications of changes.
    pub fn listeners(&self) -> watch::Receiver<Vec<ListenerState>> {
        self.states.subscribe()
    }

    /// Returns the number of `requests` and the number of errors by reason.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.app.counters.snapshot()
    }

    /// Returns a function that lists the counters under their names in the daemon's status, such as
    /// `http.requests` and `http.refused.not_found`.
    pub fn status_counters(&self) -> impl Fn() -> Vec<(String, u64)> + Send + use<> {
        let counters = self.app.counters.clone();
        move || counters.qualified()
    }

    /// Stops the server and removes the socket file.
    ///
    /// Blocks for up to [`limits::SHUTDOWN_TIMEOUT`] while requests finish, so it must not be
    /// called on the runtime. Streams end immediately.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.app.stopping.send_replace(true);
        self.closed
            .get_mut()
            .recv_timeout(limits::SHUTDOWN_TIMEOUT)
            .ok();
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Server").field(&self.urls()).finish()
    }
}

fn has_ipv6_loopback() -> bool {
    std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Binds a TCP address. If that fails, there is no listener, and the state says why.
fn try_bind(address: SocketAddr, tls: bool) -> (Option<Listener>, ListenerState) {
    match listen::bind_tcp(address) {
        Ok((listener, address)) => {
            let scheme = if tls { "https" } else { "http" };
            let state = ListenerState::Serving(format!("{scheme}://{address}"));
            (Some(Listener::Tcp(listener, address)), state)
        }
        Err(error) => (None, ListenerState::Waiting(error.to_string())),
    }
}

/// Waits until `address` can be bound, updates entry `index` of `states`, and serves it.
async fn serve_when_free(
    acceptor: Arc<Acceptor>,
    address: SocketAddr,
    states: watch::Sender<Vec<ListenerState>>,
    index: usize,
) {
    loop {
        tokio::select! {
            () = acceptor.app.stopped() => return,
            () = tokio::time::sleep(BIND_RETRY_INTERVAL) => {}
        }
        if let (Some(listener), state) = try_bind(address, acceptor.tls.is_some()) {
            states.send_modify(|states| states[index] = state);
            return acceptor.run(listener).await;
        }
    }
}
