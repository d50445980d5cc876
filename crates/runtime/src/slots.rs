//! A limit on concurrent work that no single caller can exhaust.

use futures_util::stream::{BoxStream, Stream, StreamExt};
use parking_lot::Mutex;
use peermon_model::Principal;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fixed number of slots, of which each caller may hold a few. Clones share the slots.
///
/// A caller first waits for one of its own, so its backlog never delays another caller.
#[derive(Clone, Debug)]
pub struct Slots {
    total: Arc<Semaphore>,
    per_caller: usize,
    callers: Arc<Mutex<HashMap<Principal, Weak<Semaphore>>>>,
}

/// One of [`Slots`]. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Slot {
    /// Keeps the slot until `stream` is dropped.
    pub fn hold_for<S: Stream + Send + 'static>(self, stream: S) -> BoxStream<'static, S::Item> {
        let holding = stream.inspect(move |_| {
            let _slot = &self;
        });
        holding.boxed()
    }
}

impl Slots {
    /// Creates `total` slots.
    ///
    /// # Panics
    ///
    /// Panics if one caller could hold all of them.
    pub fn new(total: usize, per_caller: usize) -> Slots {
        assert!(per_caller < total, "one caller must not hold all slots");
        Slots {
            total: Arc::new(Semaphore::new(total)),
            per_caller,
            callers: Arc::default(),
        }
    }

    /// Waits for a slot. Callers are served in order of arrival.
    pub async fn acquire(&self, caller: &Principal) -> Slot {
        let own = self.share_of(caller).acquire_owned().await;
        let shared = Arc::clone(&self.total).acquire_owned().await;
        Slot {
            _permits: [own, shared].map(|permit| permit.expect("the semaphores stay open")),
        }
    }

    fn share_of(&self, caller: &Principal) -> Arc<Semaphore> {
        let mut callers = self.callers.lock();
        if let Some(share) = callers.get(caller).and_then(Weak::upgrade) {
            return share;
        }
        let share = Arc::new(Semaphore::new(self.per_caller));
        callers.retain(|_, share| share.strong_count() > 0);
        callers.insert(caller.clone(), Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn backlog_of_one_caller_does_not_delay_another() {
        let slots = Slots::new(2, 1);
        let held = slots.acquire(&Principal::ANONYMOUS).now_or_never();
        let mut waiting = Box::pin(slots.acquire(&Principal::ANONYMOUS));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(slots.acquire(&Principal::Daemon).now_or_never().is_some());

        drop(held);
        assert!(waiting.now_or_never().is_some());
    }
}
