//! The simulator's event queue.

use peermon_model::Instant;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Bits of a key used for the slot index. This allows 67 million pending steps and about 10^11
/// steps in total.
const SLOT_BITS: u32 = 26;

/// A priority queue ordered by time, and by insertion order for equal times.
///
/// The heap only holds keys. The steps are stored in a slab, so sifting never moves them.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// Time, sequence number and slot, packed into one integer for branch-free comparison.
    heap: BinaryHeap<Reverse<u128>>,
    slots: Vec<Option<T>>,
    free: Vec<u32>,
    sequence: u64,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Queue {
            heap: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            sequence: 0,
        }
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

        assert!(
            slot >> SLOT_BITS == 0 && self.sequence.leading_zeros() >= SLOT_BITS,
            "event queue key overflow"
        );
        self.heap.push(Reverse(
            u128::from(at.as_nanos()) << 64
                | u128::from(self.sequence << SLOT_BITS | u64::from(slot)),
        ));
        self.sequence += 1;
    }

    /// Returns the time of the next step.
    pub(crate) fn next_at(&self) -> Option<Instant> {
        self.heap
            .peek()
            .map(|Reverse(key)| Instant::from_nanos((key >> 64) as u64))
    }

    /// Removes and returns the next step if it is due at or before `end`.
    pub(crate) fn pop_until(&mut self, end: Instant) -> Option<(Instant, T)> {
        let at = self.next_at().filter(|at| *at <= end)?;
        let slot = self.heap.pop()?.0 as u32 % (1 << SLOT_BITS);
        self.free.push(slot);
        let step = self.slots[slot as usize]
            .take()
            .expect("every key has its step");
        Some((at, step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pops_in_order_and_reuses_slots() {
        let mut queue = Queue::new();
        for round in 0..3u64 {
            let at = |n| Instant::from_millis(10 * round + n);
            for (t, c) in [(at(3), 'c'), (at(1), 'a'), (at(3), 'd'), (at(2), 'b')] {
                queue.push(t, c);
            }
            let order: String = std::iter::from_fn(|| queue.pop_until(at(3)))
                .map(|s| s.1)
                .collect();
            assert_eq!(order, "abcd");
        }

        queue.push(Instant::from_millis(99), 'z');
        assert_eq!(
            (queue.pop_until(Instant::from_millis(98)), queue.slots.len()),
            (None, 4)
        );
    }
}
