//! Raw option values and their conversion to typed values.

use peermon_model::units;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// A raw value. The file provides typed values; flags and environment variables provide strings.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Input {
    String(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    List(Vec<Input>),
    Table(Vec<(String, Input)>),
    /// A value that no option accepts, with a description for error messages.
    Other(&'static str),
}

impl Input {
    /// Returns a short description of the value for error messages.
    pub(super) fn describe(&self) -> String {
        match self {
            Input::String(t) => format!("{:?}", t.chars().take(80).collect::<String>()),
            Input::Integer(n) => n.to_string(),
            Input::Float(x) => x.to_string(),
            Input::Boolean(b) => b.to_string(),
            Input::List(_) => "a list".to_string(),
            Input::Table(_) => "a table".to_string(),
            Input::Other(description) => (*description).to_string(),
        }
    }

    fn mismatch<T>(&self, expected: impl std::fmt::Display) -> Result<T, String> {
        Err(format!("must be {expected}, not {}", self.describe()))
    }

    /// Parses an optional limit. Returns `None` if the value equals `no_limit`.
    pub(super) fn limit<T>(
        &self,
        no_limit: &str,
        parse: impl FnOnce(&Self) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        match self {
            Input::String(t) if *t == no_limit => Ok(None),
            Input::Integer(0) if no_limit == "0" => Ok(None),
            _ => parse(self)
                .map(Some)
                .map_err(|e| format!("{e}; use \"{no_limit}\" for no limit")),
        }
    }

    pub(super) fn text(&self) -> Result<&str, String> {
        match self {
            Input::String(t) => Ok(t),
            _ => self.mismatch("a quoted string"),
        }
    }

    pub(super) fn boolean(&self) -> Result<bool, String> {
        match self {
            Input::Boolean(b) => Ok(*b),
            Input::String(t) => match t.as_str() {
                "true" | "yes" | "on" | "1" => Ok(true),
                "false" | "no" | "off" | "0" => Ok(false),
                _ => self.mismatch("true or false"),
            },
            _ => self.mismatch("true or false"),
        }
    }

    pub(super) fn integer(&self, range: &RangeInclusive<i64>) -> Result<i64, String> {
        let expected = format!("an integer from {} to {}", range.start(), range.end());
        let n = match self {
            Input::Integer(n) => Some(*n),
            Input::String(t) => t.trim().parse().ok(),
            _ => None,
        };
        n.filter(|n| range.contains(n))
            .map_or_else(|| self.mismatch(expected), Ok)
    }

    pub(super) fn float(&self) -> Result<f64, String> {
        let x = match self {
            Input::Integer(n) => Some(*n as f64),
            Input::Float(x) => Some(*x),
            Input::String(t) => t.trim().parse().ok(),
            _ => None,
        };
        x.filter(|x: &f64| x.is_finite())
            .map_or_else(|| self.mismatch("a number"), Ok)
    }

    pub(super) fn duration(&self, range: &RangeInclusive<Duration>) -> Result<Duration, String> {
        let expected = || {
            format!(
                "a duration from {} to {}",
                format_duration(*range.start()),
                format_duration(*range.end())
            )
        };
        let duration = match self {
            Input::String(t) => units::parse_duration(t).ok(),
            Input::Integer(_) | Input::Float(_) => Duration::try_from_secs_f64(self.float()?).ok(),
            _ => None,
        };
        duration
            .filter(|d| range.contains(d))
            .map_or_else(|| self.mismatch(expected()), Ok)
    }

    pub(super) fn size(&self, range: &RangeInclusive<f64>) -> Result<f64, String> {
        let expected = || {
            format!(
                "a size from {} to {} with a unit",
                format_size(*range.start()),
                format_size(*range.end())
            )
        };
        let bytes = match self {
            Input::String(t) => units::parse_bytes(t).ok(),
            _ => None,
        };
        bytes
            .filter(|b| range.contains(b))
            .map_or_else(|| self.mismatch(expected()), Ok)
    }

    /// Parses a percentage such as `1%` or `0.5 %` into a ratio.
    pub(super) fn percent(&self, range: &RangeInclusive<f64>) -> Result<f64, String> {
        let expected = || {
            format!(
                "a percentage from {} to {}",
                format_percent(*range.start()),
                format_percent(*range.end())
            )
        };
        let ratio = match self {
            Input::String(t) => units::parse_percent(t).ok(),
            _ => None,
        };
        ratio
            .filter(|s| range.contains(s))
            .map_or_else(|| self.mismatch(expected()), Ok)
    }

    /// Parses a path, or returns `None` for an empty string. `~` is not expanded.
    pub(super) fn path(&self) -> Result<Option<PathBuf>, String> {
        match self.text()? {
            "" => Ok(None),
            t if t.contains('\0') => self.mismatch("a path"),
            t => Ok(Some(PathBuf::from(t))),
        }
    }

    /// Parses a string with `FromStr`. `expected` describes the format in the error message.
    pub(super) fn parsed<T: FromStr>(&self, expected: &str) -> Result<T, String> {
        let t = self
            .text()
            .map_err(|_| format!("must be {expected}, not {}", self.describe()))?;
        t.trim().parse().or_else(|_| self.mismatch(expected))
    }

    /// Returns the items of a list. A string is split at commas.
    pub(super) fn list(&self, max_len: usize) -> Result<Vec<Input>, String> {
        let items = match self {
            Input::List(items) => items.clone(),
            Input::String(t) => t
                .split(',')
                .map(str::trim)
                .filter(|t| !t.is_empty())
                .map(|t| Input::String(t.to_string()))
                .collect(),
            _ => return self.mismatch("a list"),
        };
        if items.len() > max_len {
            return Err(format!(
                "has {} items; the maximum is {max_len}",
                items.len()
            ));
        }
        Ok(items)
    }
}

/// Formats a duration in configuration syntax.
pub(super) fn format_duration(d: Duration) -> String {
    let (secs, micros) = (d.as_secs(), d.subsec_micros());
    match (secs, micros) {
        (0, 0) => "0s".to_string(),
        (s, 0) if s % 86400 == 0 && s > 86400 => format!("{}d", s / 86400),
        (s, 0) if s % 3600 == 0 => format!("{}h", s / 3600),
        (s, 0) if s % 60 == 0 => format!("{}m", s / 60),
        (s, 0) => format!("{s}s"),
        (_, us) if us % 1000 == 0 => format!("{}ms", d.as_millis()),
        _ => format!("{}us", d.as_micros()),
    }
}

/// Formats a ratio as a percentage with up to four decimals.
pub(super) fn format_percent(ratio: f64) -> String {
    format!("{}%", (ratio * 1e6).round() / 1e4)
}

/// Formats a size in configuration syntax.
pub(super) fn format_size(bytes: f64) -> String {
    let exact = |unit: f64| (bytes / unit).fract() == 0.0 && bytes >= unit;
    match bytes {
        b if exact(1e9) => format!("{}GB", b / 1e9),
        b if exact(1e6) => format!("{}MB", b / 1e6),
        b if exact(1e3) => format!("{}kB", b / 1e3),
        b => format!("{b}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_and_sizes() {
        let duration = |t: &str| {
            Input::String(t.into()).duration(&(Duration::ZERO..=Duration::from_hours(1000)))
        };
        for (text, seconds) in [
            ("1s", 1.0),
            ("1", 1.0),
            ("250ms", 0.25),
            ("1.5s", 1.5),
            ("15m", 900.0),
            ("2 h", 7200.0),
            ("7d", 604_800.0),
            ("300us", 0.0003),
        ] {
            assert_eq!(
                duration(text),
                Ok(Duration::from_secs_f64(seconds)),
                "{text}"
            );
        }
        for bad in [
            "",
            "s",
            "-1s",
            "1e9s",
            "1 fortnight",
            "99999999999999999999d",
            "1..5s",
            "١s",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }

        let size = |t: &str| Input::String(t.into()).size(&(0.0..=1e12));
        for (text, bytes) in [
            ("16kB", 16e3),
            ("1MB", 1e6),
            ("1 KiB", 1024.0),
            ("512B", 512.0),
            ("16 K", 16_384.0),
            ("0.5GB", 5e8),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in ["", "kB", "16kb", "512", "-1", "NaN", "inf", "1e3"] {
            assert!(size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn formatted_values_round_trip() {
        let all = Duration::ZERO..=Duration::from_hours(10_000);
        for micros in [
            0,
            1,
            15_625,
            250_000,
            1_000_000,
            90_000_000,
            3_600_000_000,
            86_400_000_000,
            604_800_000_000,
        ] {
            let d = Duration::from_micros(micros);
            assert_eq!(
                Input::String(format_duration(d)).duration(&all),
                Ok(d),
                "{d:?}"
            );
        }
        for bytes in [0.0, 1.0, 999.0, 1000.0, 16e3, 1.5e6, 2e9] {
            assert_eq!(
                Input::String(format_size(bytes)).size(&(0.0..=1e12)),
                Ok(bytes)
            );
        }
    }
}
