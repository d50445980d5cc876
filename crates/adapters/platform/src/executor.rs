//! Runs tasks on a separate thread.

use crate::{Workers, simulated, spawn};
use std::io;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::context::TokioContext;

/// The most threads for the blocking work of one executor, as in tokio. Its callers have their own, lower limits.
const WORKERS_MAX: usize = 512;

/// A thread with its own runtime, for tasks that must not delay others. It exits when this is
/// dropped, so the owner should abort its tasks first.
#[derive(Debug)]
pub struct Executor {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Executor {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// Fails if the host has run out of threads or file descriptors.
    pub fn start(name: &str) -> io::Result<Executor> {
        let (_stop, stopped) = oneshot::channel();
        let runtime = match simulated() {
            Some(_) => Handle::current(),
            None => start_runtime(name, stopped)?,
        };
        Ok(Executor { runtime, _stop })
    }

    /// Runs `task` on the thread.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let _entered = self.runtime.enter();
        spawn(task)
    }

    /// Like [`Executor::spawn`], but only the task's own work moves to the thread. Its timers, its sockets and the tasks
    /// that it starts belong to the caller's runtime, so that a peer connection does not depend on whoever opened it.
    pub fn adopt(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn(TokioContext::new(task, Handle::current()))
    }

    /// Returns the thread's runtime.
    pub fn handle(&self) -> &Handle {
        &self.runtime
    }
}

fn start_runtime(name: &str, stopped: oneshot::Receiver<()>) -> io::Result<Handle> {
    let (sender, started) = std::sync::mpsc::channel();
    // The runtime is created on the thread, because it cannot be dropped within another one.
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let _workers = Workers::attach(runtime.handle(), WORKERS_MAX, || ());
            sender.send(Ok(runtime.handle().clone())).ok();
            runtime.block_on(stopped).ok();
            // A read from a dead file server may never return.
            runtime.shutdown_background();
        }
        Err(error) => drop(sender.send(Err(error))),
    };
    crate::thread::spawn(name, run)?;
    started.recv().map_err(io::Error::other)?
}
