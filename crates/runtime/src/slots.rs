//! A limit on concurrent work that no single caller can exhaust.

use parking_lot::Mutex;
use peermon_model::{NodeId, Principal};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fixed number of slots, of which each caller may hold a few. Clones share the slots.
///
/// A caller first waits for one of its own, so its backlog never delays another caller. A member can invent
/// clients, so they also have one share together.
#[derive(Clone, Debug)]
pub struct Slots {
    total: Arc<Semaphore>,
    per_caller: usize,
    per_member: usize,
    shares: Arc<Mutex<HashMap<Share, Weak<Semaphore>>>>,
}

#[derive(PartialEq, Eq, Hash, Debug)]
enum Share {
    Caller(Principal),
    ClientsOf(NodeId),
}

/// One of [`Slots`]. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    _permits: [Option<OwnedSemaphorePermit>; 3],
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
            // Two busy clients leave a slot to a third, and together with their member they leave one to other nodes.
            per_member: (2 * per_caller + 1).min(total - per_caller - 1).max(1),
            shares: Arc::default(),
        }
    }

    /// Waits for a slot. Callers are served in order of arrival.
    pub async fn acquire(&self, caller: &Principal) -> Slot {
        let own = self
            .share(Share::Caller(caller.clone()), self.per_caller)
            .acquire_owned()
            .await
            .ok();
        let of_member = match caller {
            Principal::Remote(node, _) => self
                .share(Share::ClientsOf(*node), self.per_member)
                .acquire_owned()
                .await
                .ok(),
            _ => None,
        };
        let shared = Arc::clone(&self.total).acquire_owned().await.ok();
        Slot {
            _permits: [own, of_member, shared],
        }
    }

    fn share(&self, key: Share, size: usize) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(&key).and_then(Weak::upgrade) {
            return share;
        }
        let share = Arc::new(Semaphore::new(size));
        shares.retain(|_, share| share.strong_count() > 0);
        shares.insert(key, Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn member_gains_no_slots_by_inventing_clients() {
        let slots = Slots::new(16, 2);
        let member = NodeId([1; 32]);
        let clients = (0..60)
            .map(|index| Principal::through(member, Some(index.to_string().as_str().into())));
        let held =
            Vec::from_iter(clients.filter_map(|client| slots.acquire(&client).now_or_never()));
        assert_eq!(held.len(), 5);
        assert!(
            slots
                .acquire(&Principal::Peer(member))
                .now_or_never()
                .is_some()
        );
    }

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
