//! The syntax and valid range of each kind of value, for use in `#[serde(with = "...")]`.
//!
//! The file provides typed values, while flags, environment variables and `peermon config set`
//! provide strings. Every syntax therefore also accepts a string.

use peermon_model::{AllowList, IpPrefix, units};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::Display;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use toml::Value;

/// One second, as a bound of [`Time`].
pub const SECOND: u64 = 1_000;
/// One minute, as a bound of [`Time`].
pub const MINUTE: u64 = 60 * SECOND;
/// One day, as a bound of [`Time`].
pub const DAY: u64 = 24 * 60 * MINUTE;

/// Maximum length of an allow list, which is scanned linearly for incoming packets.
const ALLOW_MAX: usize = 256;

/// Converts between TOML and a validated value.
pub trait Syntax {
    /// The type of the option's field.
    type Output;

    /// Validates a value. An error that starts with "must" is shown directly after the key.
    fn parse(value: &Value) -> Result<Self::Output, String>;

    /// Returns a value that [`Syntax::parse`] accepts.
    fn format(output: &Self::Output) -> Value;

    /// Adapts [`Syntax::parse`] to `serde`.
    fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self::Output, D::Error> {
        Self::parse(&Value::deserialize(deserializer)?).map_err(Error::custom)
    }

    /// Adapts [`Syntax::format`] to `serde`.
    fn serialize<S: Serializer>(output: &Self::Output, serializer: S) -> Result<S::Ok, S::Error> {
        Self::format(output).serialize(serializer)
    }
}

/// Up to `MAX` items. A string is split at commas.
pub struct List<S, const MAX: usize>(PhantomData<S>);

impl<S: Syntax, const MAX: usize> Syntax for List<S, MAX> {
    type Output = Vec<S::Output>;

    fn parse(value: &Value) -> Result<Self::Output, String> {
        items(value, MAX)?.iter().map(S::parse).collect()
    }

    fn format(items: &Self::Output) -> Value {
        Value::Array(items.iter().map(S::format).collect())
    }
}

/// A value, or an empty string for none.
pub struct Optional<S>(PhantomData<S>);

impl<S: Syntax> Syntax for Optional<S> {
    type Output = Option<S::Output>;

    fn parse(value: &Value) -> Result<Self::Output, String> {
        match value.as_str() {
            Some("") => Ok(None),
            _ => S::parse(value).map(Some),
        }
    }

    fn format(output: &Self::Output) -> Value {
        output.as_ref().map_or_else(|| "".into(), S::format)
    }
}

/// `true` or `false`. The strings `yes`, `no`, `on`, `off`, `1` and `0` are also accepted.
pub struct Boolean;

impl Syntax for Boolean {
    type Output = bool;

    fn parse(value: &Value) -> Result<bool, String> {
        let parsed = match value.as_str() {
            Some("true" | "yes" | "on" | "1") => Some(true),
            Some("false" | "no" | "off" | "0") => Some(false),
            _ => value.as_bool(),
        };
        parsed.ok_or_else(|| mismatch("true or false", value))
    }

    fn format(output: &bool) -> Value {
        Value::Boolean(*output)
    }
}

/// An integer from `MIN` to `MAX`.
pub struct Integer<T, const MIN: i64, const MAX: i64>(PhantomData<T>);

impl<T: Copy + TryFrom<i64> + TryInto<i64>, const MIN: i64, const MAX: i64> Syntax
    for Integer<T, MIN, MAX>
{
    type Output = T;

    fn parse(value: &Value) -> Result<T, String> {
        let from_text = || value.as_str()?.trim().parse().ok();
        value
            .as_integer()
            .or_else(from_text)
            .filter(|n| (MIN..=MAX).contains(n))
            .and_then(|n| T::try_from(n).ok())
            .ok_or_else(|| mismatch(format!("an integer from {MIN} to {MAX}"), value))
    }

    fn format(output: &T) -> Value {
        Value::Integer((*output).try_into().unwrap_or(MAX))
    }
}

/// A duration from `MIN` to `MAX` milliseconds. A number without a unit is in seconds.
pub struct Time<const MIN: u64, const MAX: u64>;

impl<const MIN: u64, const MAX: u64> Syntax for Time<MIN, MAX> {
    type Output = Duration;

    fn parse(value: &Value) -> Result<Duration, String> {
        duration(
            value,
            &(Duration::from_millis(MIN)..=Duration::from_millis(MAX)),
        )
    }

    fn format(output: &Duration) -> Value {
        format_duration(*output).into()
    }
}

/// Like [`Time`], in whole seconds from zero.
pub struct WholeSeconds<const MAX: u64>;

impl<const MAX: u64> Syntax for WholeSeconds<MAX> {
    type Output = Duration;

    fn parse(value: &Value) -> Result<Duration, String> {
        Some(Time::<0, MAX>::parse(value)?)
            .filter(|duration| duration.subsec_nanos() == 0)
            .ok_or_else(|| mismatch("whole seconds", value))
    }

    fn format(output: &Duration) -> Value {
        format_duration(*output).into()
    }
}

/// A size from `MIN` to `MAX` bytes.
pub struct Size<const MIN: u64, const MAX: u64>;

impl<const MIN: u64, const MAX: u64> Syntax for Size<MIN, MAX> {
    type Output = f64;

    fn parse(value: &Value) -> Result<f64, String> {
        let bytes = value.as_str().and_then(|t| units::parse_bytes(t).ok());
        let min = MIN as f64;
        let max = MAX as f64;
        bytes.filter(|b| (min..=max).contains(b)).ok_or_else(|| {
            let min = format_size(min);
            let max = format_size(max);
            mismatch(format!("a size from {min} to {max} with a unit"), value)
        })
    }

    fn format(bytes: &f64) -> Value {
        format_size(*bytes).into()
    }
}

/// Bytes per second, or 0 for no limit.
pub struct Bandwidth;

impl Syntax for Bandwidth {
    type Output = u32;

    fn parse(value: &Value) -> Result<u32, String> {
        if value.as_str() == Some("0") || value.as_integer() == Some(0) {
            return Ok(0);
        }
        Size::<500, 1_000_000_000>::parse(value)
            .map(|bytes| bytes as u32)
            .map_err(|error| format!("{error}; use \"0\" for no limit"))
    }

    fn format(bytes: &u32) -> Value {
        match *bytes {
            0 => "0".into(),
            bytes => format_size(bytes.into()).into(),
        }
    }
}

/// A type with a fixed set of named values.
pub trait Choice: Copy + PartialEq + 'static {
    /// Each value and its name.
    const NAMES: &[(&str, Self)];
}

impl Choice for bool {
    const NAMES: &[(&str, Self)] = &[("auto", true), ("off", false)];
}

/// One of the names of a [`Choice`].
pub struct OneOf<T>(PhantomData<T>);

/// `auto` for `true`, or `off` for `false`.
pub type AutoOrOff = OneOf<bool>;

impl<T: Choice> Syntax for OneOf<T> {
    type Output = T;

    fn parse(value: &Value) -> Result<T, String> {
        let found = T::NAMES.iter().find(|(n, _)| value.as_str() == Some(*n));
        found.map(|(_, choice)| *choice).ok_or_else(|| {
            let names: Vec<_> = T::NAMES.iter().map(|(name, _)| *name).collect();
            mismatch(format!("one of {}", names.join(", ")), value)
        })
    }

    fn format(output: &T) -> Value {
        let found = T::NAMES.iter().find(|(_, choice)| choice == output);
        found.expect("every choice has a name").0.into()
    }
}

/// A type that is written as a string.
pub trait Textual: FromStr + Display {
    /// Describes the format in error messages.
    const EXPECTED: &str;
}

impl Textual for String {
    const EXPECTED: &str = "a quoted string";
}

impl Textual for SocketAddr {
    const EXPECTED: &str = "ADDRESS:PORT, e.g. 0.0.0.0:19810 or [::]:19810";
}

impl Textual for IpPrefix {
    const EXPECTED: &str = "an address prefix such as 10.0.0.0/8";
}

/// A [`Textual`] value. Surrounding white space is ignored.
pub struct Parsed<T>(PhantomData<T>);

impl<T: Textual> Syntax for Parsed<T> {
    type Output = T;

    fn parse(value: &Value) -> Result<T, String> {
        from_str(value).ok_or_else(|| mismatch(T::EXPECTED, value))
    }

    fn format(output: &T) -> Value {
        output.to_string().into()
    }
}

/// A string whose parser explains its own errors, such as a node name or a URL.
pub struct FromText<T>(PhantomData<T>);

impl<T: FromStr<Err: Display> + Display> Syntax for FromText<T> {
    type Output = T;

    fn parse(value: &Value) -> Result<T, String> {
        T::from_str(text(value)?).map_err(|error| error.to_string())
    }

    fn format(output: &T) -> Value {
        output.to_string().into()
    }
}

/// A listen address, or `off` or an empty string for none.
pub struct Listener;

impl Syntax for Listener {
    type Output = Option<SocketAddr>;

    fn parse(value: &Value) -> Result<Self::Output, String> {
        match value.as_str() {
            Some("" | "off") => Ok(None),
            _ => from_str(value)
                .map(Some)
                .ok_or_else(|| mismatch("ADDRESS:PORT, or empty to disable it", value)),
        }
    }

    fn format(address: &Self::Output) -> Value {
        Optional::<Parsed<SocketAddr>>::format(address)
    }
}

/// A list of address prefixes.
pub struct Networks;

impl Syntax for Networks {
    type Output = AllowList;

    fn parse(value: &Value) -> Result<AllowList, String> {
        List::<Parsed<IpPrefix>, ALLOW_MAX>::parse(value).map(AllowList)
    }

    fn format(list: &AllowList) -> Value {
        List::<Parsed<IpPrefix>, ALLOW_MAX>::format(&list.0)
    }
}

/// A path that is not empty. `~` is not expanded.
pub struct AnyPath;

impl Syntax for AnyPath {
    type Output = PathBuf;

    fn parse(value: &Value) -> Result<PathBuf, String> {
        match text(value)? {
            "" => Err("must not be empty".into()),
            path if path.contains('\0') => Err(mismatch("a path", value)),
            path => Ok(path.into()),
        }
    }

    fn format(path: &PathBuf) -> Value {
        path.display().to_string().into()
    }
}

/// A path that starts with `/`.
pub struct AbsolutePath;

impl Syntax for AbsolutePath {
    type Output = PathBuf;

    fn parse(value: &Value) -> Result<PathBuf, String> {
        Some(AnyPath::parse(value)?)
            .filter(|path| path.is_absolute())
            .ok_or_else(|| mismatch("an absolute path", value))
    }

    fn format(path: &PathBuf) -> Value {
        AnyPath::format(path)
    }
}

/// A table that deserialises to `T`. A string contains an inline table, such as `{ a = "b" }`.
pub struct TableOf<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned> Syntax for TableOf<T> {
    type Output = T;

    fn parse(value: &Value) -> Result<T, String> {
        let table = from_str(value).unwrap_or_else(|| value.clone());
        if !table.is_table() {
            return Err(mismatch(r#"a table, such as { key = "value" }"#, value));
        }
        from_value(table)
    }

    fn format(table: &T) -> Value {
        Value::try_from(table).expect("the table is valid TOML")
    }
}

/// Returns the message for a value that is not what was `expected`.
pub fn mismatch(expected: impl Display, value: &Value) -> String {
    format!("must be {expected}, not {}", describe(value))
}

/// Returns a short description of a value for error messages.
pub fn describe(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{:?}", text.chars().take(80).collect::<String>()),
        Value::Array(_) => "a list".into(),
        Value::Table(_) => "a table".into(),
        value => value.to_string(),
    }
}

/// Returns the content of a string, or an error for any other type.
pub fn text(value: &Value) -> Result<&str, String> {
    value
        .as_str()
        .ok_or_else(|| mismatch(String::EXPECTED, value))
}

/// Deserialises a value. The error is one line, and names the key that it occurred in.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    T::deserialize(value).map_err(|error| error.to_string().trim().replace('\n', " "))
}

/// Parses a string, ignoring surrounding white space.
pub fn from_str<T: FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.trim().parse().ok()
}

/// Returns the items of a list, or of a string with commas.
pub fn items(value: &Value, max_len: usize) -> Result<Vec<Value>, String> {
    let items = match value {
        Value::Array(items) => items.clone(),
        Value::String(text) => text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(Value::from)
            .collect(),
        _ => return Err(mismatch("a list", value)),
    };
    match items.len() {
        len if len > max_len => Err(format!("must have at most {max_len} items, not {len}")),
        _ => Ok(items),
    }
}

/// Parses a duration within `range`. A number without a unit is in seconds.
pub fn duration(value: &Value, range: &RangeInclusive<Duration>) -> Result<Duration, String> {
    let duration = match value {
        Value::String(text) => units::parse_duration(text).ok(),
        Value::Integer(seconds) => u64::try_from(*seconds).ok().map(Duration::from_secs),
        Value::Float(seconds) => Duration::try_from_secs_f64(*seconds).ok(),
        _ => None,
    };
    duration.filter(|d| range.contains(d)).ok_or_else(|| {
        let [min, max] = [*range.start(), *range.end()].map(format_duration);
        mismatch(format!("a duration from {min} to {max}"), value)
    })
}

/// Formats a duration in configuration syntax.
pub fn format_duration(d: Duration) -> String {
    let secs = d.as_secs();
    let micros = d.subsec_micros();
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

/// Formats a size in configuration syntax.
fn format_size(bytes: f64) -> String {
    let units = [
        ("TB", 1e12),
        ("GB", 1e9),
        ("GiB", f64::from(1 << 30)),
        ("MB", 1e6),
        ("MiB", f64::from(1 << 20)),
        ("kB", 1e3),
    ];
    let exact = |(_, size): &(&str, f64)| bytes >= *size && (bytes / size).fract() == 0.0;
    let (unit, size) = units.into_iter().find(exact).unwrap_or(("B", 1.0));
    format!("{}{unit}", bytes / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    type AnySize = Size<0, 1_000_000_000_000>;

    #[test]
    fn parses_durations_and_sizes() {
        let duration = |t: &str| Time::<0, { 42 * DAY }>::parse(&t.into());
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

        let size = |t: &str| AnySize::parse(&t.into());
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
    fn table_can_be_given_as_a_string() {
        type Ports = TableOf<std::collections::BTreeMap<String, u16>>;
        let parsed = Ports::parse(&"{ a = 1 }".into()).expect("a valid table");
        assert_eq!(parsed["a"], 1);
        assert_eq!(Ports::parse(&Ports::format(&parsed)), Ok(parsed));
        for (text, expected) in [("a=1", "must be a table"), ("{ a = 'x' }", "`a`")] {
            let error = Ports::parse(&text.into()).expect_err(text);
            assert!(error.contains(expected), "{error}");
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
            assert_eq!(duration(&format_duration(d).into(), &all), Ok(d), "{d:?}");
        }
        for bytes in [0.0, 1.0, 999.0, 1000.0, 16e3, 1.5e6, 2e9, 1_048_576.0, 1e12] {
            assert_eq!(AnySize::parse(&AnySize::format(&bytes)), Ok(bytes));
        }
    }
}
