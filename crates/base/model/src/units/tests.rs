use super::*;
use crate::Unit;
use serde_json::{Value, from_value};
use std::time::Duration;

/// Returns a section of the test cases shared with the web UI.
fn cases(section: &str) -> Value {
    let json = include_str!("../../../../../testdata/units.json");
    json.parse::<Value>().expect("valid JSON")[section].take()
}

#[test]
fn formats_every_unit() {
    let units = [
        Unit::Bytes,
        Unit::BytesPerSecond,
        Unit::BitsPerSecond,
        Unit::Ratio,
        Unit::Seconds,
        Unit::PerSecond,
        Unit::Hertz,
        Unit::Celsius,
        Unit::Watts,
        Unit::Rpm,
        Unit::Count,
    ];
    let cases: Vec<(String, f64, String)> = from_value(cases("format")).expect("cases");
    for (name, value, expected) in cases {
        let unit = units.into_iter().find(|u| u.name() == name).expect(&name);
        assert_eq!(format(unit, value), expected);
    }
    assert_eq!(bytes(f64::NAN), "?");
}

#[test]
fn formats_ages() {
    let cases: Vec<(f64, String)> = from_value(cases("age")).expect("cases");
    for (value, expected) in cases {
        assert_eq!(age(value), expected);
    }
}

#[test]
fn parses_sizes() {
    let cases: Vec<(String, Option<f64>)> = from_value(cases("parse_bytes")).expect("cases");
    for (text, expected) in cases {
        assert_eq!(parse_bytes(&text).ok(), expected, "{text:?}");
    }
}

#[test]
fn size_without_unit_suggests_one() {
    let error = parse_bytes("16").expect_err("no unit").to_string();
    assert_eq!(error, "a size needs a unit, such as 16GiB, 16MB or 16B");
}

#[test]
fn parses_durations() {
    for (text, millis) in [
        ("10", 10_000),
        ("10s", 10_000),
        ("250ms", 250),
        ("2000 µs", 2),
        ("2m", 120_000),
        ("2min", 120_000),
        ("1.5 h", 5_400_000),
        ("1h30m", 5_400_000),
        ("1h 30min", 5_400_000),
        ("1 hour", 3_600_000),
        ("2 days 30 minutes", 174_600_000),
        ("1d0h1.5s", 86_401_500),
        ("1m30s500ms", 90_500),
    ] {
        assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)));
    }
    for invalid in [
        "", "s", "-1s", "-0", "5M", "5%", "1e9", "infs", "1h30", "30m1h", "1h1h", "1h-5m", "1h5M",
    ] {
        assert!(parse_duration(invalid).is_err(), "{invalid:?}");
    }
}

#[test]
fn percentage_needs_its_sign() {
    assert_eq!(parse_percent("50 %"), Ok(0.5));
    assert!(parse_percent("50").is_err());
}

#[test]
fn chosen_duration_is_not_rounded() {
    let texts = [7200.0, 5400.0, 150.0, 216_000.0].map(super::exact_seconds);
    assert_eq!(texts, ["2 h", "90 min", "150 s", "60 h"]);
}
