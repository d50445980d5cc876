//! Threads for sources, so that parsing a large response does not delay the daemon's other work.

use std::io;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A thread with its own runtime. It exits when this is dropped.
pub(crate) struct Worker {
    pub(crate) runtime: Handle,
    _stop: DropGuard,
}

impl Worker {
    pub(crate) fn start(name: &str) -> io::Result<Worker> {
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let (sender, started) = std::sync::mpsc::channel();
        // The runtime is created on the thread, because it cannot be dropped within another one.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                sender.send(Ok(runtime.handle().clone())).ok();
                runtime.block_on(stopped);
                // A read from a dead file server may never return.
                runtime.shutdown_background();
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        std::thread::Builder::new().name(name.into()).spawn(run)?;

        Ok(Worker {
            runtime: started.recv().map_err(io::Error::other)??,
            _stop: stop.drop_guard(),
        })
    }
}
