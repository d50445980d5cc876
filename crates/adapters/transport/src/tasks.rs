//! Ties the tasks that hyper spawns to the lifetime of their connection.

use tokio_util::sync::CancellationToken;

/// An executor whose tasks all end when the token is cancelled.
#[derive(Clone, Debug)]
pub(crate) struct Tasks(pub(crate) CancellationToken);

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(Box::pin(task)));
    }
}
