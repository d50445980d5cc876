//! Tasks, which run on a tokio runtime.

use crate::workers::Pool;
use crate::{BoxFuture, Machine, enter, simulated};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    // With one type of future, tokio's task code is compiled once for each type of result.
    let mut task: BoxFuture<T> = Box::pin(task);
    if let Some(machine) = simulated() {
        let inner = Some(task);
        task = Box::pin(OnMachine { machine, inner });
    }
    tokio::spawn(task)
}

/// Like [`tokio::task::spawn_blocking`], but on the runtime's [`crate::Workers`] if it has them. `work` may wait only
/// through [`crate::thread`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    let Some(machine) = simulated() else {
        return spawn_on_worker(work);
    };
    let (sender, result) = oneshot::channel();
    let thread = machine.thread(Box::new(move || drop(sender.send(work()))));
    spawn(async move {
        thread.await;
        result.await.expect("the work has finished")
    })
}

/// Like [`spawn_blocking`], for work that reports its own result. That spares the runtime's thread two wake-ups.
pub fn start_blocking(work: impl FnOnce() + Send + 'static) {
    let runtime = Handle::current();
    match Pool::of(&runtime).filter(|_| simulated().is_none()) {
        Some(pool) => pool.run(Box::new(move || {
            let _entered = runtime.enter();
            catch_unwind(AssertUnwindSafe(work)).ok();
        })),
        None => drop(spawn_blocking(work)),
    }
}

fn spawn_on_worker<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    let runtime = Handle::current();
    let Some(pool) = Pool::of(&runtime) else {
        return runtime.spawn_blocking(work);
    };
    let (sender, result) = oneshot::channel();
    let task = spawn(async move {
        let result: std::thread::Result<T> = result.await.expect("a pool runs every job");
        result.unwrap_or_else(|panic| resume_unwind(panic))
    });
    pool.run(Box::new(move || {
        let _entered = runtime.enter();
        // The receiver is gone if the task was aborted, or the runtime has stopped.
        if !sender.is_closed() {
            sender.send(catch_unwind(AssertUnwindSafe(work))).ok();
        }
    }));
    task
}

/// A future that is polled and dropped on a simulated machine.
struct OnMachine<T> {
    machine: Arc<dyn Machine>,
    inner: Option<BoxFuture<T>>,
}

impl<T> Future for OnMachine<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let OnMachine { machine, inner } = self.get_mut();
        ready!(machine.poll_running(cx));
        let inner = inner.as_mut().expect("taken only on drop");
        enter(machine, || inner.as_mut().poll(cx))
    }
}

impl<T> Drop for OnMachine<T> {
    fn drop(&mut self) {
        enter(&self.machine, || self.inner = None);
    }
}
