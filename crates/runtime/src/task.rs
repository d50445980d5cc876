//! Helpers for background tasks.

use crate::panic::Panicked;
use peermon_api::Error;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// Runs `work` on a worker thread, so that it does not delay the shared runtime.
///
/// # Errors
///
/// Returns [`Error::Unavailable`] if the work panics, or the daemon stops before it starts.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    peermon_platform::spawn_blocking(work)
        .await
        .map_err(|error| describe(&error))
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
    Error::Unavailable(if error.is_panic() {
        format!("a background task {Panicked}")
    } else {
        "the daemon is stopping".into()
    })
}
