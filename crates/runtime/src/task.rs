//! Helpers for background tasks.

use crate::panic::{self, Panicked};
use peermon_api::Error;
use std::cell::RefCell;
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// The work of one call of [`blocking`]. It returns a function that gives the result to the caller.
pub(crate) type Job = Box<dyn FnOnce() -> Box<dyn FnOnce()>>;

/// What happens to the next call of [`blocking`] on a thread.
enum NextJob {
    /// It gets a thread of its own.
    Separate,
    /// It becomes [`NextJob::Kept`].
    Wanted,
    Kept(Job),
}

thread_local! {
    static NEXT_JOB: RefCell<NextJob> = const { RefCell::new(NextJob::Separate) };
}

/// Runs `work` on a worker thread, so that it does not delay the shared runtime.
///
/// # Errors
///
/// Returns [`Error::Unavailable`] if the work panics, or the daemon stops before it starts.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if !NEXT_JOB.with_borrow(|next| matches!(next, NextJob::Wanted)) {
        let result = peermon_platform::spawn_blocking(work).await;
        return result.map_err(|error| describe(&error));
    }
    let (sender, result) = oneshot::channel();
    NEXT_JOB.set(NextJob::Kept(Box::new(move || {
        let result = panic::catch(work);
        Box::new(move || drop(sender.send(result)))
    })));
    result.await.ok().and_then(Result::ok).ok_or_else(panicked)
}

/// Calls `poll` on a worker thread, and returns the first job that it gives to [`blocking`] instead of starting that.
/// The caller must run the job. `poll` must neither panic nor block.
pub(crate) fn keep_first_job<T>(poll: impl FnOnce() -> T) -> (T, Option<Job>) {
    NEXT_JOB.set(NextJob::Wanted);
    let polled = poll();
    match NEXT_JOB.replace(NextJob::Separate) {
        NextJob::Kept(job) => (polled, Some(job)),
        NextJob::Separate | NextJob::Wanted => (polled, None),
    }
}

/// Runs `work` on the runtime thread, between the steps of the daemon's tasks, which then never see a part of it.
/// That thread delivers alerts, so parse and validate first. Dropping the future cancels the work.
///
/// # Errors
///
/// The same as [`blocking`].
pub async fn on_runtime<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    AbortOnDropHandle::new(peermon_platform::spawn(work))
        .await
        .map_err(|error| describe(&error))
}

fn describe(error: &JoinError) -> Error {
    match error.is_panic() {
        true => panicked(),
        false => Error::Unavailable("the daemon is stopping".into()),
    }
}

pub(crate) fn panicked() -> Error {
    Error::Unavailable(format!("a background task {Panicked}"))
}
