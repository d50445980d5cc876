//! Time zones, as used by templates and by the time intervals in which routes are muted or active.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

/// The rules of a time zone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zone {
    /// The zone's offsets from UTC, sorted by when they take effect. The first offset also applies to all times before
    /// it takes effect.
    pub offsets: Vec<ZoneOffset>,
    /// Each offset in seconds east of UTC, with its abbreviation, such as `(3600, "CET")`.
    pub abbreviations: Vec<(i32, String)>,
}

impl Zone {
    /// Returns the offset at `time`. An offset that is missing or invalid counts as UTC.
    pub(crate) fn offset(&self, time: Timestamp) -> Offset {
        let passed = self
            .offsets
            .partition_point(|offset| offset.0 <= time.as_second());
        self.offsets
            .get(passed.saturating_sub(1))
            .and_then(|offset| Offset::from_seconds(offset.1).ok())
            .unwrap_or(Offset::UTC)
    }

    /// Converts `time` to the date and time of day in this zone.
    pub fn local(&self, time: Timestamp) -> DateTime {
        self.offset(time).to_datetime(time)
    }
}

/// The Unix second from which an offset applies, and the offset in seconds east of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneOffset(pub i64, pub i32);
