//! Runs a future on worker threads, so that its work cannot delay the runtime thread.

use crate::{Slots, blocking};
use futures_util::future::BoxFuture;
use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::Notify;

/// Threads that poll futures, which leaves most workers to the work that those start.
const THREADS_MAX: usize = 16;
/// Threads for one principal. With two, one slow request does not stop its others.
const THREADS_PER_PRINCIPAL_MAX: usize = 2;

/// The worker threads that serve requests.
#[derive(Clone, Debug)]
pub(crate) struct Offload(Slots);

impl Default for Offload {
    fn default() -> Self {
        Offload(Slots::new(THREADS_MAX, THREADS_PER_PRINCIPAL_MAX))
    }
}

impl Offload {
    /// Runs a function within the principal's share.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        principal: &Principal,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let slot = self.0.acquire(principal).await;
        blocking(move || {
            let _slot = slot;
            work()
        })
        .await
    }

    /// Runs `work` to its end. It has a thread only while it is being polled.
    ///
    /// Dropping the result cancels the work at its next `await`. Until then the thread stays in the
    /// principal's share, so that one who abandons slow requests delays only itself. The work is also cancelled there once
    /// the `ledger` no longer admits it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        principal: &Principal,
        ledger: &Ledger,
        mut work: BoxFuture<'static, Result<T, Error>>,
    ) -> Result<T, Error> {
        let wakeup = Arc::new(Wakeup::default());
        loop {
            let slot = self.0.acquire(principal).await;
            ledger.admit(principal)?;
            let waker = Waker::from(Arc::clone(&wakeup));
            let polled = blocking(move || {
                let _slot = slot;
                match work.as_mut().poll(&mut Context::from_waker(&waker)) {
                    Poll::Ready(result) => Ok(result),
                    Poll::Pending => Err(work),
                }
            });
            work = match polled.await? {
                Ok(result) => return result,
                Err(pending) => pending,
            };
            wakeup.0.notified().await;
        }
    }
}

#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn work_that_allocates_without_a_reservation_is_cancelled_below_the_limit() {
        static HEAP: peermon_model::memory::Heap = peermon_model::memory::Heap::new();
        let ledger = Ledger::within(Some(100 << 20), usize::MAX, &HEAP);
        let work = Box::pin(async {
            for _ in 0..100 {
                HEAP.add(1 << 20);
                tokio::task::yield_now().await;
            }
            Ok(())
        });
        let result = Offload::default()
            .run(&Principal::ANONYMOUS, &ledger, work)
            .await;
        assert!(matches!(result, Err(Error::TooMany(_))), "{result:?}");
        assert_eq!(ledger.process().heap >> 20, 75);
    }

    #[tokio::test]
    async fn work_that_blocks_delays_no_other_principal() -> Result<(), Error> {
        let offload = Offload::default();
        let mut releases = Vec::new();
        for _ in 0..2 * THREADS_MAX {
            let (release, released) = mpsc::channel::<()>();
            releases.push(release);
            let offload = offload.clone();
            let work = Box::pin(async move { Ok(released.recv()) });
            tokio::spawn(async move {
                offload
                    .run(&Principal::ANONYMOUS, &Ledger::default(), work)
                    .await
            });
        }
        tokio::task::yield_now().await;

        let waits_once = Box::pin(async {
            tokio::task::yield_now().await;
            Ok(7)
        });
        assert_eq!(
            offload
                .run(&"ann".into(), &Ledger::default(), waits_once)
                .await?,
            7
        );
        Ok(())
    }
}
