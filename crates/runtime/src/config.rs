//! Functions for `#[serde(deserialize_with = "...")]` in configuration sections.

use peermon_model::units;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use std::time::Duration;

/// Deserialises a string such as `"10m"`.
pub fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    units::parse_duration(&String::deserialize(deserializer)?).map_err(Error::custom)
}

/// Deserialises a string such as `"1GiB"` into bytes.
pub fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let bytes = units::parse_bytes(&String::deserialize(deserializer)?).map_err(Error::custom)?;
    Ok(bytes as u64)
}
