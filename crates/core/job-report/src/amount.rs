//! Arithmetic on measured amounts, which may be missing.

/// The largest amount in a summary. It keeps sums finite.
const AMOUNT_MAX: f64 = 1e30;

pub(crate) fn is_amount(value: f64) -> bool {
    (0.0..=AMOUNT_MAX).contains(&value)
}

/// Adds two amounts. The sum is missing only if both are.
pub(crate) fn add(a: Option<f64>, b: Option<f64>) -> Option<f64> {
    a.into_iter().chain(b).reduce(|a, b| a + b)
}

/// Returns the higher of two amounts. It is missing only if both are.
pub(crate) fn higher(a: Option<f64>, b: Option<f64>) -> Option<f64> {
    a.into_iter().chain(b).reduce(f64::max)
}
