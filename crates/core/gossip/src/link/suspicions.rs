//! The per-link queue of unsent suspicions.
//!
//! A large partition queues thousands of suspicions on every link. To save memory, the queue stores
//! only bitmasks that refer to suspicions in the member table.

use crate::ids::{Handle, SuspicionMask, entry};
use std::collections::VecDeque;

/// Suspicions waiting to be sent to one peer.
#[derive(Debug, Default)]
pub(crate) struct PendingSuspicions {
    /// Indexed by member handle.
    pending: Vec<SuspicionMask>,
    /// Members in FIFO order. May include members whose mask has since been cleared.
    order: VecDeque<Handle>,
}

impl PendingSuspicions {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns an upper bound on the number of members with pending suspicions.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns the queued members, oldest first.
    pub(crate) fn members(&self) -> impl Iterator<Item = Handle> + Clone {
        self.order.iter().copied()
    }

    /// Returns the pending suspicions against a member.
    pub(crate) fn get(&self, handle: Handle) -> SuspicionMask {
        self.pending.get(usize::from(handle)).copied().unwrap_or(0)
    }

    pub(crate) fn push(&mut self, handle: Handle, mask: SuspicionMask) {
        if self.merge(handle, mask) {
            self.order.push_back(handle);
        }
    }

    /// Requeues suspicions that did not fit into a packet.
    pub(crate) fn push_front(&mut self, handle: Handle, mask: SuspicionMask) {
        if self.merge(handle, mask) {
            self.order.push_front(handle);
        }
    }

    /// Adds `mask` to a member's entry. Returns `true` if the entry became non-empty.
    fn merge(&mut self, handle: Handle, mask: SuspicionMask) -> bool {
        let pending = entry(&mut self.pending, handle, 0);
        let was_empty = *pending == 0;
        *pending |= mask;
        was_empty && mask != 0
    }

    /// Cancels the given suspicions.
    pub(crate) fn remove(&mut self, handle: Handle, mask: SuspicionMask) {
        if let Some(pending) = self.pending.get_mut(usize::from(handle)) {
            *pending &= !mask;
        }
    }

    /// Removes and returns the oldest entry. Frees the queue's memory when none is left.
    pub(crate) fn pop(&mut self) -> Option<(Handle, SuspicionMask)> {
        while let Some(handle) = self.order.pop_front() {
            let mask = std::mem::take(&mut self.pending[usize::from(handle)]);
            if mask != 0 {
                return Some((handle, mask));
            }
        }
        *self = PendingSuspicions::default();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pop_returns_each_member_once_with_merged_mask() {
        let [a, b, c, unknown] = [7, 3, 9, 8].map(Handle);
        let mut queue = PendingSuspicions::default();
        for (handle, mask) in [(a, 1), (b, 1), (a, 2), (c, 4)] {
            queue.push(handle, mask);
        }
        queue.remove(b, 1);
        queue.remove(unknown, 1);
        assert_eq!(queue.pop(), Some((a, 3)));
        queue.push_front(a, 2);
        // Pushing after `remove` puts `b` in `order` twice.
        queue.push(b, 4);
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, [(a, 2), (b, 4), (c, 4)]);
        assert!(queue.is_empty() && queue.pending.capacity() == 0);
    }
}
