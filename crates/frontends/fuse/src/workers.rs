//! Threads for work that can block.

use crate::failure::{Failure, Result};
use fuser::Errno;
use std::sync::Arc;

/// Runs each job on a new thread, up to a limit.
pub(crate) struct Workers {
    /// Each running job holds a reference.
    running: Arc<()>,
    limit: usize,
}

impl Workers {
    pub(crate) fn new(limit: usize) -> Workers {
        Workers {
            running: Arc::default(),
            limit,
        }
    }

    pub(crate) fn run(&self, job: impl FnOnce() + Send + 'static) -> Result<()> {
        if Arc::strong_count(&self.running) > self.limit {
            let message = format!("{} requests are already waiting; try again", self.limit);
            return Err(Failure::new(Errno::EBUSY, message));
        }

        let running = Arc::clone(&self.running);
        spawn("worker", move || {
            job();
            drop(running);
        })
    }
}

pub(crate) fn spawn(name: &str, job: impl FnOnce() + Send + 'static) -> Result<()> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(job);
    thread
        .map(drop)
        .map_err(|e| Failure::new(Errno::EBUSY, format!("cannot start a thread: {e}")))
}
