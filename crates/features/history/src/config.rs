//! The `[history]` section of the configuration.

use peermon_runtime::config::{duration, size};
use peermon_storage::Limits;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use std::path::PathBuf;
use std::time::Duration;

/// The smallest size limit that leaves room for data beside the write-ahead log.
const SIZE_MIN: u64 = 16 << 20;

pub(crate) const SAMPLE: &str = r#"# The history on this node's disk. Applied on restart.
#[history]
#enabled = true
# Exchange copies of the main metrics, events and top processes with other nodes.
#replicate = true
# A directory used for nothing else. A relative path starts at the state directory.
#directory = "history"
# The limit for all files in the directory, at least 16MiB.
#size_max = "1GiB"
# How long to keep samples, 1-minute rollups and 1-hour rollups.
#retention = { raw = "2d", minute = "60d", hour = "730d" }
"#;

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) enabled: bool,
    pub(crate) replicate: bool,
    pub(crate) directory: PathBuf,
    #[serde(deserialize_with = "size_limit")]
    pub(crate) size_max: u64,
    #[serde(deserialize_with = "retention")]
    pub(crate) retention: [Duration; 3],
}

impl Default for Config {
    fn default() -> Config {
        let Limits {
            retention,
            size_max,
        } = Limits::default();
        Config {
            enabled: true,
            replicate: true,
            directory: "history".into(),
            size_max,
            retention,
        }
    }
}

#[derive(Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a table with the keys raw, minute and hour"
)]
struct Retention {
    #[serde(deserialize_with = "duration")]
    raw: Duration,
    #[serde(deserialize_with = "duration")]
    minute: Duration,
    #[serde(deserialize_with = "duration")]
    hour: Duration,
}

impl Default for Retention {
    fn default() -> Retention {
        let [raw, minute, hour] = Limits::default().retention;
        Retention { raw, minute, hour }
    }
}

fn retention<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[Duration; 3], D::Error> {
    let Retention { raw, minute, hour } = Retention::deserialize(deserializer)?;
    if raw > minute || minute > hour {
        return Err(Error::custom(
            "rollups must outlast finer data; set raw <= minute <= hour",
        ));
    }
    Ok([raw, minute, hour])
}

fn size_limit<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match size(deserializer)? {
        bytes @ SIZE_MIN.. => Ok(bytes),
        _ => Err(Error::custom(
            "history needs at least 16MiB; to turn it off, set enabled = false",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_that_cannot_be_kept_are_refused() {
        for (text, is_valid) in [
            (r#"{"size_max": "16MiB", "retention": {"raw": "7d"}}"#, true),
            (r#"{"size_max": "1MiB"}"#, false),
            (r#"{"retention": {"raw": "90d"}}"#, false),
        ] {
            assert_eq!(
                serde_json::from_str::<Config>(text).is_ok(),
                is_valid,
                "{text}"
            );
        }
    }
}
