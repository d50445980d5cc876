use crate::config::Config;
use crate::event_loop::{self, StartError, Started};
use crate::process::clock;
use crate::service::LocalService;
use crate::threads::message::{Message, REPLY_TIMEOUT, ReloadError, reply_channel, wait_for_reply};
use crate::threads::runtime::Runtime;
use crate::threads::shared::Shared;
use peermon_api::Local;
use peermon_collector::Source;
use peermon_platform::thread::Thread;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A running daemon. Several can share a process if they use separate state directories and ports.
///
/// Dropping it stops the daemon without notifying the cluster, so peers see a crash. Use
/// [`Daemon::stop`] to leave gracefully.
#[derive(Debug)]
pub struct Daemon {
    shared: Arc<Shared>,
    thread: Option<Thread>,
    runtime: Runtime,
}

impl Daemon {
    /// Starts the daemon and its features on background threads.
    ///
    /// # Errors
    ///
    /// Fails if the state directory, a socket or the sample source cannot be opened. Nothing is
    /// left running.
    pub fn start(config: Config) -> Result<Self, StartError> {
        if config.owns_process {
            crate::process::panics::install_hook();
            if let Err(error) = crate::process::realtime::shorten_slice() {
                tracing::debug!(%error, "cannot shorten the scheduler slice");
            }
            peermon_collector::keep_user_names_in(&config.node.state_dir);
        }
        let faults = peermon_faults::Faults::default();
        let jobs = peermon_collector::LocalJobs::default();
        let source = crate::sampling::collect::build_source(&config, &faults, &jobs)?;
        Self::launch(event_loop::start(config, source, faults, jobs)?)
    }

    /// Like [`Daemon::start`], with `source` in the place of the configured collectors.
    ///
    /// # Errors
    ///
    /// See [`Daemon::start`].
    pub fn start_with_source(config: Config, source: Box<dyn Source>) -> Result<Self, StartError> {
        Self::launch(event_loop::start(
            config,
            source,
            Default::default(),
            Default::default(),
        )?)
    }

    fn launch(started: Started) -> Result<Self, StartError> {
        let Started {
            event_loop,
            shared,
            runtime,
        } = started;
        let thread = peermon_platform::thread::spawn("peermon", move || {
            peermon_runtime::panic::checkpoint("thread", "gossip");
            event_loop.run();
        });
        let thread = thread.map_err(|source| StartError::System {
            operation: "start the event loop thread",
            source,
        })?;
        Ok(Daemon {
            shared,
            thread: Some(thread),
            runtime,
        })
    }

    /// Returns a thread-safe handle to the daemon's API. The handle may outlive the daemon.
    pub fn service(&self) -> Arc<dyn Local> {
        Arc::new(LocalService(Arc::clone(&self.shared)))
    }

    /// Returns the single-threaded runtime, which runs until the daemon is dropped.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.runtime.handle.clone()
    }

    /// Returns the context that the features use.
    pub fn context(&self) -> peermon_runtime::Context {
        self.runtime.context.clone()
    }

    /// Returns the local addresses of the gossip sockets.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.shared.status.load().listen.clone()
    }

    /// Records the API endpoints (URLs and socket paths) for `peermon status` and reports readiness
    /// to systemd.
    pub fn notify_ready(&self, api: Vec<String>) {
        self.shared.api.store(Arc::new(api));
        self.shared.sender.try_send(Message::Serving);
    }

    /// Returns a function that replaces the API endpoints that `peermon status` shows.
    pub fn api_setter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move |api| shared.api.store(Arc::new(api))
    }

    /// Adds a frontend's counters to `peermon status`.
    pub fn register_counters(&self, counts: impl Fn() -> Vec<(String, u64)> + Send + 'static) {
        let mut sources = self
            .shared
            .counter_sources
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        sources.push(crate::threads::shared::CounterSource(Box::new(counts)));
    }

    /// Reloads the configuration, as SIGHUP does. Blocks for up to 5 s.
    ///
    /// # Errors
    ///
    /// Fails if the daemon does not respond, or if the configuration is invalid, in which
    /// case the current one remains in use.
    pub fn reload(&self) -> Result<(), ReloadError> {
        let (reply_tx, reply_rx) = reply_channel();
        if !self.shared.sender.try_send(Message::Reload(reply_tx)) {
            return Err(ReloadError::NoResponse);
        }
        wait_for_reply(reply_rx).unwrap_or(Err(ReloadError::NoResponse))
    }

    /// Blocks until the daemon is stopped by a signal or a [`StopHandle`].
    pub fn wait(mut self) {
        self.join();
    }

    /// Returns whether the daemon stopped because the gossip or runtime thread panicked. Call it
    /// after [`Daemon::join`]. Other panics do not stop the daemon.
    pub fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    /// Leaves the cluster and blocks until the daemon has stopped, normally for about 300 ms.
    pub fn stop(mut self) {
        send_stop(&self.shared, true);
        self.join();
    }

    /// Returns a handle for stopping the daemon from another thread.
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle(Arc::clone(&self.shared))
    }

    /// Like [`Daemon::wait`], but keeps the runtime so that frontends can finish their requests.
    pub fn join(&mut self) {
        if let Some(thread) = self.thread.take()
            && !thread.join()
        {
            self.shared.failed.store(true, Ordering::Release);
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.thread.is_some() {
            send_stop(&self.shared, false);
            self.join();
        }
    }
}

/// Stops a [`Daemon`] from another thread.
#[derive(Clone, Debug)]
pub struct StopHandle(Arc<Shared>);

impl StopHandle {
    /// Requests a graceful shutdown without blocking. A second call stops the daemon immediately.
    pub fn stop(&self) {
        self.0.sender.try_send(Message::Stop { leave: true });
    }

    /// Like [`StopHandle::stop`], for a process that will then run the daemon again. The service
    /// manager is not notified.
    pub fn stop_for_restart(&self) {
        self.0.restarting.store(true, Ordering::Release);
        send_stop(&self.0, true);
    }

    /// Returns whether [`StopHandle::stop_for_restart`] has been called.
    pub fn is_restarting(&self) -> bool {
        self.0.restarting.load(Ordering::Acquire)
    }
}

fn send_stop(shared: &Shared, leave: bool) {
    // Polling is acceptable because a full mailbox drains within milliseconds.
    let deadline = clock::now() + REPLY_TIMEOUT;
    while !shared.stopped.load(Ordering::Acquire)
        && !shared.sender.try_send(Message::Stop { leave })
        && clock::now() < deadline
    {
        peermon_platform::thread::sleep(std::time::Duration::from_millis(1));
    }
}

#[cfg(test)]
mod tests;
