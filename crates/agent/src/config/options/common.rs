//! Limits, parsers and formatters shared by several options.

use crate::config::input::Input;
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum number of listen addresses. Each one is a socket to poll.
pub(super) const LISTEN_MAX: usize = 8;
/// Maximum length of an allow list, which is scanned linearly for incoming packets.
pub(super) const ALLOW_MAX: usize = 256;
/// Range for options that are typically set in hours or days.
pub(super) const LONG_DURATIONS: RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_hours(24 * 366);

pub(super) fn addresses(input: &Input, max_len: usize) -> Result<Vec<SocketAddr>, String> {
    input
        .list(max_len)?
        .iter()
        .map(|i| i.parsed("ADDRESS:PORT, e.g. 0.0.0.0:19810 or [::]:19810"))
        .collect()
}

pub(super) fn one_of<T: Copy>(
    input: &Input,
    choices: &[T],
    name: fn(&T) -> &'static str,
) -> Result<T, String> {
    let names: Vec<_> = choices.iter().map(name).collect();
    let text = input.text().unwrap_or_default();
    let found = choices.iter().find(|t| name(t) == text).copied();
    found.ok_or_else(|| {
        format!(
            "must be one of {}, not {}",
            names.join(", "),
            input.describe()
        )
    })
}

pub(super) fn auto_or_off(input: &Input) -> Result<bool, String> {
    match input.text()? {
        "auto" => Ok(true),
        "off" => Ok(false),
        other => Err(format!("must be \"auto\" or \"off\", not {other:?}")),
    }
}

pub(super) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_string()).to_string()
}

pub(super) fn quoted_list<T: Display>(items: &[T]) -> String {
    format!(
        "[{}]",
        items
            .iter()
            .map(|i| quoted(&i.to_string()))
            .collect::<Vec<_>>()
            .join(", ")
    )
}

pub(super) fn path_or_empty(path: Option<&std::path::PathBuf>) -> String {
    quoted(&path.map_or(String::new(), |p| p.to_string_lossy().into_owned()))
}
