//! What is to happen, in order of time, and of planning within one moment.

use peermon_model::Instant;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Bits of a key that tell the slot: 67 million steps may wait at once, and 10^11 be planned in all.
const SLOT_BITS: u32 = 26;

/// Steps by time. The heap holds small keys; the steps lie still in slots that are used again, so that a datagram moves in
/// once and out once.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// Nanoseconds, the order of planning and the slot in one number, which compares without a branch.
    heap: BinaryHeap<Reverse<u128>>,
    slots: Vec<Option<T>>,
    free: Vec<u32>,
    planned: u64,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Queue { heap: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), planned: 0 }
    }

    pub(crate) fn push(&mut self, at: Instant, step: T) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(step);
                slot
            }
            None => {
                self.slots.push(Some(step));
                (self.slots.len() - 1) as u32
            }
        };
        assert!(slot >> SLOT_BITS == 0 && self.planned.leading_zeros() >= SLOT_BITS, "more steps than a key can tell apart");
        self.heap.push(Reverse(u128::from(at.as_nanos()) << 64 | u128::from(self.planned << SLOT_BITS | u64::from(slot))));
        self.planned += 1;
    }

    /// When the next step is.
    pub(crate) fn next_at(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse(key)| Instant::from_nanos((key >> 64) as u64))
    }

    /// The next step, if it is not later than `end`.
    pub(crate) fn pop_until(&mut self, end: Instant) -> Option<(Instant, T)> {
        let at = self.next_at().filter(|at| *at <= end)?;
        let slot = self.heap.pop()?.0 as u32 % (1 << SLOT_BITS);
        self.free.push(slot);
        let step = self.slots[slot as usize].take().expect("every key has its step");
        Some((at, step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_come_in_order_of_time_and_planning_and_slots_are_used_again() {
        let mut queue = Queue::new();
        for round in 0..3u64 {
            let at = |n| Instant::from_millis(10 * round + n);
            for (t, c) in [(at(3), 'c'), (at(1), 'a'), (at(3), 'd'), (at(2), 'b')] {
                queue.push(t, c);
            }
            let got: String = std::iter::from_fn(|| queue.pop_until(at(3))).map(|s| s.1).collect();
            assert_eq!(got, "abcd");
        }
        queue.push(Instant::from_millis(99), 'z');
        assert_eq!((queue.pop_until(Instant::from_millis(98)), queue.slots.len()), (None, 4));
    }
}
