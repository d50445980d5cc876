use peermon_model::NodeId;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

/// A SplitMix64 generator for breaking ties. It is not cryptographically secure.
///
/// Consecutive seeds give uncorrelated sequences, so callers can seed it with a counter. See
/// Steele, Lea and Flood, "Fast splittable pseudorandom number generators", OOPSLA 2014.
pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Rng(SplitMix64::seed_from_u64(seed))
    }

    /// Creates a generator that depends only on `seed` and `node`, so that every peer computes the
    /// same tie-break for that node.
    pub(crate) fn for_node(seed: u64, node: &NodeId) -> Self {
        Rng::new(seed ^ node.nid())
    }

    /// Returns 64 random bits.
    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a uniform sample from `(0, 1]`.
    fn next_f64(&mut self) -> f64 {
        ((self.next_u64() >> 11) + 1) as f64 / (1u64 << 53) as f64
    }

    /// Returns a sort key for a weighted shuffle. `weight` must be positive.
    ///
    /// The probability that an item has the smallest key is proportional to its weight. See
    /// Efraimidis and Spirakis, "Weighted random sampling with a reservoir", IPL 2006.
    pub(crate) fn weighted_key(&mut self, weight: f64) -> f64 {
        -self.next_f64().ln() / weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_splitmix64_test_vector() {
        let mut rng = Rng::new(1_234_567);
        let actual: Vec<u64> = (0..3).map(|_| rng.next_u64()).collect();
        assert_eq!(
            actual,
            [
                6_457_827_717_110_365_317,
                3_203_168_211_198_807_973,
                9_817_491_932_198_370_423
            ]
        );
    }

    #[test]
    fn win_rate_is_proportional_to_weight() {
        let weights = [1.0, 2.0, 4.0];
        let mut wins = [0u32; 3];
        for seed in 0..14_000 {
            let mut rng = Rng::new(seed);
            let keys = weights.map(|w| rng.weighted_key(w));
            assert!(keys.iter().all(|p| p.is_finite() && *p >= 0.0));
            let min = keys.iter().copied().fold(f64::INFINITY, f64::min);
            wins[keys
                .iter()
                .position(|p| *p == min)
                .expect("the minimum is one of the keys")] += 1;
        }

        // The standard deviation is below 60.
        let near = |n: u32, expected: u32| n.abs_diff(expected) < 250;
        assert!(
            near(wins[0], 2_000) && near(wins[1], 4_000) && near(wins[2], 8_000),
            "{wins:?}"
        );
    }

    #[test]
    fn equal_weights_give_uniform_permutations() {
        let mut counts = std::collections::BTreeMap::new();
        const ROUNDS: u32 = 24_000;
        let nodes = [3, 17, 4, 200].map(|n| NodeId([n; 32]));
        for seed in 0..u64::from(ROUNDS) {
            let mut permutation = [0, 1, 2, 3];
            let keys = nodes.map(|n| Rng::for_node(seed, &n).weighted_key(1.0));
            permutation.sort_by(|a: &usize, b| keys[*a].total_cmp(&keys[*b]));
            *counts.entry(permutation).or_insert(0u32) += 1;
        }

        assert_eq!(counts.len(), 24);
        // Each count has mean 1,000 and standard deviation 31.
        assert!(
            counts.values().all(|n| (850..1150).contains(n)),
            "{counts:?}"
        );
    }
}
