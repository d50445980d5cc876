//! Writes to the state directory without blocking. After an error, the daemon continues with its
//! in-memory state.

use crate::process::clock;
use crate::process::log::LogRateLimiter;
use crate::state::{StateDir, StateError, StateWorker};
use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use peermon_model::Instant;
use std::time::Duration;

/// Interval between checks for deleted state files. They read only cached metadata.
const RESTORE_INTERVAL: Duration = Duration::from_secs(5);

/// Handle to the state thread.
pub(super) struct Store {
    worker: StateWorker,
    next_restore: Instant,
    failures: u64,
    log: LogRateLimiter<String>,
}

impl Store {
    /// Starts the thread, which reports errors as [`Message::StoreFailed`].
    pub(super) fn start(state: StateDir, sender: Sender<Message>) -> std::io::Result<Self> {
        let on_error = move |error| {
            sender.try_send(Message::StoreFailed(error));
        };
        Ok(Store {
            worker: StateWorker::start(state, on_error)?,
            next_restore: Instant::ZERO,
            failures: 0,
            log: LogRateLimiter::default(),
        })
    }

    /// Queues a job.
    pub(super) fn write(
        &mut self,
        job: impl FnOnce(&StateDir) -> Result<(), StateError> + Send + 'static,
    ) {
        if let Err(error) = self.worker.store(job) {
            self.handle_error(&error);
        }
    }

    /// Restores deleted state files, if a check is due.
    pub(super) fn tick(&mut self, now: Instant) {
        if self.next_restore <= now {
            self.next_restore = now + RESTORE_INTERVAL;
            self.write(StateDir::restore);
        }
    }

    pub(super) fn handle_error(&mut self, error: &StateError) {
        self.failures += 1;
        if let Some(suppressed) = self.log.check(clock::now(), error.to_string()) {
            tracing::warn!(%error, suppressed, "cannot store state; continuing");
        }
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures
    }
}
