//! Tasks, which run on a tokio runtime.

use crate::{BoxFuture, Machine, enter, simulated};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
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

/// Like [`tokio::task::spawn_blocking`]. `work` may wait only through [`crate::thread`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    let Some(machine) = simulated() else {
        return tokio::task::spawn_blocking(work);
    };
    let (sender, result) = oneshot::channel();
    let thread = machine.thread(Box::new(move || drop(sender.send(work()))));
    spawn(async move {
        thread.await;
        result.await.expect("the work has finished")
    })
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
