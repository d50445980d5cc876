//! Time zones, for time intervals and for templates.

use crate::ZoneOffset;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, UtcOffset};

/// The rules of a time zone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zone {
    /// Its offsets, oldest first. The first also applies before its start.
    pub offsets: Vec<ZoneOffset>,
    /// Each offset with its abbreviation, such as `CET`.
    pub abbreviations: Vec<(i32, String)>,
}

impl Zone {
    /// Returns the offset at a Unix second, in seconds east of UTC.
    pub(crate) fn offset(&self, second: i64) -> i32 {
        let passed = self.offsets.partition_point(|offset| offset.0 <= second);
        self.offsets
            .get(passed.saturating_sub(1))
            .map_or(0, |offset| offset.1)
    }

    pub(crate) fn local(&self, time: Timestamp) -> Option<OffsetDateTime> {
        let utc = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.0) * 1_000).ok()?;
        let offset = UtcOffset::from_whole_seconds(self.offset(utc.unix_timestamp()));
        utc.checked_to_offset(offset.ok()?)
    }
}
