//! Server startup and shutdown.
use crate::connection::{self, LimitedListener};
use crate::limits;
use crate::listen::{self, SocketFile, StartError};
use crate::routes::{self, App};
use peermon_api::Local;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};

/// Listen addresses and authentication settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// TCP addresses. Port 0 selects a free port. Non-loopback addresses require a token.
    pub tcp: Vec<SocketAddr>,
    /// Path of the Unix socket, if any.
    pub unix: Option<PathBuf>,
    /// Bearer token required from TCP clients. Without one, TCP access is read-only.
    pub token: Option<String>,
}

/// A running HTTP server. Dropping it is equivalent to [`Server::stop`].
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    app: Arc<App>,
    thread: Option<JoinHandle<()>>,
    /// Removed after the server thread has exited.
    socket: Option<SocketFile>,
}

impl Server {
    /// Binds all addresses and starts the server thread.
    ///
    /// # Errors
    ///
    /// Fails if a socket cannot be bound, the token is invalid, or a non-loopback address has no
    /// token. Sockets that were already bound are released.
    pub fn start(config: Config, service: Arc<dyn Local>) -> Result<Server, StartError> {
        Server::start_with(config, limits::Timeouts::default(), service)
    }

    /// Like [`Server::start`], with custom timeouts.
    ///
    /// # Errors
    ///
    /// See [`Server::start`].
    pub fn start_with(
        config: Config,
        timeouts: limits::Timeouts,
        service: Arc<dyn Local>,
    ) -> Result<Server, StartError> {
        let token = config.token.as_deref();
        listen::validate_token(token)?;
        let tcp = config
            .tcp
            .iter()
            .map(|&a| listen::bind_tcp(a, token))
            .collect::<Result<Vec<_>, _>>()?;
        let unix = config.unix.as_deref().map(listen::bind_unix).transpose()?;
        let (unix, socket) = unix.unzip();
        let addresses = tcp.iter().map(|(_, a)| *a).collect();

        let (stop, stopped) = watch::channel(false);
        let app = Arc::new(App::new(service, config.token, timeouts, stopped.clone()));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(limits::CALLS_MAX)
            // Tokio panics if it has no worker and cannot spawn one. Start one below and keep it
            // alive, so that the daemon survives on a host that has run out of threads.
            .thread_keep_alive(Duration::from_hours(24 * 365))
            .thread_name("http-call")
            .build()
            .map_err(StartError::Thread)?;
        drop(runtime.spawn_blocking(|| ()));

        let listeners = register_listeners(&runtime, tcp, unix)?;
        let thread_app = app.clone();
        let run = move || {
            runtime.block_on(serve(listeners, thread_app, stopped));
            // Do not wait for hung calls, since the daemon is exiting.
            runtime.shutdown_timeout(Duration::ZERO);
        };
        let thread = std::thread::Builder::new()
            .name("http".into())
            .spawn(run)
            .map_err(StartError::Thread)?;
        Ok(Server {
            addresses,
            stop,
            app,
            thread: Some(thread),
            socket,
        })
    }

    /// Returns the `http://ADDRESS:PORT` URL of each listener, followed by the Unix socket path.
    pub fn urls(&self) -> Vec<String> {
        let socket = self.socket.iter().map(|s| s.path.display().to_string());
        self.addresses
            .iter()
            .map(|a| format!("http://{a}"))
            .chain(socket)
            .collect()
    }

    /// Returns the number of `requests` and the number of errors by reason.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.app.counters.snapshot()
    }

    /// Stops the server and removes the socket file.
    ///
    /// Blocks for up to [`limits::SHUTDOWN_TIMEOUT`] while requests finish. Event streams end
    /// immediately.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(t) = self.thread.take()
            && t.join().is_err()
        {
            tracing::error!("the HTTP thread panicked");
        }
    }
}

/// Registers the sockets with the runtime. All TCP listeners share one connection limit; the Unix
/// socket has its own.
fn register_listeners(
    runtime: &Runtime,
    tcp: Vec<(TcpListener, SocketAddr)>,
    unix: Option<UnixListener>,
) -> Result<Vec<LimitedListener>, StartError> {
    let _guard = runtime.enter();
    let tcp_permits = Arc::new(Semaphore::new(limits::CONNECTIONS_MAX));
    let mut listeners = Vec::new();
    for (listener, address) in tcp {
        let listener = tokio::net::TcpListener::from_std(listener).map_err(StartError::Thread)?;
        listeners.push(LimitedListener {
            socket: connection::Listener::Tcp(listener, address),
            permits: tcp_permits.clone(),
        });
    }
    if let Some(listener) = unix {
        let listener = tokio::net::UnixListener::from_std(listener).map_err(StartError::Thread)?;
        let permits = Arc::new(Semaphore::new(limits::CONNECTIONS_MAX));
        listeners.push(LimitedListener {
            socket: connection::Listener::Unix(listener),
            permits,
        });
    }
    Ok(listeners)
}

async fn serve(listeners: Vec<LimitedListener>, app: Arc<App>, mut stopped: watch::Receiver<bool>) {
    let router = routes::router(app.clone());
    let permits: Vec<_> = listeners.iter().map(|d| d.permits.clone()).collect();
    for listener in listeners {
        tokio::spawn(connection::accept(
            listener,
            router.clone(),
            app.clone(),
            stopped.clone(),
        ));
    }

    // An error means that the sender was dropped, which also stops the server.
    drop(stopped.wait_for(|stop| *stop).await);
    let drained = async {
        for p in permits {
            drop(p.acquire_many(limits::CONNECTIONS_MAX as u32).await);
        }
    };
    if tokio::time::timeout(limits::SHUTDOWN_TIMEOUT, drained)
        .await
        .is_err()
    {
        tracing::debug!("shutdown timed out; closing the remaining HTTP connections");
    }
}
