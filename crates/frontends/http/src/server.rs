//! Server startup and shutdown.

use crate::access::Access;
use crate::app::App;
use crate::clients::{Connections, Quotas};
use crate::connection::{Acceptor, Listener};
use crate::listen::{self, SocketFile, StartError};
use crate::tls::Certificate;
use crate::{limits, routes};
use parking_lot::Mutex;
use peermon_api::{Authenticate, Dispatch, Local};
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Listen addresses and authentication settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Addresses for plain HTTP. Port 0 selects a free port.
    pub tcp: Vec<SocketAddr>,
    /// The address and certificate for HTTPS.
    pub https: Option<(SocketAddr, Certificate)>,
    /// Path of the Unix socket, if any.
    pub unix: Option<PathBuf>,
    /// A token with the admin role. Setting one also turns off anonymous access on loopback.
    pub token: Option<String>,
    /// The group whose members have the admin role on the Unix socket.
    pub admin_group: Option<String>,
    /// Time limits.
    pub timeouts: limits::Timeouts,
}

/// The daemon behind a server.
pub struct Backend {
    /// The cluster table.
    pub service: Arc<dyn Local>,
    /// The typed endpoints, which must all be registered already.
    pub endpoints: Arc<dyn Dispatch>,
    /// The named API tokens.
    pub tokens: Option<Arc<dyn Authenticate>>,
    /// The runtime on which the server runs.
    pub runtime: Handle,
}

/// A running HTTP server. Dropping it is equivalent to [`Server::stop`].
pub struct Server {
    urls: Vec<String>,
    app: Arc<App>,
    /// Disconnects when all listeners and connections have closed.
    closed: Mutex<mpsc::Receiver<()>>,
    _socket: Option<SocketFile>,
}

impl Server {
    /// Binds all addresses and starts serving.
    ///
    /// # Errors
    ///
    /// Fails if a socket cannot be bound, or the token or certificate is invalid. Sockets that were
    /// already bound are released.
    pub fn start(config: Config, backend: Backend) -> Result<Server, StartError> {
        let _runtime = backend.runtime.enter();
        listen::validate_token(config.token.as_deref())?;

        // Leave at least a quarter of the file descriptors to the rest of the daemon.
        let files = getrlimit(Resource::Nofile)
            .current
            .map_or(usize::MAX, |n| n as usize);
        let tcp = Arc::new(Connections::new(limits::TCP_CONNECTIONS_MAX.min(files / 4)));
        let unix = Arc::new(Connections::new(
            limits::UNIX_CONNECTIONS_MAX.min(files / 2),
        ));

        let (mut listeners, mut urls, mut socket) = (Vec::new(), Vec::new(), None);
        for address in config.tcp {
            let (listener, address) = listen::bind_tcp(address)?;
            listeners.push((Listener::Tcp(listener, address), tcp.clone(), None));
            urls.push(format!("http://{address}"));
        }
        if let Some((address, certificate)) = config.https {
            let (sender, tls) = watch::channel(certificate.load().map_err(StartError::Tls)?);
            let (listener, address) = listen::bind_tcp(address)?;
            listeners.push((Listener::Tcp(listener, address), tcp, Some(tls)));
            urls.push(format!("https://{address}"));
            tokio::spawn(certificate.reload(sender));
        }
        if let Some(path) = config.unix {
            let (listener, file) = listen::bind_unix(&path)?;
            listeners.push((Listener::Unix(listener), unix, None));
            urls.push(path.display().to_string());
            socket = Some(file);
        }

        let router = routes::router(&backend.endpoints.endpoints());
        let app = Arc::new(App {
            service: backend.service,
            endpoints: backend.endpoints,
            access: Access::new(config.token, backend.tokens, config.admin_group),
            quotas: Quotas::default(),
            counters: Arc::default(),
            timeouts: config.timeouts,
            stopping: watch::Sender::new(false),
        });
        let (open, closed) = mpsc::channel();
        for (listener, connections, tls) in listeners {
            let acceptor = Arc::new(Acceptor {
                app: app.clone(),
                router: router.clone(),
                connections,
                tls,
                _open: open.clone(),
            });
            tokio::spawn(acceptor.run(listener));
        }
        Ok(Server {
            urls,
            app,
            closed: Mutex::new(closed),
            _socket: socket,
        })
    }

    /// Returns the URL of each TCP listener, followed by the Unix socket path.
    pub fn urls(&self) -> Vec<String> {
        self.urls.clone()
    }

    /// Returns the number of `requests` and the number of errors by reason.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.app.counters.snapshot()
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
        f.debug_tuple("Server").field(&self.urls).finish()
    }
}
