//! Random choices that depend only on a seed.

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use std::ops::RangeInclusive;

/// A generator whose results are the same on every machine.
#[derive(Clone, Debug)]
pub struct Random(Xoshiro256PlusPlus);

impl Random {
    /// Creates a generator.
    pub fn new(seed: u64) -> Random {
        Random(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    /// Creates the generator of a node's daemon, whose starts are counted from 1.
    pub fn of_process(seed: u32, node: usize, start: u64) -> Random {
        Random::new(u64::from(seed) << 32 | (node as u64) << 16 | start)
    }

    /// Returns a number from 0 up to, but not including, 1.
    pub fn fraction(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns `true` with the given probability.
    pub fn chance(&mut self, probability: f64) -> bool {
        self.fraction() < probability
    }

    /// Returns an integer in `range`.
    pub fn integer(&mut self, range: RangeInclusive<u32>) -> u32 {
        let count = u64::from(range.end() - range.start()) + 1;
        range.start() + (self.0.next_u64() % count) as u32
    }

    /// Returns a whole number in `range`.
    pub fn number(&mut self, range: RangeInclusive<u32>) -> f64 {
        self.integer(range).into()
    }

    /// Returns one of `items`.
    ///
    /// # Panics
    ///
    /// Panics if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[(self.0.next_u64() % items.len() as u64) as usize]
    }

    /// Returns up to `count` different items, in random order.
    pub fn sample<T: Clone>(&mut self, items: &[T], count: usize) -> Vec<T> {
        let mut remaining = items.to_vec();
        let mut chosen = Vec::new();
        while chosen.len() < count && !remaining.is_empty() {
            let index = self.0.next_u64() % remaining.len() as u64;
            chosen.push(remaining.remove(index as usize));
        }
        chosen
    }
}
