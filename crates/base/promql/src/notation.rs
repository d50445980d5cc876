//! The notation for series in Prometheus's test files, such as `requests{job="a"} 0+10x6 _ stale`.

use crate::Millis;
use crate::grid::TIME_MAX;
use crate::parse::literal;
use peermon_model::float::STALE;
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Selector};

/// The values of one series, which take 16 MB.
const VALUES_MAX: usize = 1_000_000;

/// An error in the notation of a series.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotationError {
    /// The labels are invalid.
    #[error("invalid series `{0:.200}`; write it like up{{job=\"node\"}}")]
    Labels(String),
    /// A value is invalid.
    #[error("invalid value `{0:.80}`; write values like 1 2 _ stale 0+10x5")]
    Value(String),
    /// A duration is invalid.
    #[error("invalid duration `{0:.80}`; write it like 30s, 5m or 1h30m")]
    Duration(String),
    /// The values include a native histogram.
    #[error("peermon has no native histograms; use the buckets of a classic histogram")]
    NativeHistogram,
    /// There are too many values.
    #[error("a series may have at most {VALUES_MAX} values")]
    TooMany,
}

/// Parses a name and labels, such as `up{job="node"}` or `{}`. A short name is expanded.
///
/// # Errors
///
/// Fails unless the text is a selector in which every matcher is an equality.
pub fn labels(text: &str) -> Result<LabelSet, NotationError> {
    let invalid = || NotationError::Labels(text.into());
    if text.chars().filter(|c| !c.is_whitespace()).eq("{}".chars()) {
        return Ok(LabelSet::new());
    }
    let selector: Selector = text.parse().map_err(|_| invalid())?;
    let pairs = selector
        .matchers()
        .iter()
        .map(|matcher| match matcher.label() {
            NAME_LABEL => Some((NAME_LABEL, selector.name()?)),
            name => Some((name, matcher.required_value()?)),
        });
    let mut labels = pairs.collect::<Option<LabelSet>>().ok_or_else(invalid)?;
    labels.retain(|_, value| !value.is_empty());
    Ok(labels)
}

/// Parses a duration such as `1h30m`, or a number of seconds.
///
/// # Errors
///
/// Fails if it is neither, or if it is negative.
pub fn duration(text: &str) -> Result<Millis, NotationError> {
    let seconds = match literal::duration(text) {
        Some((seconds, length)) if length == text.len() => Some(seconds),
        _ => text.parse::<f64>().ok(),
    };
    let millis = seconds.map(|seconds| (seconds * 1000.0).round());
    let millis = millis.filter(|millis| (0.0..=TIME_MAX as f64).contains(millis));
    millis
        .map(|millis| millis as Millis)
        .ok_or_else(|| NotationError::Duration(text.into()))
}

/// Parses values: `_` is a missing one, `_x3` three of them, `stale` an end marker, `1x2` is `1 1 1`
/// and `1+2x2` is `1 3 5`.
///
/// # Errors
///
/// Fails if a value is invalid, or if there are more than a million.
pub fn values(text: &str) -> Result<Vec<Option<f64>>, NotationError> {
    if text.contains("{{") {
        return Err(NotationError::NativeHistogram);
    }
    let mut values = Vec::new();
    for word in text.split_whitespace() {
        let (first, step, count) = run(word).ok_or_else(|| NotationError::Value(word.into()))?;
        if count > VALUES_MAX - values.len() {
            return Err(NotationError::TooMany);
        }
        let next = |value: &Option<f64>| Some(value.map(|value| value + step));
        values.extend(std::iter::successors(Some(first), next).take(count));
    }
    Ok(values)
}

/// Returns the first value of a word, the step between its values and their number.
fn run(word: &str) -> Option<(Option<f64>, f64, usize)> {
    let (start, repeats) = match word.rsplit_once('x') {
        Some((start, repeats)) => (start, Some(repeats.parse::<usize>().ok()?)),
        None => (word, None),
    };
    let count = repeats.unwrap_or_default().saturating_add(1);
    match (start, start.parse::<f64>()) {
        ("_", _) => Some((None, 0.0, repeats.unwrap_or(1))),
        ("stale", _) if repeats.is_none() => Some((Some(STALE), 0.0, 1)),
        (_, Ok(value)) => Some((Some(value), 0.0, count)),
        _ => {
            repeats?;
            // A sign can also be in an exponent, so try each.
            start.match_indices(['+', '-']).find_map(|(index, _)| {
                let (first, step) = start.split_at(index);
                let step = step.strip_prefix('+').unwrap_or(step);
                Some((Some(first.parse().ok()?), step.parse().ok()?, count))
            })
        }
    }
}
