//! Functions over consecutive windows of one series.

use peermon_model::{Kind, Point, Series, Timestamp, Unit};
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Function {
    Average,
    Min,
    Max,
    Rate,
    /// An exponentially weighted moving average whose time constant is the window's length.
    Ewma,
    /// The nearest-rank percentile, from 0 to 100.
    Percentile(f64),
}

impl FromStr for Function {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(
            match (text, text.strip_prefix('p').map(str::parse::<f64>)) {
                ("avg", _) => Function::Average,
                ("min", _) => Function::Min,
                ("max", _) => Function::Max,
                ("rate", _) => Function::Rate,
                ("ewma", _) => Function::Ewma,
                (_, Some(Ok(percent @ 0.0..=100.0))) => Function::Percentile(percent),
                _ => {
                    return Err(format!(
                        "unknown function {text:?}; use avg, min, max, rate, ewma or a quantile \
                 such as p95"
                    ));
                }
            },
        )
    }
}

impl Function {
    /// Returns the series that holds the function's results.
    pub(crate) fn output(self, input: &Series) -> Series {
        let unit = match input.unit {
            unit if self != Function::Rate => unit,
            Unit::Bytes => Unit::BytesPerSecond,
            Unit::Seconds => Unit::Ratio,
            _ => Unit::PerSecond,
        };
        Series {
            unit,
            kind: Kind::Gauge,
            ..input.clone()
        }
    }
}

/// The state of a [`Function`] for one series.
#[derive(Debug, Default)]
pub(crate) struct Window {
    count: u64,
    /// The sum, extreme, increase or moving average.
    result: f64,
    /// The time that the increase covers.
    seconds: f64,
    previous: Option<(Timestamp, f64)>,
    /// One in every `2^halvings` values, for percentiles.
    values: Vec<f64>,
    halvings: u32,
}

impl Window {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a sample. NaN is skipped, and so is an infinity in a rate or moving average.
    pub(crate) fn add(
        &mut self,
        function: Function,
        length: Duration,
        point: &Point,
        values_max: usize,
    ) {
        let value = point.value;
        let needs_finite = matches!(function, Function::Rate | Function::Ewma);
        if value.is_nan() || (needs_finite && value.is_infinite()) {
            return;
        }
        let previous = self.previous.replace((point.time, value));
        let previous = previous.map(|(time, old)| (point.time.since(time).as_secs_f64(), old));

        match (function, previous) {
            (Function::Average | Function::Min | Function::Max, _) if self.count == 0 => {
                self.result = value;
            }
            (Function::Average, _) => self.result += value,
            (Function::Min, _) => self.result = self.result.min(value),
            (Function::Max, _) => self.result = self.result.max(value),
            (Function::Rate, None) => {}
            (Function::Rate, Some((elapsed, old))) => {
                let was_reset = point.series.kind == Kind::Counter && value < old;
                self.result += if was_reset { value } else { value - old };
                self.seconds += elapsed;
            }
            (Function::Ewma, None) => self.result = value,
            (Function::Ewma, Some((elapsed, _))) => {
                let weight = 1.0 - (-elapsed / length.as_secs_f64()).exp();
                self.result += weight * (value - self.result);
            }
            (Function::Percentile(_), _) => {
                if self.values.len() >= values_max {
                    self.values = self.values.iter().copied().step_by(2).collect();
                    self.halvings += 1;
                }
                if self.count.trailing_zeros() >= self.halvings {
                    self.values.push(value);
                }
            }
        }
        self.count += 1;
    }

    /// Ends the window. Returns the time of its last sample and the result, unless it was empty.
    pub(crate) fn finish(&mut self, function: Function) -> Option<(Timestamp, f64)> {
        use std::mem::take;

        let count = take(&mut self.count);
        let (time, _) = self.previous.filter(|_| count > 0)?;
        let value = match function {
            Function::Average => self.result / count as f64,
            Function::Min | Function::Max | Function::Ewma => self.result,
            // Samples of one millisecond count towards the next window.
            Function::Rate if self.seconds == 0.0 => return None,
            Function::Rate => take(&mut self.result) / take(&mut self.seconds),
            Function::Percentile(percent) => {
                let mut values = take(&mut self.values);
                self.halvings = 0;
                values.sort_unstable_by(f64::total_cmp);
                let rank = (percent * values.len() as f64 / 100.0).ceil() as usize;
                *values.get(rank.saturating_sub(1))?
            }
        };
        Some((time, value))
    }
}
