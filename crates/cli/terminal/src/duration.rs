//! Range-checked parsers for duration flags.

use peermon_model::units::parse_duration;
use std::ops::RangeInclusive;

/// Parses a duration such as `90`, `90s` or `1.5m` into seconds.
pub fn parse_seconds(text: &str) -> Result<f64, String> {
    parse_duration(text)
        .map(|d| d.as_secs_f64())
        .map_err(|e| e.to_string())
}

/// Returns a parser for a duration that is a whole number of seconds within `range`.
pub fn whole_seconds(range: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let seconds = parse_seconds(text)?;
        if seconds.fract() != 0.0 {
            return Err("expected a whole number of seconds".into());
        }
        if !range.contains(&(seconds as u32)) {
            return Err(format!("expected {}s to {}s", range.start(), range.end()));
        }
        Ok(seconds as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_seconds_accepts_units_within_range() {
        let parse = whole_seconds(1..=300);
        assert_eq!(["90", "90s", "1.5m"].map(&parse), [Ok(90), Ok(90), Ok(90)]);
        for invalid in ["0", "1500ms", "1h", "5G"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
