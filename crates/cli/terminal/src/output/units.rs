//! Formats the values of vitals and facts by name.

use peermon_model::units::format_metric;
pub use peermon_model::units::{age, bytes, number, parse_bytes, percent, rate, seconds};
use peermon_model::{Timestamp, facts, vitals};

/// Formats a value in the unit of the vital or fact `name`, or as a plain number if it is unknown.
pub fn value(name: &str, n: f64) -> String {
    let vital = vitals::find(name).map(|vital| vital.metric.unit);
    match vital.or_else(|| Some(facts::resolve(name)?.0.unit)) {
        Some(_) if name == "boot.time" => timestamp(n),
        Some(unit) => format_metric(name, unit, n),
        None => number(n),
    }
}

/// Formats Unix seconds as `2023-11-14 22:13 UTC`, or `?` if out of range.
fn timestamp(unix: f64) -> String {
    match Timestamp::from_seconds(unix).to_utc() {
        Some(utc) if unix >= 0.0 => utc.strftime("%F %R UTC").to_string(),
        _ => "?".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vitals_and_facts_have_their_units() {
        for (name, n, expected) in [
            ("cpu.busy", 0.5, "50 %"),
            ("mem.total", 1024.0, "1.0 KiB"),
            ("nic.eth0.speed", 1e9, "1.0 Gbit/s"),
            ("nic.eth0.1.mtu", 9000.0, "9000 B"),
            ("nic..speed", 1e9, "1000000000"),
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
}
