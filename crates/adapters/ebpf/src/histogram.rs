//! Log2 histograms. Slot k counts events that took from 2^k to 2^(k+1) nanoseconds.

/// Number of slots, which must match `bpf/capture.bpf.c`. The last slot has no upper bound.
pub(crate) const SLOTS: usize = 41;
/// The per-CPU map value: the slots, then sum, epoch, max, previous epoch and previous max.
pub(crate) type RawHistogram = [u64; SLOTS + 5];

/// A histogram summed over all CPUs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Histogram {
    pub(crate) slots: [u64; SLOTS],
    /// Total duration in nanoseconds.
    pub(crate) sum: u64,
    /// The longest event in the requested epoch in nanoseconds, or 0 if unknown.
    pub(crate) max: u64,
}

impl Histogram {
    pub(crate) const EMPTY: Histogram = Histogram {
        slots: [0; SLOTS],
        sum: 0,
        max: 0,
    };

    /// Sums per-CPU histograms, taking the maximum from `epoch`.
    pub(crate) fn merge<'a>(
        per_cpu: impl IntoIterator<Item = &'a RawHistogram>,
        epoch: u64,
    ) -> Self {
        let mut merged = Histogram::EMPTY;
        for raw in per_cpu {
            for (slot, n) in merged.slots.iter_mut().zip(raw) {
                *slot = slot.wrapping_add(*n);
            }
            merged.sum = merged.sum.wrapping_add(raw[SLOTS]);

            let [max_epoch, max, previous_epoch, previous_max] = [
                raw[SLOTS + 1],
                raw[SLOTS + 2],
                raw[SLOTS + 3],
                raw[SLOTS + 4],
            ];
            // An event in the next epoch may already have moved the maximum to the previous pair.
            let longest = [(max_epoch, max), (previous_epoch, previous_max)]
                .into_iter()
                .find(|(max_epoch, _)| *max_epoch == epoch);
            merged.max = merged.max.max(longest.map_or(0, |(_, max)| max));
        }
        merged
    }

    /// Returns the events recorded since `previous`.
    pub(crate) fn since(&self, previous: &Histogram) -> Histogram {
        let mut slots = [0; SLOTS];
        for (i, slot) in slots.iter_mut().enumerate() {
            *slot = self.slots[i].wrapping_sub(previous.slots[i]);
        }
        Histogram {
            slots,
            sum: self.sum.wrapping_sub(previous.sum),
            max: self.max,
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.slots.iter().sum()
    }

    /// Returns the number of events shorter than 2^`power` nanoseconds.
    pub(crate) fn count_below(&self, power: usize) -> u64 {
        self.slots[..power.min(SLOTS)].iter().sum()
    }

    /// Estimates quantile `q` (0 to 1) in seconds by logarithmic interpolation within a slot.
    /// Returns `None` if the histogram is empty.
    pub(crate) fn quantile(&self, q: f64) -> Option<f64> {
        let count = self.count();
        let rank = (q * count as f64).ceil().max(1.0);
        let mut before = 0_u64;
        for (k, n) in self.slots.iter().enumerate() {
            if *n > 0 && (before + n) as f64 >= rank {
                let fraction = (rank - before as f64 - 0.5) / *n as f64;
                let ns = (k as f64 + fraction).exp2();
                return Some(
                    if self.max > 0 {
                        ns.min(self.max as f64)
                    } else {
                        ns
                    } / 1e9,
                );
            }
            before += n;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(events: &[(usize, u64)], max: u64) -> Histogram {
        let mut h = Histogram {
            max,
            ..Histogram::EMPTY
        };
        for (slot, n) in events {
            h.slots[*slot] += n;
        }
        h
    }

    #[test]
    fn quantile_falls_in_expected_slot() {
        let check = |events: &[(usize, u64)], max: u64, q: f64, low_ns: f64, high_ns: f64| {
            let actual = histogram(events, max)
                .quantile(q)
                .expect("histogram is not empty")
                * 1e9;
            assert!(
                low_ns <= actual && actual <= high_ns,
                "{events:?} max {max} q {q}: {actual} not in {low_ns}..{high_ns}"
            );
        };

        check(&[(0, 1)], 0, 0.5, 1.0, 2.0);
        check(&[(10, 1)], 1100, 0.5, 1024.0, 1100.0);
        check(&[(10, 99), (20, 1)], 2_000_000, 0.5, 1024.0, 2048.0);
        check(&[(10, 99), (20, 1)], 2_000_000, 0.99, 1024.0, 2048.0);
        check(
            &[(10, 98), (20, 2)],
            1_100_000,
            0.99,
            1_048_576.0,
            1_100_000.0,
        );
        check(&[(10, 1), (11, 1), (12, 1)], 0, 0.0, 1024.0, 2048.0);
        check(&[(10, 1), (11, 1), (12, 1)], 0, 1.0, 4096.0, 8192.0);
        check(&[(40, 3)], 0, 0.99, 1.0995e12, 2.2e12);
        assert_eq!(histogram(&[], 0).quantile(0.5), None);
    }

    #[test]
    fn merge_sums_cpus_and_takes_max_of_epoch() {
        let raw = |slot: usize, n: u64, sum: u64, rest: [u64; 4]| {
            let mut r: RawHistogram = [0; SLOTS + 5];
            r[slot] = n;
            r[SLOTS] = sum;
            r[SLOTS + 1..].copy_from_slice(&rest);
            r
        };
        let per_cpu = [
            raw(3, 5, 50, [7, 15, 6, 99]),
            raw(3, 1, 9, [8, 77, 7, 14]), // Already has an event in epoch 8.
            raw(4, 2, 40, [5, 1000, 4, 1]), // Has no event in epoch 7.
        ];

        let actual = Histogram::merge(&per_cpu, 7);
        assert_eq!(
            (actual.slots[3], actual.slots[4], actual.sum, actual.max),
            (6, 2, 99, 15)
        );
        assert_eq!(
            (
                actual.count(),
                actual.count_below(3),
                actual.count_below(4),
                actual.count_below(99)
            ),
            (8, 0, 6, 8)
        );
        assert_eq!(Histogram::merge(&per_cpu, 8).max, 77);
        assert_eq!(Histogram::merge(&per_cpu, 9).max, 0);

        let delta = actual.since(&Histogram::merge(&per_cpu[..1], 7));
        assert_eq!((delta.slots[3], delta.slots[4], delta.sum), (1, 2, 49));
    }
}
