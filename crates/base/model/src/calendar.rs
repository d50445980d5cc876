//! Converts between timestamps and dates.
//!
//! This uses jiff's civil times, because its timestamps end before 9999-12-31, which clients send to
//! mean "never".

use crate::Timestamp;
use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

impl Timestamp {
    /// Parses a time such as `2026-01-31T03:00:00.5+01:00`.
    pub fn parse_rfc3339(text: &str) -> Option<Timestamp> {
        // jiff also accepts the shorter forms of ISO 8601, which Prometheus refuses.
        let after_minutes = text.as_bytes().get("2026-01-31T03:00".len()..)?;
        if !matches!(
            after_minutes,
            [b':', .., b'Z' | b'z'] | [b':', .., b'+' | b'-', _, _, b':', _, _]
        ) {
            return None;
        }

        let pieces = Pieces::parse(text).ok()?;
        let local = pieces.date().to_datetime(pieces.time()?);
        let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
        Some(Timestamp(
            (local.duration_since(EPOCH) - offset).as_micros() as i64,
        ))
    }

    /// Formats the time as `2026-01-31T02:00:00.5Z`, if its year is from 0 to 9999.
    pub fn to_rfc3339(self) -> Option<String> {
        let utc = self.to_utc().filter(|utc| utc.year() >= 0)?;
        Some(format!("{utc}Z"))
    }

    /// Returns the date and time in UTC, unless the year has more than four digits.
    pub fn to_utc(self) -> Option<DateTime> {
        EPOCH.checked_add(SignedDuration::from_micros(self.0)).ok()
    }

    /// Returns the date and time in `zone`, or in UTC on the first and last days of the range of
    /// [`Timestamp::to_utc`].
    pub fn to_local(self, zone: &TimeZone) -> Option<DateTime> {
        match jiff::Timestamp::from_microsecond(self.0) {
            Ok(time) => Some(zone.to_datetime(time)),
            Err(_) => self.to_utc(),
        }
    }

    /// Formats the time as `2026-01-31 03:00:00`. One that is negative or too large counts as zero.
    pub fn format_in(self, zone: &TimeZone) -> String {
        let local = self.to_local(zone).filter(|_| self.0 >= 0);
        let local = local.unwrap_or_else(|| zone.to_datetime(jiff::Timestamp::UNIX_EPOCH));
        local.strftime("%F %T").to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc_3339_has_all_its_years_and_no_shorter_forms() {
        for (text, expected) in [
            (
                "2026-01-31T03:00:00.50+01:00",
                Some("2026-01-31T02:00:00.5Z"),
            ),
            ("0001-01-01T00:00:00Z", Some("0001-01-01T00:00:00Z")),
            ("9999-12-31T23:59:59Z", Some("9999-12-31T23:59:59Z")),
            ("2026-01-31T03:00Z", None),
            ("2026-01-31T03:00:00", None),
            ("2026-01-31T03:00:00+01", None),
        ] {
            let written = Timestamp::parse_rfc3339(text).and_then(Timestamp::to_rfc3339);
            assert_eq!(written.as_deref(), expected, "{text}");
        }
        assert_eq!(Timestamp(i64::MAX).to_rfc3339(), None);
    }
}
