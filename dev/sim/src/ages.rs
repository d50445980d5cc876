//! Statistics on the age of gossiped rows.

use std::collections::BTreeMap;
use std::time::Duration;

/// An exact histogram of row ages. It stays small because most rows of a wave have the same age.
#[derive(Clone, Debug, Default)]
pub struct Ages {
    counts: BTreeMap<Duration, u64>,
    total: u64,
}

impl Ages {
    /// Creates a histogram from `ages`.
    pub fn from_samples(ages: impl IntoIterator<Item = Duration>) -> Self {
        let mut histogram = Ages::default();
        histogram.extend(ages);
        histogram
    }

    /// Returns the mean in seconds, or 0 if the histogram is empty.
    pub fn mean(&self) -> f64 {
        self.counts
            .iter()
            .map(|(age, n)| age.as_secs_f64() * *n as f64)
            .sum::<f64>()
            / self.total.max(1) as f64
    }

    /// Returns the `q`-quantile (0 to 1) in seconds, or 0 if the histogram is empty.
    pub fn quantile(&self, q: f64) -> f64 {
        let rank = ((self.total as f64 * q) as u64).min(self.total.saturating_sub(1));
        let mut cumulative = 0;
        let found = self.counts.iter().find(|(_, n)| {
            cumulative += **n;
            cumulative > rank
        });
        found.map_or(0.0, |(age, _)| age.as_secs_f64())
    }

    /// Returns the maximum in seconds, or 0 if the histogram is empty.
    pub fn max(&self) -> f64 {
        self.counts
            .keys()
            .next_back()
            .map_or(0.0, Duration::as_secs_f64)
    }
}

impl Extend<Duration> for Ages {
    fn extend<I: IntoIterator<Item = Duration>>(&mut self, ages: I) {
        for age in ages {
            *self.counts.entry(age).or_default() += 1;
            self.total += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_match_a_sorted_list() {
        let ages: Vec<Duration> = [5, 1, 1, 3, 9, 1].map(Duration::from_secs).into();
        let histogram = Ages::from_samples(ages.iter().copied());
        let mut sorted = ages;
        sorted.sort_unstable();
        for (i, age) in sorted.iter().enumerate() {
            assert_eq!(histogram.quantile(i as f64 / 6.0 + 0.01), age.as_secs_f64());
        }
        assert!((histogram.mean() - 20.0 / 6.0).abs() < 1e-9);
        assert_eq!(
            (
                histogram.max(),
                histogram.quantile(1.0),
                Ages::default().quantile(0.5)
            ),
            (9.0, 9.0, 0.0)
        );
    }
}
