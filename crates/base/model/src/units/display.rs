//! Formats values with their unit, for text and variable-width tables.

use crate::{Float, Unit};

/// Formats a value given in base units. `NaN`, `+Inf` and `-Inf` have no unit.
pub fn format(unit: Unit, n: f64) -> String {
    if let Some(name) = Float(n).special_name() {
        return name.into();
    }
    match unit {
        Unit::Ratio => percent(n),
        Unit::Bytes => bytes(n),
        Unit::BytesPerSecond => rate(n),
        Unit::BitsPerSecond => scaled(n, 1e3, &["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"]),
        Unit::Seconds => seconds(n),
        Unit::PerSecond => format!("{}/s", number(n)),
        Unit::Hertz => scaled(n, 1e3, &["Hz", "kHz", "MHz", "GHz"]),
        Unit::Celsius => format!("{n:.0} °C"),
        Unit::Watts => format!("{n:.0} W"),
        Unit::Rpm => format!("{n:.0} rpm"),
        Unit::Count | Unit::None if n.fract() == 0.0 && n.abs() < 1e15 => format!("{n:.0}"),
        Unit::Count | Unit::None => number(n),
    }
}

/// Formats a size: `24.1 GiB`.
pub fn bytes(n: f64) -> String {
    scaled(n, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB", "PiB"])
}

/// Formats bytes per second: `1.2 MB/s`.
pub fn rate(n: f64) -> String {
    scaled(n, 1e3, &["B/s", "kB/s", "MB/s", "GB/s", "TB/s"])
}

/// Formats a ratio as a percentage, with one decimal below 10%.
pub fn percent(ratio: f64) -> String {
    let p = ratio * 100.0;
    if !p.is_finite() {
        "?".to_string()
    } else if p != 0.0 && p.abs() < 9.95 {
        // A tiny negative value is rounded to a zero without a sign.
        format!("{p:.1} %").replace("-0.0", "0.0")
    } else {
        format!("{:.0} %", p + 0.0)
    }
}

/// Formats a duration: `85 µs`, `1.2 s`, `3 min`, `5 h`, `12 d`, `3.2 y`.
pub fn seconds(s: f64) -> String {
    let a = s.abs();
    if !s.is_finite() {
        "?".to_string()
    } else if a == 0.0 {
        "0 s".to_string()
    } else if a < 0.000_999_5 {
        format!("{:.0} µs", s * 1e6)
    } else if a < 0.099_95 {
        format!("{:.1} ms", s * 1e3)
    } else if a < 9.95 {
        format!("{s:.1} s")
    } else if a < 99.5 {
        format!("{s:.0} s")
    } else if a < 5_400.0 {
        format!("{:.0} min", s / 60.0)
    } else if a < 172_800.0 {
        format!("{:.0} h", s / 3600.0)
    } else if a < 999.5 * 86_400.0 {
        format!("{:.0} d", s / 86_400.0)
    } else {
        let years = s / (365.0 * 86_400.0);
        let decimals = usize::from(years.abs() < 9.95);
        format!("{years:.decimals$} y")
    }
}

/// Like [`seconds`], for a duration that someone has chosen. It is not rounded, so 5400 is `90 min`.
pub fn exact_seconds(s: f64) -> String {
    let rounded = seconds(s);
    if super::parse_duration(&rounded).is_ok_and(|parsed| parsed.as_secs_f64() == s) {
        return rounded;
    }
    let mut units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "min")].into_iter();
    let (length, unit) = units
        .find(|(length, _)| s % length == 0.0)
        .unwrap_or((1.0, "s"));
    format!("{} {unit}", s / length)
}

/// Formats the age of a sample with a resolution of 0.1 s.
pub fn age(s: f64) -> String {
    if s.abs() < 0.099_95 {
        format!("{s:.1} s")
    } else {
        seconds(s)
    }
}

/// Formats a number with about three significant digits and no exponent.
pub fn number(n: f64) -> String {
    let a = n.abs();
    if !n.is_finite() {
        "?".to_string()
    } else if a < 9.995 {
        format!("{n:.2}")
    } else if a < 99.95 {
        format!("{n:.1}")
    } else if a < 1e15 {
        format!("{n:.0}")
    } else {
        format!("{n:.2e}")
    }
}

/// Formats `n` in the largest unit that fits. Each unit is `base` times the previous one.
fn scaled(mut n: f64, base: f64, units: &[&str]) -> String {
    if !n.is_finite() {
        return "?".to_string();
    }

    // Switch units early, so that rounding never prints 1000 or 1024.
    let mut i = 0;
    while n.abs() >= base - 0.5 && i + 1 < units.len() {
        n /= base;
        i += 1;
    }

    if n.abs() >= 1e15 {
        return format!("{n:.2e} {}", units[i]);
    }

    let decimals = usize::from(i > 0 && n.abs() < 99.95);
    format!("{n:.decimals$} {}", units[i])
}
