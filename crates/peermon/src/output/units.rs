//! Formats values in base units for display.

use peermon_model::{Metric, Unit};

/// Formats a number with about three significant digits and no exponent.
pub(crate) fn short_number(n: f64) -> String {
    let a = n.abs();
    if !n.is_finite() {
        "?".to_string()
    } else if a < 9.995 {
        format!("{n:.2}")
    } else if a < 99.95 {
        format!("{n:.1}")
    } else {
        format!("{n:.0}")
    }
}

/// Formats `n` in the largest (size, name) unit that fits. The last unit must have size 1.
fn scaled(n: f64, steps: &[(f64, &str)]) -> String {
    let last = steps.len() - 1;
    // Values just below a boundary would otherwise round to 1000 or 1024.
    let i = steps
        .iter()
        .position(|(size, _)| n.abs() >= size * 0.9995)
        .unwrap_or(last);
    let (size, name) = steps[i];
    let v = n / size;
    match i {
        _ if !v.is_finite() => "?".to_string(),
        _ if i == last => format!("{v:.0} {name}"),
        _ if v.abs() < 99.95 => format!("{v:.1} {name}"),
        _ => format!("{v:.0} {name}"),
    }
}

/// Formats a size: `24.1 GiB`.
pub(crate) fn bytes(n: f64) -> String {
    const KIB: f64 = 1024.0;
    scaled(
        n,
        &[
            (KIB * KIB * KIB * KIB, "TiB"),
            (KIB * KIB * KIB, "GiB"),
            (KIB * KIB, "MiB"),
            (KIB, "KiB"),
            (1.0, "B"),
        ],
    )
}

/// Formats bytes per second: `1.2 MB/s`.
pub(crate) fn rate(n: f64) -> String {
    scaled(
        n,
        &[(1e9, "GB/s"), (1e6, "MB/s"), (1e3, "kB/s"), (1.0, "B/s")],
    )
}

/// Formats bits per second: `10.0 Gb/s`.
fn bit_rate(n: f64) -> String {
    scaled(
        n,
        &[(1e9, "Gb/s"), (1e6, "Mb/s"), (1e3, "kb/s"), (1.0, "b/s")],
    )
}

/// Formats a ratio as a percentage, with one decimal below 10%.
pub(crate) fn percent(ratio: f64) -> String {
    let p = ratio * 100.0;
    if !p.is_finite() {
        "?".to_string()
    } else if p != 0.0 && p.abs() < 9.95 {
        format!("{p:.1} %")
    } else {
        format!("{p:.0} %")
    }
}

/// Formats a duration: `85 us`, `1.2 s`, `3 min`, `5 h`, `12 d`.
pub(crate) fn seconds(s: f64) -> String {
    let a = s.abs();
    if !s.is_finite() {
        "?".to_string()
    } else if a == 0.0 {
        "0 s".to_string()
    } else if a < 0.000_999_5 {
        format!("{:.0} us", s * 1e6)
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
    } else {
        format!("{:.0} d", s / 86_400.0)
    }
}

/// Formats the age of a sample with a resolution of 0.1 s.
pub(crate) fn age(s: f64) -> String {
    if s.abs() < 0.099_95 {
        format!("{s:.1} s")
    } else {
        seconds(s)
    }
}

/// Formats a value according to its unit.
fn with_unit(unit: Unit, n: f64) -> String {
    match unit {
        Unit::Ratio => percent(n),
        Unit::Bytes => bytes(n),
        Unit::BytesPerSecond => rate(n),
        Unit::BitsPerSecond => bit_rate(n),
        Unit::Seconds => seconds(n),
        Unit::PerSecond => format!("{}/s", short_number(n)),
        Unit::Hertz => scaled(n, &[(1e9, "GHz"), (1e6, "MHz"), (1e3, "kHz"), (1.0, "Hz")]),
        Unit::Celsius => format!("{n:.0} °C"),
        Unit::Watts => format!("{n:.0} W"),
        Unit::Rpm => format!("{n:.0} rpm"),
        Unit::Count | Unit::None if n.fract() == 0.0 && n.abs() < 1e15 => format!("{n:.0}"),
        Unit::Count | Unit::None => short_number(n),
    }
}

/// Looks up a metric by name, matching patterns such as `net.{}.rx.bytes`.
pub(crate) fn find_metric(name: &str) -> Option<&'static Metric> {
    let matches = |pattern: &str| match pattern.split_once("{}") {
        None => pattern == name,
        Some((before, after)) => {
            name.len() > before.len() + after.len()
                && name.starts_with(before)
                && name.ends_with(after)
        }
    };
    let vitals = peermon_model::vitals::VITALS.iter().map(|v| &v.metric);
    let facts = peermon_model::facts::FACTS.iter().map(|f| &f.metric);
    let collected = peermon_collector::metric_lists()
        .chain([peermon_agent::EBPF_METRICS])
        .flatten()
        .copied();
    vitals
        .chain(facts)
        .chain(collected)
        .find(|metric| matches(&metric.name))
}

/// Formats a value in the unit of the metric `name`, or as a plain number if it is unknown.
pub(crate) fn value(name: &str, n: f64) -> String {
    match find_metric(name) {
        Some(metric) if metric.name == "boot.time" => timestamp(n),
        // An MTU reads better as 9000 B than as 8.8 KiB.
        Some(metric) if metric.name.ends_with(".mtu") => format!("{n:.0} B"),
        Some(metric) => with_unit(metric.unit, n),
        None => short_number(n),
    }
}

/// Formats Unix seconds as `2023-11-14 22:13 UTC`, using Howard Hinnant's `civil_from_days`.
fn timestamp(unix: f64) -> String {
    if !(0.0..=253_402_300_799.0).contains(&unix) {
        return "?".to_string();
    }
    let unix = unix as i64;
    let (days, second) = (unix / 86_400, unix % 86_400);
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 {
        shifted_month + 3
    } else {
        shifted_month - 9
    };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    format!(
        "{year}-{month:02}-{day:02} {:02}:{:02} UTC",
        second / 3600,
        second % 3600 / 60
    )
}

/// Parses a size such as `500MB`, `1.5 GiB`, `2G` (the same as `2GiB`) or a number of bytes.
pub(crate) fn parse_bytes(text: &str) -> Result<f64, String> {
    let plain = text
        .trim()
        .parse()
        .ok()
        .filter(|b: &f64| b.is_finite() && *b >= 0.0);
    let bytes = plain.or_else(|| peermon_placement::parse_bytes(text).ok());
    bytes.ok_or_else(|| {
        format!("{text:?} is not an amount of memory; expected a size such as 8GiB, 8G or 500MB")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_every_unit() {
        for (unit, n, expected) in [
            (Unit::Bytes, 0.0, "0 B"),
            (Unit::Bytes, 1023.0, "1023 B"),
            (Unit::Bytes, 1024.0, "1.0 KiB"),
            (Unit::Bytes, 24.1 * 1024.0 * 1024.0 * 1024.0, "24.1 GiB"),
            (Unit::Bytes, 512.0 * 1024.0 * 1024.0, "512 MiB"),
            (Unit::Bytes, f64::NAN, "?"),
            (Unit::BytesPerSecond, 1_234_567.0, "1.2 MB/s"),
            (Unit::BytesPerSecond, 0.0, "0 B/s"),
            (Unit::BytesPerSecond, 999_990.0, "1.0 MB/s"),
            (Unit::BitsPerSecond, 1e10, "10.0 Gb/s"),
            (Unit::Ratio, 0.0, "0 %"),
            (Unit::Ratio, 0.005, "0.5 %"),
            (Unit::Ratio, 0.123, "12 %"),
            (Unit::Ratio, 1.0, "100 %"),
            (Unit::Seconds, 0.0, "0 s"),
            (Unit::Seconds, 0.000_085, "85 us"),
            (Unit::Seconds, 0.0123, "12.3 ms"),
            (Unit::Seconds, 1.25, "1.2 s"),
            (Unit::Seconds, 200.0, "3 min"),
            (Unit::Seconds, 9000.0, "2 h"),
            (Unit::Seconds, 1e6, "12 d"),
            (Unit::PerSecond, 3.0, "3.00/s"),
            (Unit::Hertz, 2.4e9, "2.4 GHz"),
            (Unit::Celsius, 54.0, "54 °C"),
            (Unit::Watts, 250.5, "250 W"),
            (Unit::Rpm, 1180.0, "1180 rpm"),
            (Unit::Count, 64.0, "64"),
            (Unit::Count, 0.1234, "0.12"),
        ] {
            assert_eq!(with_unit(unit, n), expected, "{unit:?} {n}");
        }
        assert_eq!(age(0.0312), "0.0 s");
        assert_eq!(age(0.42), "0.4 s");
    }

    #[test]
    fn metrics_are_found_by_pattern() {
        for (name, n, expected) in [
            ("cpu.busy", 0.5, "50 %"),
            ("mem.total", 1024.0, "1.0 KiB"),
            ("nic.eth0.speed", 1e9, "1.0 Gb/s"),
            ("nic.eth0.1.mtu", 9000.0, "9000 B"),
            ("nic..speed", 1e9, "1000000000"),
            ("disk.sda.busy", 0.5, "50 %"),
            ("boot.time", 0.0, "1970-01-01 00:00 UTC"),
            ("my.own", 3.25, "3.25"),
        ] {
            assert_eq!(value(name, n), expected, "{name}");
        }
    }

    #[test]
    fn formats_timestamps_in_utc() {
        for (unix, expected) in [
            (0.0, "1970-01-01 00:00 UTC"),
            (951_782_400.0, "2000-02-29 00:00 UTC"),
            (1_700_000_000.0, "2023-11-14 22:13 UTC"),
            (4_102_444_799.0, "2099-12-31 23:59 UTC"),
            (-1.0, "?"),
            (f64::NAN, "?"),
        ] {
            assert_eq!(timestamp(unix), expected, "{unix}");
        }
    }

    #[test]
    fn parses_sizes() {
        for (text, expected) in [
            ("0", 0.0),
            ("1000", 1000.0),
            ("1GB", 1e9),
            ("1.5 GiB", 1.5 * 1073741824.0),
            ("2G", 2.0 * 1073741824.0),
            ("500MB", 5e8),
            ("7 B", 7.0),
        ] {
            assert_eq!(parse_bytes(text), Ok(expected), "{text}");
        }
        for text in [
            "",
            "GB",
            "-1",
            "1 light-year",
            "1XB",
            "inf",
            "NaN",
            "1i",
            "ö",
            "8s",
        ] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }
}
