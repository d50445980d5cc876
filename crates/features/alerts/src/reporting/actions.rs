//! Limits the commands of actions, with a queue for each producer.

use parking_lot::Mutex;
use peermon_model::Principal;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// Commands that run at once for the host, and for all other producers together.
const RUNNING_MAX: usize = 4;
/// Commands of one producer that run or wait.
const QUEUED_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Actions {
    /// The queues in use, by producer. `None` is the host.
    queues: Mutex<BTreeMap<Option<Principal>, Weak<Queue>>>,
    shared: Semaphore,
}

#[derive(Debug)]
struct Queue {
    places: Semaphore,
    /// Keeps most of a long queue out of the line for [`Actions::shared`].
    front: Semaphore,
}

impl Actions {
    pub(crate) fn new() -> Actions {
        Actions {
            queues: Mutex::default(),
            shared: Semaphore::new(RUNNING_MAX),
        }
    }

    /// Runs `command` when it is its turn. Returns false if the producer's queue is full.
    pub(crate) async fn run(&self, producer: Option<Principal>, command: impl Future) -> bool {
        let is_host = producer.is_none();
        let queue = self.queue(producer);
        let Ok(_place) = queue.places.try_acquire() else {
            return false;
        };
        let _front = queue.front.acquire().await;
        let _shared = if is_host {
            None
        } else {
            Some(self.shared.acquire().await)
        };
        command.await;
        true
    }

    fn queue(&self, producer: Option<Principal>) -> Arc<Queue> {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&producer).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Arc::new(Queue {
            places: Semaphore::new(QUEUED_MAX),
            front: Semaphore::new(RUNNING_MAX),
        });
        queues.retain(|_, queue| queue.strong_count() > 0);
        queues.insert(producer, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn flood_of_actions_fills_only_its_own_queue() {
        const COMMAND: Duration = Duration::from_secs(30);
        let actions = Arc::new(Actions::new());
        let flooder = || Some(Principal::from("listener:statsd"));
        for _ in 0..QUEUED_MAX {
            let actions = Arc::clone(&actions);
            tokio::spawn(
                async move { actions.run(flooder(), async { sleep(COMMAND).await }).await },
            );
        }
        sleep(Duration::from_secs(1)).await;
        assert!(!actions.run(flooder(), async {}).await);

        let start = Instant::now();
        assert!(actions.run(None, async {}).await);
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert!(actions.run(Some("root".into()), async {}).await);
        assert!(start.elapsed() < COMMAND);
    }
}
