//! Runs a future on worker threads, so that its work cannot delay the runtime thread.

use crate::task::{keep_first_job, panicked};
use crate::{Slot, Slots, blocking, panic};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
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
/// How often a future that has woken itself is polled in a row, before others get its place.
const POLLS_MAX: usize = 3;

type Work<T> = BoxFuture<'static, Result<T, Error>>;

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
    /// If it calls [`blocking`], the same thread runs that job, outside the principal's share, and then polls it again. Work
    /// that waits for nothing else therefore stays on one thread.
    ///
    /// Dropping the result cancels the work at its next `await`. Until then the thread stays in the
    /// principal's share, so that one who abandons slow requests delays only itself. The work is also cancelled there once
    /// the `ledger` no longer admits it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        principal: &Principal,
        ledger: &Ledger,
        work: Work<T>,
    ) -> Result<T, Error> {
        let task = Arc::new(Task {
            slots: self.0.clone(),
            principal: principal.clone(),
            ledger: ledger.clone(),
            state: Mutex::new(State::Waiting(work)),
            changed: Notify::new(),
        });
        let _cancel_on_drop = CancelOnDrop(&task);
        loop {
            let slot = self.0.acquire(principal).await;
            let worker = Arc::clone(&task);
            match task.take_work() {
                Some(work) => peermon_platform::start_blocking(move || worker.serve(work, slot)),
                None => drop(slot),
            }
            task.changed.notified().await;
            if let State::Finished(result) = &mut *task.state.lock()
                && let Some(result) = result.take()
            {
                return result;
            }
        }
    }
}

/// What [`Offload::run`] shares with the workers that poll its future.
struct Task<T> {
    slots: Slots,
    principal: Principal,
    ledger: Ledger,
    state: Mutex<State<T>>,
    /// Says that the work has finished, or needs a worker.
    changed: Notify,
}

enum State<T> {
    Waiting(Work<T>),
    /// A worker has the future.
    Running {
        is_woken: bool,
    },
    /// The result is absent once nobody waits for it.
    Finished(Option<Result<T, Error>>),
}

impl<T: Send + 'static> Task<T> {
    /// Polls `work` and runs its blocking jobs, until it waits for something else.
    fn serve(self: Arc<Self>, mut work: Work<T>, mut slot: Slot) {
        let waker = Waker::from(Arc::clone(&self));
        loop {
            let (polled, job) = keep_first_job(|| panic::catch(|| self.poll(&mut work, &waker)));
            drop(slot);
            self.leave(match polled {
                Ok(Poll::Pending) => State::Waiting(work),
                Ok(Poll::Ready(result)) => State::Finished(Some(result)),
                Err(_) => State::Finished(Some(Err(panicked()))),
            });
            let Some(job) = job else {
                return;
            };

            // While the job runs, the future can be cancelled, or be polled by another worker.
            let deliver = job();
            let free = self.slots.acquire(&self.principal).now_or_never();
            let next = free.and_then(|slot| Some((self.take_work()?, slot)));
            deliver();
            match next {
                Some(next) => (work, slot) = next,
                None => return,
            }
        }
    }

    fn poll(&self, work: &mut Work<T>, waker: &Waker) -> Poll<Result<T, Error>> {
        for _ in 0..POLLS_MAX {
            match &mut *self.state.lock() {
                State::Running { is_woken } if *is_woken => *is_woken = false,
                _ => break,
            }
            self.ledger.admit(&self.principal)?;
            if let Poll::Ready(result) = work.poll_unpin(&mut Context::from_waker(waker)) {
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    }

    /// Takes the future, unless a worker has it or it has ended.
    fn take_work(&self) -> Option<Work<T>> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Running { is_woken: true }) {
            State::Waiting(work) => Some(work),
            other => {
                *state = other;
                None
            }
        }
    }

    /// Ends [`State::Running`], unless the work has been cancelled meanwhile.
    fn leave(&self, next: State<T>) {
        let mut state = self.state.lock();
        let State::Running { is_woken } = *state else {
            // Dropping a future can wake it.
            drop(state);
            return;
        };
        let is_due = is_woken || matches!(next, State::Finished(_));
        *state = next;
        drop(state);
        if is_due {
            self.changed.notify_one();
        }
    }
}

impl<T> Wake for Task<T> {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        match &mut *state {
            State::Running { is_woken } => *is_woken = true,
            State::Waiting(_) => {
                drop(state);
                self.changed.notify_one();
            }
            State::Finished(_) => {}
        }
    }
}

struct CancelOnDrop<'a, T>(&'a Task<T>);

impl<T> Drop for CancelOnDrop<'_, T> {
    fn drop(&mut self) {
        let previous = std::mem::replace(&mut *self.0.state.lock(), State::Finished(None));
        drop(previous);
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
    async fn work_and_its_blocking_jobs_stay_on_one_thread() -> Result<(), Error> {
        let thread = || std::thread::current().id();
        let work = Box::pin(async move {
            let first = thread();
            let jobs = futures_util::stream::FuturesUnordered::from_iter([blocking(thread)]);
            let (second, _) = futures_util::StreamExt::into_future(jobs).await;
            let second = second.expect("one job")?;
            Ok([first, second, blocking(thread).await?, thread()])
        });
        let threads = Offload::default()
            .run(&Principal::ANONYMOUS, &Ledger::default(), work)
            .await?;
        assert_eq!(threads, [threads[0]; 4]);
        assert_ne!(threads[0], thread());
        Ok(())
    }

    #[tokio::test]
    async fn work_continues_and_can_be_cancelled_while_its_job_hangs() {
        let (offload, ledger) = (Offload::default(), Ledger::default());
        let (release, released) = mpsc::channel::<()>();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let (continued, has_continued) = tokio::sync::oneshot::channel();
        let work = Box::pin(async move {
            // Only dropping the future ends the job.
            let _release = release;
            let job = blocking(move || (started.send(()), released.recv()));
            let other = has_started.map(|_| continued.send(()));
            futures_util::future::join(job, other).await.0
        });
        tokio::select! {
            result = offload.run(&Principal::ANONYMOUS, &ledger, work) => panic!("{result:?}"),
            result = has_continued => result.expect("the work continues"),
        }
    }

    #[tokio::test]
    async fn panic_of_work_or_its_job_is_an_error() {
        let fail: fn() = || panic!("on purpose");
        let all: [Work<()>; 2] = [
            Box::pin(blocking(fail)),
            Box::pin(async move {
                fail();
                Ok(())
            }),
        ];
        for work in all {
            let result = Offload::default()
                .run(&Principal::ANONYMOUS, &Ledger::default(), work)
                .await;
            assert_eq!(result, Err(panicked()));
        }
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
