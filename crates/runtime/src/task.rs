//! Helpers for background tasks.

use crate::panic::Panicked;
use peermon_api::Error;
use std::time::Duration;

/// Runs `work` on a worker thread, so that it does not delay the shared runtime.
///
/// # Errors
///
/// Returns [`Error::Unavailable`] if the work panics, or the daemon stops before it starts.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        Error::Unavailable(if error.is_panic() {
            format!("a background task {Panicked}")
        } else {
            "the daemon is stopping".into()
        })
    })
}

/// Delays between attempts, which double up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff whose delays grow from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { next: first, max }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = self.max.min(delay * 2);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let delays = [(); 5].map(|()| backoff.next_delay().as_secs());
        assert_eq!(delays, [1, 2, 4, 5, 5]);
    }
}
