//! Deterministic random numbers, so that a run can be replayed from its seed.

use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use rand_xoshiro::{SplitMix64, Xoshiro256PlusPlus};
use std::time::Duration;

/// The xoshiro256++ generator (Blackman and Vigna). Not cryptographically secure.
#[derive(Clone, Debug)]
pub(crate) struct Rng(Xoshiro256PlusPlus);

/// Hashes one word with the SplitMix64 finaliser. Ring positions depend on it, so it must not
/// change.
pub(crate) fn mix(x: u64) -> u64 {
    SplitMix64::seed_from_u64(x).next_u64()
}

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        let words = [0, 1, 2, 3].map(|i| mix(seed ^ i).to_le_bytes());
        let mut state = [0; 32];
        state.copy_from_slice(words.as_flattened());
        Rng(Xoshiro256PlusPlus::from_seed(state))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        ((u128::from(self.next()) * n as u128) >> 64) as usize
    }

    /// Returns a random item, or `None` without advancing the generator if there is none.
    pub(crate) fn choose<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())])
    }

    /// Returns a duration below `max`.
    pub(crate) fn jitter(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.below(max.as_micros() as usize) as u64)
    }

    /// Returns a batching delay of `delay.0` plus uniform jitter below `delay.1`.
    pub(crate) fn jittered(&mut self, delay: (Duration, Duration)) -> Duration {
        delay.0 + delay.1.mul_f64(self.below(256) as f64 / 256.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saved simulation seeds depend on these values.
    #[test]
    fn output_is_stable() {
        let mut rng = Rng::new(7);
        for expected in [
            0xf69_94b0_aa1b_2db9,
            0x89dc_8937_a30d_821d,
            0x9dd0_8ee8_d743_ac8f,
        ] {
            assert_eq!(rng.next(), expected);
        }
    }
}
