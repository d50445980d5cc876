//! The `[history]` section of the configuration.

use peermon_options::syntax::{AnyPath, Boolean, DAY, Optional, Size, Syntax, TableOf, Time};
use peermon_options::{Value, options};
use peermon_storage::Limits;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The smallest size limit that leaves room for data beside the pages that are being merged.
pub(crate) const SIZE_MIN: u64 = 16 << 20;
const SIZE_MAX: u64 = 100_000_000_000_000;

options! {
    "history." => pub(crate) struct Config {
        /// Store this node's history on disk. See docs/guides/history.md.
        #[serde(with = "Boolean")]
        enabled: bool = true, Restart;

        /// Have two other nodes keep a copy of this history, and keep copies of others.
        #[serde(with = "Boolean")]
        replicate: bool = true, Restart;

        /// Directory for the history, used for nothing else. A relative path starts at the
        /// state directory.
        #[serde(with = "AnyPath")]
        directory: PathBuf = "history".into(), Restart;

        /// Limit for all files in the directory (16MiB to 100TB). At the limit, new data replaces
        /// the oldest. By default the history grows to a quarter of its file system, but at most
        /// to 100GiB, or 1GiB on an ephemeral node. It always stops before the file system is full.
        #[serde(with = "Optional::<Size<SIZE_MIN, SIZE_MAX>>")]
        size_max: Option<f64> = None, Restart;

        /// How long to keep samples (raw), 1-minute rollups and 1-hour rollups. Samples that
        /// take less space than their 1-minute rollups are kept instead of those.
        #[serde(with = "RetentionTable")]
        retention: [Duration; 3] = Limits::default().retention, Restart;
    }
}

impl Config {
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            retention: self.retention,
            size_max: self.size_max().unwrap_or(SIZE_MAX),
        }
    }

    pub(crate) fn size_max(&self) -> Option<u64> {
        self.size_max.map(|bytes| bytes as u64)
    }
}

type Period = Time<0, { 10_000 * DAY }>;

#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Retention {
    #[serde(with = "Period")]
    raw: Duration,
    #[serde(with = "Period")]
    minute: Duration,
    #[serde(with = "Period")]
    hour: Duration,
}

impl Default for Retention {
    fn default() -> Retention {
        let [raw, minute, hour] = Limits::default().retention;
        Retention { raw, minute, hour }
    }
}

/// The syntax of `history.retention`.
struct RetentionTable;

impl Syntax for RetentionTable {
    type Output = [Duration; 3];

    fn parse(value: &Value) -> Result<Self::Output, String> {
        let Retention {
            raw,
            mut minute,
            mut hour,
        } = TableOf::parse(value)?;
        // A tier that is not set follows a longer retention of the finer one.
        if value.get("minute").is_none() {
            minute = minute.max(raw);
        }
        if value.get("hour").is_none() {
            hour = hour.max(minute);
        }
        if raw > minute || minute > hour {
            return Err("rollups must outlast finer data; set raw <= minute <= hour".into());
        }
        Ok([raw, minute, hour])
    }

    fn format(&[raw, minute, hour]: &Self::Output) -> Value {
        TableOf::format(&Retention { raw, minute, hour })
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
            (r#"{"retention": {"raw": "900d"}}"#, true),
            (r#"{"retention": {"raw": "90d", "minute": "60d"}}"#, false),
        ] {
            assert_eq!(
                serde_json::from_str::<Config>(text).is_ok(),
                is_valid,
                "{text}"
            );
        }
    }
}
