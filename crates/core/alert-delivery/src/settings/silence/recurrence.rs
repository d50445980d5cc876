//! The weekly schedule of a recurring silence.

use peermon_alert_rules::definition::config::Seconds;
use peermon_alert_template::ZoneOffset;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use utoipa::ToSchema;

const DAY: i64 = 86_400;
/// The days before and after a time in which to look for a window. One lasts at most a week.
const SEARCH_DAYS: i64 = 9;

/// Windows that begin at a local time on some days of the week.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = SilenceRecurrence)]
pub struct Recurrence {
    /// The days on which a window begins.
    pub days: BTreeSet<Weekday>,
    /// The local time at which it begins, such as `02:30`.
    #[schema(value_type = String)]
    pub at: TimeOfDay,
    /// How long it lasts.
    #[serde(rename = "for")]
    pub duration: Seconds,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub time_zone: String,
    /// The zone's offsets while the silence lasts, oldest first. They are stored so that all nodes
    /// agree, whichever time zone database they have.
    #[schema(value_type = Vec<Vec<i64>>)]
    pub offsets: Vec<ZoneOffset>,
}

impl Recurrence {
    /// Returns the first window that ends after `time`.
    pub(crate) fn window(&self, time: Timestamp) -> Option<Range<Timestamp>> {
        let today = time.0.div_euclid(DAY * 1_000_000);
        (today - SEARCH_DAYS..=today + SEARCH_DAYS)
            .filter(|day| self.days.contains(&Weekday::of(*day)))
            .map(|day| self.start_on(day))
            .map(|start| start..start + self.duration.get())
            .find(|window| time < window.end)
    }

    /// Returns the start on a local day, counted from 1970. As in RFC 5545, a time that daylight
    /// saving skips or repeats has the offset from before the change.
    fn start_on(&self, day: i64) -> Timestamp {
        let local = day * DAY + i64::from(self.at.minutes) * 60;
        let mut offset = self.offsets.first().map_or(0, |first| first.1);
        for &ZoneOffset(since, next) in &self.offsets {
            if local - i64::from(offset.max(next)) < since {
                break;
            }
            offset = next;
        }
        Timestamp((local - i64::from(offset)).saturating_mul(1_000_000))
    }
}

/// A day of the week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Weekday {
    /// Monday.
    Mon,
    /// Tuesday.
    Tue,
    /// Wednesday.
    Wed,
    /// Thursday.
    Thu,
    /// Friday.
    Fri,
    /// Saturday.
    Sat,
    /// Sunday.
    Sun,
}

impl Weekday {
    /// All days, from Monday.
    pub const ALL: [Weekday; 7] = [
        Self::Mon,
        Self::Tue,
        Self::Wed,
        Self::Thu,
        Self::Fri,
        Self::Sat,
        Self::Sun,
    ];

    /// Returns the name used in JSON and for display, such as `mon`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn of(days_since_1970: i64) -> Weekday {
        Self::ALL[(days_since_1970 + Self::Thu as i64).rem_euclid(7) as usize]
    }
}

/// A time from `00:00` to `23:59`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeOfDay {
    minutes: u16,
}

/// A text that is not a [`TimeOfDay`].
#[derive(Debug, thiserror::Error)]
#[error("expected a time of day from 00:00 to 23:59")]
pub struct ParseTimeOfDayError;

impl FromStr for TimeOfDay {
    type Err = ParseTimeOfDayError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (hour, minute) = text.split_once(':').unwrap_or_default();
        match (hour.parse::<u16>(), minute.parse::<u16>()) {
            (Ok(hour @ 0..24), Ok(minute @ 0..60)) => Ok(TimeOfDay {
                minutes: hour * 60 + minute,
            }),
            _ => Err(ParseTimeOfDayError),
        }
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.minutes / 60, self.minutes % 60)
    }
}

impl TryFrom<String> for TimeOfDay {
    type Error = ParseTimeOfDayError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<TimeOfDay> for String {
    fn from(time: TimeOfDay) -> String {
        time.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::silence::Silence;
    use std::time::Duration;

    /// Parses a UTC time in 2027, such as `03-28T01:00`.
    fn utc(text: &str) -> Timestamp {
        Timestamp::parse_rfc3339(&format!("2027-{text}:00Z")).expect("a time")
    }

    fn in_berlin(days: &[Weekday], at: &str, hours: u64) -> Silence {
        let offset = |time, hours: i32| ZoneOffset(utc(time).0 / 1_000_000, hours * 3600);
        Silence {
            until: utc("12-01T00:00"),
            recurrence: Some(Recurrence {
                days: days.iter().copied().collect(),
                at: at.parse().expect("a time of day"),
                duration: Duration::from_hours(hours).into(),
                time_zone: "Europe/Berlin".into(),
                offsets: vec![
                    offset("01-01T00:00", 1),
                    offset("03-28T01:00", 2),
                    offset("10-31T01:00", 1),
                ],
            }),
            ..Silence::default()
        }
    }

    #[track_caller]
    fn check(silence: &Silence, time: &str, window: Range<&str>) {
        let window = utc(window.start)..utc(window.end);
        assert_eq!(silence.window(utc(time)), Some(window.clone()));
        assert_eq!(silence.is_active(utc(time)), window.contains(&utc(time)));
    }

    #[test]
    fn nightly_window_follows_daylight_saving() {
        let nightly = in_berlin(&Weekday::ALL, "02:30", 1);
        check(&nightly, "03-27T01:29", "03-27T01:30".."03-27T02:30");
        check(&nightly, "03-27T01:30", "03-27T01:30".."03-27T02:30");
        // There is no 02:30 on 28 March, and there are two on 31 October.
        check(&nightly, "03-27T02:30", "03-28T01:30".."03-28T02:30");
        check(&nightly, "03-28T12:00", "03-29T00:30".."03-29T01:30");
        check(&nightly, "10-30T12:00", "10-31T00:30".."10-31T01:30");
        check(&nightly, "10-31T01:30", "11-01T01:30".."11-01T02:30");
    }

    #[test]
    fn weekly_window_begins_on_the_local_day_and_can_span_days() {
        let weekend = in_berlin(&[Weekday::Sat], "00:30", 48);
        for time in ["01-04T00:00", "01-10T23:00"] {
            check(&weekend, time, "01-08T23:30".."01-10T23:30");
        }
    }

    #[test]
    fn start_and_end_limit_the_windows() {
        let mut silence = in_berlin(&Weekday::ALL, "02:00", 2);
        silence.start = Some(utc("02-01T02:00"));
        silence.until = utc("02-02T02:00");
        check(&silence, "01-05T01:30", "02-01T02:00".."02-01T03:00");
        check(&silence, "02-02T01:30", "02-02T01:00".."02-02T02:00");
        assert_eq!(silence.window(silence.until), None);

        silence.recurrence = None;
        check(&silence, "02-01T01:59", "02-01T02:00".."02-02T02:00");
        check(&silence, "02-01T12:00", "02-01T02:00".."02-02T02:00");
    }

    #[test]
    fn silence_from_a_clock_that_was_far_ahead_hides_nothing() {
        let silence = Silence {
            created: utc("09-01T10:00"),
            until: utc("09-01T11:00"),
            ..Silence::default()
        };
        assert!(silence.is_active(utc("09-01T08:00")));
        assert!(!silence.is_active(utc("01-01T10:00")));
    }
}
