//! Bit rates and network delays as text.

use peermon_model::{Unit, units};

/// Formats bits per second, such as `94.1 Mbit/s`.
pub fn bit_rate(rate: f64) -> String {
    units::format(Unit::BitsPerSecond, rate)
}

/// Formats seconds with a resolution of a millisecond or better.
pub fn delay(seconds: f64) -> String {
    if seconds.abs() < 0.099 {
        units::seconds(seconds)
    } else {
        format!("{:.0} ms", seconds * 1e3)
    }
}

/// Parses a rate such as `100M` or `2.5Gbit/s` into bits per second.
///
/// # Errors
///
/// Fails on other units, and on rates below 100 kbit/s.
pub fn parse_bit_rate(text: &str) -> Result<f64, String> {
    let number = ["bit/s", "bit", "bps"]
        .iter()
        .find_map(|unit| text.strip_suffix(unit))
        .unwrap_or(text);
    let (number, scale) = [(['k', 'K'], 1e3), (['m', 'M'], 1e6), (['g', 'G'], 1e9)]
        .into_iter()
        .find_map(|(prefix, scale)| Some((number.strip_suffix(prefix)?, scale)))
        .unwrap_or((number, 1.0));
    number
        .trim()
        .parse::<f64>()
        .ok()
        .map(|number| number * scale)
        .filter(|rate| (1e5..1e15).contains(rate))
        .ok_or_else(|| "expected at least 100k bits per second, such as 100M or 2.5G".into())
}
