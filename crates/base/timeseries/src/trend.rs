//! Linear regression.

/// The least-squares line through a series.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Trend {
    /// The change per second.
    pub slope: f64,
    /// The share of the variance that the line explains, from 0 to 1.
    pub r_squared: f64,
    mean_time: f64,
    mean_value: f64,
}

impl Trend {
    /// Fits a line to times and values. Returns `None` unless there are two distinct times.
    pub fn fit(points: &[(f64, f64)]) -> Option<Trend> {
        // Averaging offsets from the first value makes the slope of a constant exactly zero.
        let first = points.first()?.1;
        let count = points.len() as f64;
        let mean_time = points.iter().map(|point| point.0).sum::<f64>() / count;
        let mean_value = first + points.iter().map(|point| point.1 - first).sum::<f64>() / count;

        let mut time_variance = 0.0;
        let mut value_variance = 0.0;
        let mut covariance = 0.0;
        for (time, value) in points {
            let time = time - mean_time;
            let value = value - mean_value;
            time_variance += time * time;
            value_variance += value * value;
            covariance += time * value;
        }

        let slope: f64 = covariance / time_variance;
        // `min` also replaces the NaN of a constant series.
        let r_squared = (slope * covariance / value_variance).min(1.0);
        slope.is_finite().then_some(Trend {
            slope,
            r_squared,
            mean_time,
            mean_value,
        })
    }

    /// Returns the value of the line at `time`.
    pub fn value_at(&self, time: f64) -> f64 {
        self.mean_value + self.slope * (time - self.mean_time)
    }

    /// Returns when the line has `value`, or `None` if it is level.
    pub fn time_of(&self, value: f64) -> Option<f64> {
        Some(self.mean_time + (value - self.mean_value) / self.slope).filter(|t| t.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_extrapolated() {
        let trend = Trend::fit(&[(2e9, 0.25), (2e9 + 64.0, 0.5)]).expect("two points");
        assert_eq!(trend.value_at(2e9 + 128.0), 0.75);
        assert_eq!(trend.time_of(1.0), Some(2e9 + 192.0));
    }

    #[test]
    fn constant_or_single_point_predicts_no_change() {
        let level = Trend::fit(&[(1.0, 0.1), (2.0, 0.1), (4.0, 0.1)]).expect("three points");
        assert_eq!(level.time_of(1.0), None);
        assert_eq!(Trend::fit(&[(1.0, 0.1)]), None);
    }
}
