//! Parses the values of flags and options, with the same suffixes as expressions.

use super::{Dimension, find};
use std::time::Duration;

/// About 31 years, so that adding a duration to the current time cannot overflow.
const SECONDS_MAX: f64 = 1e9;

/// The error returned when a string is not a valid size, duration or percentage.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ParseError {
    /// A size was given as a bare number.
    #[error("a size needs a unit, such as {0}GiB, {0}MB or {0}B")]
    MissingUnit(f64),
    /// The input is malformed, out of range or has the wrong kind of unit.
    #[error("expected {0}")]
    Expected(&'static str),
}

/// Parses a size such as `500MB`, `1.5 GiB` or `2G` (the same as `2GiB`) into bytes.
///
/// # Errors
///
/// Fails unless `text` is zero or a non-negative number with a size suffix.
pub fn parse_bytes(text: &str) -> Result<f64, ParseError> {
    match quantity(text) {
        Some((bytes, Some(Dimension::BYTES)) | (bytes @ 0.0, None)) => Ok(bytes),
        Some((number, None)) => Err(ParseError::MissingUnit(number)),
        _ => Err(ParseError::Expected("a size such as 8GiB, 8G or 500MB")),
    }
}

/// Parses a duration such as `250ms`, `1.5 h`, `2 hours` or `1h30m`. A bare number is in seconds.
///
/// # Errors
///
/// Fails if `text` is not a duration from zero to about 31 years.
pub fn parse_duration(text: &str) -> Result<Duration, ParseError> {
    let seconds = match quantity(text) {
        Some((seconds, Some(Dimension::SECONDS) | None)) => Some(seconds),
        _ => sum_of_durations(text),
    };
    let seconds = seconds.filter(|seconds| *seconds < SECONDS_MAX);
    let expected = ParseError::Expected("a duration such as 90s, 10m or 1h30m");
    seconds.map(Duration::from_secs_f64).ok_or(expected)
}

/// Returns the suffix for a unit of time that is spelt out, and any other text unchanged.
fn abbreviate(word: &str) -> &str {
    match word.strip_suffix('s').unwrap_or(word) {
        "second" | "sec" => "s",
        "minute" | "min" => "min",
        "hour" | "hr" => "h",
        "day" => "d",
        "week" => "w",
        _ => word,
    }
}

/// Returns the seconds of parts such as `1h30m`, each of which has a shorter unit than the one before.
fn sum_of_durations(text: &str) -> Option<f64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim();
    let mut seconds = 0.0;
    let mut previous_scale = f64::INFINITY;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (suffix, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit = find(abbreviate(suffix.trim()))?;
        if unit.dimension != Dimension::SECONDS || unit.scale >= previous_scale {
            return None;
        }

        seconds += number.parse::<f64>().ok()? * unit.scale;
        if after.is_empty() {
            return Some(seconds);
        }
        previous_scale = unit.scale;
        rest = after;
    }
}

/// Parses a percentage such as `1%` or `0.5 %` into a ratio.
///
/// # Errors
///
/// Fails unless `text` is a non-negative number with a percent sign.
pub fn parse_percent(text: &str) -> Result<f64, ParseError> {
    match quantity(text) {
        Some((ratio, Some(Dimension::PLAIN))) => Ok(ratio),
        _ => Err(ParseError::Expected("a percentage such as 5%")),
    }
}

/// Returns a finite, non-negative value in base units, and its dimension if it has a suffix.
fn quantity(text: &str) -> Option<(f64, Option<Dimension>)> {
    let end = text.rfind(|c: char| c.is_ascii_digit() || c == '.')? + 1;
    let (number, suffix) = text.split_at(end);
    let unit = match suffix.trim() {
        "" => None,
        suffix => Some(find(suffix)?),
    };

    let value = number.trim().parse::<f64>().ok()? * unit.map_or(1.0, |u| u.scale);
    (value.is_finite() && value.is_sign_positive()).then(|| (value, unit.map(|u| u.dimension)))
}
