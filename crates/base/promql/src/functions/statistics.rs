//! Statistics that aggregations and window functions share.

use std::cmp::Ordering;

/// Reduces values to one as they arrive.
pub(crate) trait Statistic: Copy + Default {
    fn add(&mut self, value: f64);
    fn value(&self) -> f64;

    fn of(values: impl Iterator<Item = f64>) -> f64 {
        let mut statistic = Self::default();
        values.for_each(|value| statistic.add(value));
        statistic.value()
    }
}

/// A sum with Neumaier's compensation for rounding errors (ZAMM 54, 1974).
#[derive(Clone, Copy, Default)]
pub(crate) struct Sum {
    total: f64,
    error: f64,
}

impl Sum {
    fn scale(&mut self, factor: f64) {
        self.total *= factor;
        self.error *= factor;
    }
}

impl Statistic for Sum {
    #[inline]
    fn add(&mut self, value: f64) {
        let total = self.total + value;
        if total.is_infinite() {
            self.error = 0.0;
        } else if self.total.abs() >= value.abs() {
            self.error += (self.total - total) + value;
        } else {
            self.error += (value - total) + self.total;
        }
        self.total = total;
    }

    fn value(&self) -> f64 {
        self.total + self.error
    }
}

/// The arithmetic mean. It keeps a sum until that would overflow, and then the mean itself.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mean {
    sum: Sum,
    count: u32,
    has_overflowed: bool,
}

impl Statistic for Mean {
    #[inline]
    fn add(&mut self, value: f64) {
        let before = f64::from(self.count);
        self.count += 1;
        if !self.has_overflowed {
            let is_finite = self.sum.total.is_finite() && value.is_finite();
            if !is_finite || (self.sum.total + value).is_finite() {
                return self.sum.add(value);
            }
            self.has_overflowed = true;
            self.sum.scale(before.recip());
        }
        self.sum.scale(before / (before + 1.0));
        self.sum.add(value / (before + 1.0));
    }

    fn value(&self) -> f64 {
        if self.has_overflowed {
            return self.sum.value();
        }
        let count = f64::from(self.count);
        self.sum.total / count + self.sum.error / count
    }
}

/// The population variance, by Welford's method (Technometrics 4, 1962).
#[derive(Clone, Copy, Default)]
pub(crate) struct Variance {
    count: f64,
    mean: Sum,
    squares: Sum,
}

impl Variance {
    /// Adds a value that counts `weight` times (West, CACM 22, 1979).
    pub(crate) fn add_weighted(&mut self, value: f64, weight: f64) {
        self.count += weight;
        let difference = weight * (value - self.mean.value());
        self.mean.add(difference / self.count);
        self.squares.add(difference * (value - self.mean.value()));
    }
}

impl Statistic for Variance {
    fn add(&mut self, value: f64) {
        self.add_weighted(value, 1.0);
    }

    fn value(&self) -> f64 {
        self.squares.value() / self.count
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Count(f64);

impl Statistic for Count {
    fn add(&mut self, _: f64) {
        self.0 += 1.0;
    }

    fn value(&self) -> f64 {
        self.0
    }
}

/// The highest value if `MAX`, and otherwise the lowest. It is NaN only if all values are.
#[derive(Clone, Copy)]
pub(crate) struct Extreme<const MAX: bool>(f64);

pub(crate) type Min = Extreme<false>;
pub(crate) type Max = Extreme<true>;

impl<const MAX: bool> Default for Extreme<MAX> {
    fn default() -> Self {
        Extreme(f64::NAN)
    }
}

impl<const MAX: bool> Statistic for Extreme<MAX> {
    #[inline]
    fn add(&mut self, value: f64) {
        self.0 = if MAX {
            self.0.max(value)
        } else {
            self.0.min(value)
        };
    }

    fn value(&self) -> f64 {
        self.0
    }
}

/// Interpolates between the two values nearest to a quantile. `values` must not be empty.
pub(crate) fn quantile(quantile: f64, values: &mut [f64]) -> f64 {
    if let Some(result) = invalid_quantile(quantile) {
        return result;
    }
    values.sort_unstable_by(|a, b| order(*b, *a, true));

    let rank = quantile * (values.len() - 1) as f64;
    let lower = values[rank as usize];
    let upper = values[(rank as usize + 1).min(values.len() - 1)];
    lower * (1.0 - rank.fract()) + upper * rank.fract()
}

/// Like [`quantile`], for pairs of a value and how many times it counts, which is at least once.
pub(crate) fn weighted_quantile(quantile: f64, values: &mut [(f64, f64)]) -> f64 {
    if let Some(result) = invalid_quantile(quantile) {
        return result;
    }
    values.sort_unstable_by(|a, b| order(b.0, a.0, true));

    let count: f64 = values.iter().map(|(_, weight)| weight).sum();
    let value_at = |rank: f64| {
        let mut passed = 0.0;
        let found = values.iter().find(|(_, weight)| {
            passed += weight;
            passed > rank
        });
        found.unwrap_or(&values[values.len() - 1]).0
    };
    let rank = quantile * (count - 1.0);
    value_at(rank.floor()) * (1.0 - rank.fract()) + value_at(rank.floor() + 1.0) * rank.fract()
}

/// Returns the result for a quantile that is not between 0 and 1.
pub(crate) fn invalid_quantile(quantile: f64) -> Option<f64> {
    match quantile {
        0.0..=1.0 => None,
        _ if quantile.is_nan() => Some(f64::NAN),
        _ => Some(f64::INFINITY.copysign(quantile)),
    }
}

/// Orders values in either direction, with NaN last.
pub(crate) fn order(a: f64, b: f64, is_descending: bool) -> Ordering {
    match a.partial_cmp(&b) {
        Some(order) if is_descending => order.reverse(),
        Some(order) => order,
        None => a.is_nan().cmp(&b.is_nan()),
    }
}
