//! Means and ratios with confidence intervals.

use std::fmt;

/// The 97.5th percentile of Student's t distribution, for 1 to 10 degrees of freedom.
const STUDENT_T: [f64; 10] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228,
];
/// The same percentile of the normal distribution.
const NORMAL_Z: f64 = 1.96;

/// A measured value. It is displayed with three significant digits and at most three decimals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    pub(super) value: f64,
    /// Half the width of the 95% confidence interval. A single measurement has none.
    pub(super) margin: Option<f64>,
}

impl Estimate {
    /// Returns the mean of independent measurements, with Student's interval.
    pub(super) fn mean(values: impl IntoIterator<Item = f64>) -> Estimate {
        let values = Vec::from_iter(values);
        let count = values.len() as f64;
        let value = values.iter().sum::<f64>() / count;
        let margin = (values.len() > 1).then(|| {
            let squares: f64 = values.iter().map(|v| (v - value).powi(2)).sum();
            student_t(values.len() - 1) * (squares / (count - 1.0) / count).sqrt()
        });
        Estimate { value, margin }
    }

    /// Returns the ratio of the means of paired numerators and denominators. The interval is by the
    /// delta method, so variation that both sides of a pair share does not widen it.
    pub(super) fn ratio(pairs: impl IntoIterator<Item = (f64, f64)>) -> Estimate {
        let pairs = Vec::from_iter(pairs);
        let denominator = Estimate::mean(pairs.iter().map(|pair| pair.1)).value;
        let value = Estimate::mean(pairs.iter().map(|pair| pair.0)).value / denominator;
        let residuals = pairs.iter().map(|(a, b)| (a - value * b) / denominator);
        Estimate {
            value,
            margin: Estimate::mean(residuals).margin,
        }
    }

    /// Converts to another unit.
    pub(super) fn times(self, factor: f64) -> Estimate {
        Estimate {
            value: self.value * factor,
            margin: self.margin.map(|margin| margin * factor),
        }
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = self.value.abs().max(self.margin.unwrap_or(0.0));
        let decimals = (2.0 - size.log10().floor()).clamp(0.0, 3.0) as usize;
        write!(f, "{:.decimals$}", self.value)?;
        match self.margin {
            Some(margin) => write!(f, " ± {margin:.decimals$}"),
            None => Ok(()),
        }
    }
}

/// The durations of an operation, in seconds, from several rounds.
///
/// Consecutive operations are not independent, so an interval counts each round as one measurement.
#[derive(Clone, Default)]
pub(super) struct Timings {
    rounds: Vec<Vec<f64>>,
}

impl Timings {
    /// The durations that a round needs, however long they take under load.
    pub(super) const ROUND_MIN: usize = 20;

    /// Adds a round, which must have at least one duration.
    pub(super) fn push(&mut self, mut round: Vec<f64>) {
        round.sort_by(f64::total_cmp);
        self.rounds.push(round);
    }

    /// Returns the mean of the rounds' medians.
    pub(super) fn median(&self) -> Estimate {
        Estimate::mean(self.rounds.iter().map(|round| round[round.len() / 2]))
    }

    /// Returns the 99th percentile of all rounds together, because one can be too short for it.
    pub(super) fn p99(&self) -> Estimate {
        let mut all = self.rounds.concat();
        all.sort_by(f64::total_cmp);
        Estimate::mean([all[all.len() * 99 / 100]])
    }

    /// Returns the median and the 99th percentile in microseconds, as table cells.
    pub(super) fn cells(&self) -> [String; 2] {
        [self.median(), self.p99()].map(|seconds| seconds.times(1e6).to_string())
    }
}

/// Returns Wilson's 95% interval for the probability of success. `trials` must not be 0.
pub(super) fn success_interval(successes: usize, trials: usize) -> [f64; 2] {
    let successes = successes as f64;
    let trials = trials as f64;
    let z_squared = NORMAL_Z * NORMAL_Z;
    let centre = successes + z_squared / 2.0;
    let spread = NORMAL_Z * (successes * (trials - successes) / trials + z_squared / 4.0).sqrt();
    [centre - spread, centre + spread].map(|end| (end / (trials + z_squared)).clamp(0.0, 1.0))
}

fn student_t(degrees: usize) -> f64 {
    // Beyond the table, this approximation is within 0.01.
    let approximation = NORMAL_Z + 2.6 / degrees as f64;
    STUDENT_T.get(degrees - 1).copied().unwrap_or(approximation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_has_students_interval() {
        // The standard error is 0.707, with four degrees of freedom.
        let mean = Estimate::mean([1.0, 2.0, 3.0, 4.0, 5.0]);
        assert_eq!(mean.to_string(), "3.00 ± 1.96");
        assert_eq!(mean.times(100.0).to_string(), "300 ± 196");
        assert_eq!(Estimate::mean([0.0694]).to_string(), "0.069");
        assert_eq!(Estimate::mean([0.0, 0.0]).to_string(), "0.000 ± 0.000");
    }

    #[test]
    fn approximation_matches_published_tables() {
        for (degrees, expected) in [(11, 2.201), (20, 2.086), (30, 2.042), (120, 1.980)] {
            assert!((student_t(degrees) - expected).abs() < 0.01, "{degrees}");
        }
    }

    #[test]
    fn ratio_ignores_variation_that_a_pair_shares() {
        let proportional = Estimate::ratio([(2.0, 1.0), (20.0, 10.0), (8.0, 4.0)]);
        assert_eq!(proportional.to_string(), "2.00 ± 0.00");
        let fixed_denominator = Estimate::ratio([2.0, 4.0, 6.0, 8.0, 10.0].map(|a| (a, 2.0)));
        assert_eq!(fixed_denominator.to_string(), "3.00 ± 1.96");
    }

    #[test]
    fn median_is_per_round_and_p99_is_over_all_rounds() {
        let mut timings = Timings::default();
        timings.push(vec![9.0, 1.0, 2.0]);
        timings.push(vec![4.0; 97]);
        assert_eq!([timings.median().value, timings.p99().value], [3.0, 9.0]);
    }

    #[test]
    fn few_successes_leave_a_wide_interval() {
        let percent = |successes| success_interval(successes, 10).map(|end| (end * 100.0).round());
        assert_eq!(percent(10), [72.0, 100.0]);
        assert_eq!(percent(5), [24.0, 76.0]);
        assert_eq!(percent(0), [0.0, 28.0]);
    }
}
